"""The API's error handler."""

from __future__ import annotations

import logging

import semel
from django.http import HttpResponse
from rest_framework.views import exception_handler

log = logging.getLogger(__name__)


def handle(error: Exception, context: dict[str, object]) -> HttpResponse | None:
    if not isinstance(error, semel.SemelError):
        return exception_handler(error, context)
    status, headers, body = semel.http_answer(error)
    if status >= 500:
        log.warning("a checkout has not finished", exc_info=error)
    return HttpResponse(body, status=status, headers=headers)
