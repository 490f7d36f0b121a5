"""The migrations of the Django application `semel.receipts`."""
