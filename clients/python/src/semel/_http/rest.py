"""Lets the Django middleware claim after a REST framework view has checked authentication and permissions."""

from __future__ import annotations

import contextlib
import functools
import sys
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Any

from django.conf import settings
from django.http import Http404, HttpResponse
from django.urls import Resolver404, resolve

from .._introspection import frames, patches
from .._stored.users import django_id
from .._values import rules
from ..errors import ConfigurationError
from .gateway import Response
from .recorder import Recorder

UNEXPECTED_VIEW = (
    "the idempotency middleware expected another view; put it below middleware that changes the URL configuration or "
    "language, and wrap views with functools.wraps"
)
_GENERIC_ACTIONS = {"post": "create", "put": "update", "patch": "partial_update", "delete": "destroy"}


@dataclass(eq=False)
class ViewOptions:
    given: Mapping[str, Any]


@dataclass
class Plan:
    """What the middleware expects of a request's view. It is the request's `_semel_plan` until that view starts."""

    options: ViewOptions | None
    #: Claims the key, if that is left to the view.
    admit: Callable[[], Recorder | Response | None] | None = None
    admitted: Recorder | Response | None = None
    #: The request has a key, which is not claimed because it seemed to be for another kind of view.
    is_skipped: bool = False
    #: No view matches the path, so the key is claimed only if middleware further down routes the request to one.
    is_unrouted: bool = False

    def caught(self, error: BaseException) -> None:
        if isinstance(self.admitted, Recorder):
            self.admitted.caught(error)


class _Answered(Exception):
    """Skips the view's handler."""


def is_view_class(kind: object) -> bool:
    base = getattr(sys.modules.get("rest_framework.views"), "APIView", None)
    return base is not None and isinstance(kind, type) and issubclass(kind, base)


def view_of(request: Any) -> Any:
    """The view that the request is for, if any. It need not be the framework's."""
    with contextlib.suppress(Resolver404):
        if urlconf := getattr(request, "urlconf", None) or getattr(settings, "ROOT_URLCONF", None):
            return resolve(request.path_info, urlconf).func
    return None


def options_of(kind: type, actions: Mapping[str, str] | None, method: str) -> ViewOptions | None:
    names = (method.lower(), (actions or _GENERIC_ACTIONS).get(method.lower(), ""))
    places: list[Any] = [*(getattr(kind, name, None) for name in names), kind]
    return next((place._semel_options for place in places if hasattr(place, "_semel_options")), None)


def user_id(request: Any) -> object:
    return django_id(getattr(request, "user", None))


@functools.cache
def hook() -> None:
    patches.rest_views(_follow_plan)


def _follow_plan(original: Callable[..., Any], view: Any, /, request: Any, *args: Any, **kwargs: Any) -> Any:
    if plan := vars(request).pop("_semel_plan", None):
        options = options_of(type(view), getattr(view, "action_map", None), request.method)
        if plan.is_skipped or options is not plan.options:
            raise ConfigurationError(UNEXPECTED_VIEW)
        if plan.admit:
            _claim_after_checks(view, plan)
    return original(view, request, *args, **kwargs)


def _claim_after_checks(view: Any, plan: Plan) -> None:
    def initial(checks: Callable[..., Any], /, *args: Any, **kwargs: Any) -> None:
        admit, plan.admit = plan.admit, None
        checks(*args, **kwargs)
        if admit:
            admitted = admit()
            if isinstance(admitted, Response) and rules.HEADER_REPLAYED in dict(admitted.headers):
                _check_object(view)
            plan.admitted = admitted
            if isinstance(admitted, Response):
                raise _Answered

    def handle_exception(handle: Callable[[Exception], Any], error: Exception) -> Any:
        if isinstance(plan.admitted, Response):
            # The middleware replaces this. Code in between must neither change a replay nor take it for a new success.
            return HttpResponse(status=409)
        if isinstance(plan.admitted, Recorder) and frames.is_rejected_body(error):
            plan.admitted.caught(error, before_handler=True)
        return handle(error)

    patches.rest_view(view, initial, handle_exception)


def _check_object(view: Any) -> None:
    """A generic view checks object permissions in its handler, which a replay skips."""
    from rest_framework import exceptions, generics, permissions

    if not isinstance(view, generics.GenericAPIView) or (view.lookup_url_kwarg or view.lookup_field) not in view.kwargs:
        return
    default = permissions.BasePermission.has_object_permission
    if any(getattr(type(one), "has_object_permission", default) is not default for one in view.get_permissions()):
        # The first request may have deleted the object, and a view need not have a queryset.
        with contextlib.suppress(Http404, exceptions.NotFound, AssertionError):
            view.get_object()
