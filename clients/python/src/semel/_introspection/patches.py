"""Replaces functions of FastAPI, Django, REST framework and Starlette."""

from __future__ import annotations

import functools
import inspect
from collections.abc import Callable
from importlib import import_module
from typing import Any

#: Is called with the original function, followed by its arguments.
Around = Callable[..., Any]


def _wrap(owner: object, name: str, around: Around) -> None:
    original = getattr(owner, name)

    def call(*args: Any, **kwargs: Any) -> Any:
        return around(original, *args, **kwargs)

    async def call_async(*args: Any, **kwargs: Any) -> Any:
        return await around(original, *args, **kwargs)

    setattr(owner, name, functools.wraps(original)(call_async if inspect.iscoroutinefunction(around) else call))


def fastapi_routes(handle: Around, serialize: Around, describe: Around) -> None:
    _wrap(import_module("fastapi.routing").APIRoute, "handle", handle)
    _wrap(import_module("fastapi.routing"), "serialize_response", serialize)
    _wrap(import_module("fastapi.openapi.utils"), "get_openapi_path", describe)


def starlette_error_page(app: object, handler: type) -> None:
    layer: Any = getattr(app, "middleware_stack", None)
    if hasattr(layer, "error_response") and hasattr(layer, "handler") and not isinstance(layer.handler, handler):
        layer.handler = handler(layer.handler or layer.error_response)


def rest_views(start: Around) -> None:
    for name in ("dispatch", "initialize_request"):  # A subclass may replace either without calling it.
        _wrap(import_module("rest_framework.views").APIView, name, start)


def rest_view(view: object, initial: Around, handle_exception: Around) -> None:
    """Wraps the instance, which serves one request, so that the methods of a subclass are inside too."""
    _wrap(view, "initial", initial)
    _wrap(view, "handle_exception", handle_exception)


def rest_schema(package: str, get_operation: Around) -> None:
    _wrap(import_module(f"{package}.openapi").AutoSchema, "get_operation", get_operation)


def save_only_changes(django_session: Any) -> None:
    loaded = dict(django_session.items())
    _wrap(django_session, "save", lambda save, **options: dict(django_session.items()) != loaded and save(**options))
