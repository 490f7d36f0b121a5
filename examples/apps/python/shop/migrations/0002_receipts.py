from django.db import migrations

from ..checkout import receipts


class Migration(migrations.Migration):
    atomic = False
    dependencies = [("shop", "0001_initial")]
    operations = [migrations.RunPython(lambda *_: receipts.create_table())]
