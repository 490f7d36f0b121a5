"""The API's error handler."""

from __future__ import annotations

from rest_framework.response import Response
from rest_framework.views import exception_handler


class SoldOut(Exception):
    """The product has no stock left."""


def handle(error: Exception, context: dict[str, object]) -> Response | None:
    if isinstance(error, SoldOut):
        return Response({"detail": "Sold out."}, status=410)
    return exception_handler(error, context)
