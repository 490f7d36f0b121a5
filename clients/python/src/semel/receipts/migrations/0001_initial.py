"""Creates the receipts table, unless it exists. Undoing this keeps it, because a lost receipt repeats its effect."""

from typing import Any

from django.db import migrations

from .. import Django, Receipts


def create_table(_apps: Any, schema_editor: Any) -> None:
    Receipts(None, Django(schema_editor.connection.alias)).create_table()


class Migration(migrations.Migration):  # type: ignore[misc]
    initial = True
    atomic = False
    operations = (migrations.RunPython(create_table, migrations.RunPython.noop),)
