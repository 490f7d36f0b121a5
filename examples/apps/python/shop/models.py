"""The tables. No unique constraint prevents a duplicate order: Semel does."""

from django.conf import settings
from django.db import models


class Product(models.Model):
    name = models.CharField(max_length=50, primary_key=True)
    stock = models.PositiveIntegerField()


class Order(models.Model):
    customer = models.ForeignKey(settings.AUTH_USER_MODEL, models.PROTECT)
    product = models.ForeignKey(Product, models.PROTECT)
    note = models.CharField(max_length=500, blank=True)
