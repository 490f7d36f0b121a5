"""Idempotency keys for Django REST framework: add `"semel.drf.IdempotencyMiddleware"` to the end of `MIDDLEWARE`."""

from __future__ import annotations

import inspect
from collections.abc import Callable
from typing import Any, TypeVar

from django.conf import settings
from django.utils.module_loading import import_string

from . import django
from ._middleware import rest
from ._middleware.options import WRITE_METHODS, Options
from .errors import ConfigurationError

__all__ = ["IdempotencyMiddleware", "idempotent"]

V = TypeVar("V")


class IdempotencyMiddleware(django.IdempotencyMiddleware):
    """Protects the framework's views, and no others. The default principal is the user that the view authenticates."""

    _is_for_rest_only = True


def idempotent(**options: Any) -> Callable[[V], V]:
    """Overrides the `SEMEL` setting for a view class, one of its actions, or a function above its `@api_view`."""
    classes = (one for one in map(import_string, settings.MIDDLEWARE) if isinstance(one, type))
    if not any(issubclass(one, django.IdempotencyMiddleware) for one in classes):
        raise ConfigurationError('@idempotent needs "semel.drf.IdempotencyMiddleware" in MIDDLEWARE')
    if "client" in options:
        raise ConfigurationError("client: set it in the SEMEL setting")
    given = django._configured(options)[1]
    methods = Options({**given, "principal": given.get("principal") or rest.user_id}, is_route=True).settings.methods
    if "methods" in options and not set(methods) <= set(WRITE_METHODS):
        raise ConfigurationError(f"methods: a view can list only {', '.join(WRITE_METHODS)}")
    rest.hook()

    def decorate(view: Any) -> Any:
        if rest.is_view_class(kind := getattr(view, "cls", view)):
            kind._semel_options = rest.ViewOptions(options)
        elif inspect.isfunction(view) and "self" in inspect.signature(view).parameters:
            vars(view)["_semel_options"] = rest.ViewOptions({"methods": WRITE_METHODS, **options})
        else:
            raise ConfigurationError("put @idempotent(...) on an APIView, on one of its actions, or above @api_view")
        return view

    return decorate
