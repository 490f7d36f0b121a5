"""Idempotency keys for Django REST framework: add `"semel.drf.IdempotencyMiddleware"` to the end of `MIDDLEWARE`."""

from __future__ import annotations

import functools
import inspect
from collections.abc import Callable, Mapping
from typing import Any, TypeVar

from django.apps import apps
from django.conf import settings
from django.utils.module_loading import import_string

from . import django
from ._http import rest
from ._http.openapi import add_key_header
from ._http.options import WRITE_METHODS, Options
from ._introspection import patches
from ._values.signatures import signature_of
from .errors import ConfigurationError

__all__ = ["IdempotencyMiddleware", "idempotent"]

V = TypeVar("V")


class IdempotencyMiddleware(django.IdempotencyMiddleware):
    """Protects the framework's views, and no others. The default principal is the user that the view authenticates.

    The claim follows the view's `initial()`, so middleware further down and code in `dispatch()` also run for retries.
    For the replay of a generic view with object permissions, `get_object()` is called too.

    If a generic view's own `create` or `update` rejects the body, the key is freed, so a corrected retry runs. A 400
    from a method that you wrote is recorded.

    The framework's schema and drf-spectacular's list the key header. A management command that writes the schema does
    so only if some view has `@idempotent`.
    """

    _is_for_rest_only = True

    def __init__(self, get_response: Callable[[Any], Any]) -> None:
        super().__init__(get_response)
        _hook_schemas()


def idempotent(**options: Any) -> Callable[[V], V]:
    """Overrides the `SEMEL` setting for a view class, one of its actions, or a function above its `@api_view`."""
    classes = (one for one in map(import_string, settings.MIDDLEWARE) if isinstance(one, type))
    if not any(issubclass(one, django.IdempotencyMiddleware) for one in classes):
        raise ConfigurationError('@idempotent needs "semel.drf.IdempotencyMiddleware" in MIDDLEWARE')
    if "client" in options:
        raise ConfigurationError("client: set it in the SEMEL setting")
    methods = _options(options).settings.methods
    if "methods" in options and not set(methods) <= set(WRITE_METHODS):
        raise ConfigurationError(f"methods: a view can list only {', '.join(WRITE_METHODS)}")
    rest.hook()
    _hook_schemas()

    def decorate(view: Any) -> Any:
        if rest.is_view_class(kind := getattr(view, "cls", view)):
            kind._semel_options = rest.ViewOptions(options)
        elif inspect.isfunction(view) and "self" in signature_of(view).parameters:
            vars(view)["_semel_options"] = rest.ViewOptions({"methods": WRITE_METHODS, **options})
        else:
            raise ConfigurationError("put @idempotent(...) on an APIView, on one of its actions, or above @api_view")
        return view

    return decorate


def _options(overrides: Mapping[str, Any] | None) -> Options:
    given = django._configured(overrides or {})[1]
    if is_default := given.get("principal") is None:
        given["principal"] = rest.user_id
    return Options(given, is_route=overrides is not None, has_default_principal=is_default)


@functools.cache
def _hook_schemas() -> None:
    """Lists the key header in the framework's own OpenAPI schema, and in that of drf-spectacular."""
    for module in ["rest_framework.schemas", *(["drf_spectacular"] if apps.is_installed("drf_spectacular") else ())]:
        patches.rest_schema(module, _with_key_header)


def _with_key_header(get_operation: Callable[..., Any], schema: Any, /, *args: Any, **kwargs: Any) -> Any:
    if operation := get_operation(schema, *args, **kwargs):
        given = signature_of(get_operation).bind(schema, *args, **kwargs).arguments
        own = rest.options_of(type(schema.view), getattr(schema.view, "action_map", None), given["method"])
        add_key_header(operation, _options(own.given if own else None), given["method"], given["path"])
    return operation
