"""Sees the exceptions that a framework's error handlers turn into responses.

`NoEffect` frees the key whatever its status, and a redirect that answers any other exception is no router's. No
framework tells middleware about a handled exception, so the function that picks its handler is wrapped, as error
trackers do. The wrapper changes no argument or result.
"""

from __future__ import annotations

import functools
import logging
import sys
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Any

log = logging.getLogger("semel")

_DELIBERATE = {
    "django.core.exceptions.BadRequest",
    "django.core.exceptions.PermissionDenied",
    "django.core.exceptions.SuspiciousOperation",
    "django.http.multipartparser.MultiPartParserError",
    "django.http.response.Http404",
    "fastapi.exceptions.RequestValidationError",
    "rest_framework.exceptions.APIException",
    "starlette.exceptions.HTTPException",
    "werkzeug.exceptions.HTTPException",
}
#: The module, class and name of each function that is not wrapped yet.
_pending = [
    ("django.core.handlers.base", "BaseHandler", "process_exception_by_middleware"),
    # Gets no exception. It runs just before a view, whose module the first request has only then imported.
    ("django.core.handlers.base", "BaseHandler", "make_view_atomic"),
    ("flask.app", "Flask", "_find_error_handler"),
    ("flask.app", "Flask", "handle_exception"),
    ("rest_framework.views", "APIView", "handle_exception"),
    ("starlette._exception_handler", None, "_lookup_exception_handler"),
]
#: The functions that a framework has turned out to lack.
_missing: list[str] = []
_lock = threading.Lock()
_observer: ContextVar[Callable[[BaseException], None] | None] = ContextVar("semel.observer", default=None)


def is_deliberate(error: BaseException) -> bool:
    """Whether it is a framework's own way to answer with a status, such as `abort(403)`."""
    return any(f"{kind.__module__}.{kind.__name__}" in _DELIBERATE for kind in type(error).__mro__)


def may_miss_errors() -> bool:
    """Whether a framework lacks a function that is wrapped here, so that any status may hide an exception."""
    return bool(_missing) or ("starlette.routing" in sys.modules and "starlette._exception_handler" not in sys.modules)


@contextmanager
def observed(observer: Callable[[BaseException], None]) -> Iterator[None]:
    """Calls `observer` with each exception that a framework handles within the block."""
    _wrap_imported()
    enclosing = _observer.get()

    def both(error: BaseException) -> None:
        observer(error)
        if enclosing:
            enclosing(error)

    token = _observer.set(both)
    try:
        yield
    finally:
        _observer.reset(token)


def _wrap_imported() -> None:
    with _lock:
        for place in list(_pending):
            module, kind, name = place
            # The class is missing while another thread imports its module.
            owner = getattr(sys.modules.get(module), kind, None) if kind else sys.modules.get(module)
            if owner is None:
                continue
            _pending.remove(place)
            if hasattr(owner, name):
                setattr(owner, name, _wrapped(getattr(owner, name)))
            else:
                _missing.append(name)
                log.error("%s has no %s, so handled exceptions cannot be seen; upgrade semel", module, name)


def _wrapped(function: Callable[..., Any]) -> Callable[..., Any]:
    @functools.wraps(function)
    def call(*args: Any, **kwargs: Any) -> Any:
        if observer := _observer.get():
            _wrap_imported()
            for argument in (*args, *kwargs.values()):
                if isinstance(argument, BaseException):
                    observer(argument)
        return function(*args, **kwargs)

    return call
