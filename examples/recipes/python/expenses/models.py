from django.db import models


class Decision(models.Model):
    expense = models.UUIDField(primary_key=True)
    verdict = models.CharField(max_length=10)
