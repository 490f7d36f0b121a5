"""The `idempotent` decorator of both clients."""

from __future__ import annotations

import contextlib
import functools
import inspect
import sys
import warnings
from collections.abc import Callable
from typing import Any, Protocol, TypeVar, cast

from .._stored.fingerprints import Parameters
from .._stored.results import Done, unwrap
from .._values.codec import register_result_of
from .._values.recovery import check_recovery, check_time_function
from .._values.signatures import refuse_generator
from .runner import ClaimSession

F = TypeVar("F", bound=Callable[..., Any])

_NO_REQUEST = (
    "{} has nothing to fingerprint: its request is not in its arguments, so a different request with the same key "
    "would get the first result. Pass request=..., or protect views with the middleware in semel.wsgi, semel.asgi "
    "or semel.django"
)


class Runner(Protocol):
    """An asyncio client, and the blocking one that it is built on."""

    blocking: ClaimSession

    async def run(self, operation: str, key: str, handler: Callable[[Any], Any], **options: Any) -> Done: ...


def decorator(
    client: Runner,
    operation: str,
    key: Callable[..., Any],
    request: Callable[..., Any] | None,
    options: dict[str, Any],
) -> Callable[[F], F]:
    check_recovery(options)
    check_time_function(created_at := options.pop("created_at", None))
    ignore = options.pop("ignore", ())
    ignore = ignore if isinstance(ignore, str) else list(ignore)

    def decorate(function: F) -> F:
        refuse_generator(function)
        parameters = Parameters(function)
        name = getattr(function, "__qualname__", operation)
        if request is None and parameters.is_empty:
            warnings.warn(_NO_REQUEST.format(name), stacklevel=2)
        if not register_result_of(function):
            warnings.warn(f"{name} returns a type that cannot be stored: retries will raise NotStored", stacklevel=2)

        def prepare(args: tuple[Any, ...], kwargs: dict[str, Any]) -> dict[str, Any]:
            def handler(claim: object) -> Any:
                return function(*args, **kwargs, **({"claim": claim} if parameters.takes_claim else {}))

            bound = parameters.bind(args, kwargs)
            call = {"key": _apply(key, args, kwargs, bound), "handler": handler}
            if created_at is not None:
                call["created_at"] = _apply(created_at, args, kwargs, bound)
            if request is not None:
                return {**call, "request": _apply(request, args, kwargs, bound), "ignore": ignore}
            has_arguments = args or kwargs or (bound and (bound.args or bound.kwargs))
            if not parameters.is_empty and (not has_arguments or _is_flask_view(function)):
                warnings.warn(_NO_REQUEST.format(name), stacklevel=3)
            if options.get("keep_request"):
                call["request"] = parameters.request(args, kwargs, bound)
            return {**call, "fingerprint": parameters.fingerprints(args, kwargs, bound, ignore)}

        def run(*args: Any, **kwargs: Any) -> Any:
            return unwrap(client.blocking.run(operation, **prepare(args, kwargs), **options))

        async def run_async(*args: Any, **kwargs: Any) -> Any:
            return unwrap(await client.run(operation, **prepare(args, kwargs), **options))

        is_async = inspect.iscoroutinefunction(function) or inspect.iscoroutinefunction(type(function).__call__)
        wrapper: Any = functools.wraps(function)(run_async if is_async else run)
        if parameters.takes_claim:
            wrapper.__signature__ = parameters.signature  # Frameworks must not try to supply `claim`.
        return cast(F, wrapper)

    return decorate


def _is_flask_view(function: Callable[..., Any]) -> bool:
    """Its arguments are only the parts of the path."""
    if not (flask := sys.modules.get("flask")) or not flask.has_request_context():
        return False
    view = flask.current_app.view_functions.get(flask.request.endpoint)
    return view is not None and inspect.unwrap(view) is inspect.unwrap(function)


def _apply(
    function: Callable[..., Any], args: tuple[Any, ...], kwargs: dict[str, Any], bound: inspect.BoundArguments | None
) -> Any:
    """Calls a `key` or `request` function with the call as written, or else in a spelling that it accepts."""
    try:
        return function(*args, **kwargs)
    except TypeError, LookupError:
        if bound is not None:
            with contextlib.suppress(TypeError, LookupError):
                return function(*bound.args, **bound.kwargs)
            with contextlib.suppress(TypeError, LookupError):
                return function(**bound.arguments)
        raise
