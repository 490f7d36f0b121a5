"""With `"semel.receipts"` in Django's `INSTALLED_APPS`, `migrate` creates the receipts table."""

from django.apps import AppConfig


class ReceiptsConfig(AppConfig):  # type: ignore[misc]
    name = "semel.receipts"
    label = "semel_receipts"
