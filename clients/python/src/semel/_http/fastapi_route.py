"""Implements `semel.fastapi.idempotent`. Importing this module patches FastAPI."""

from __future__ import annotations

import functools
import inspect
from collections.abc import Awaitable, Callable
from contextvars import ContextVar
from typing import Any, TypeVar, cast

from fastapi import Depends, Request, Response, params
from fastapi.concurrency import run_in_threadpool
from fastapi.routing import APIRoute

from .._introspection import patches
from .._stored.users import is_id, starlette_id
from .._values.signatures import refuse_generator, signature_of
from ..errors import ConfigurationError
from .contract.problems import Problem
from .exchange import Exchange
from .gateway import Message, Receive, Send, asgi_body
from .incoming import FromScope
from .openapi import add_key_header
from .options import WRITE_METHODS, Options

F = TypeVar("F", bound=Callable[..., Any])

_is_blocking = ContextVar("semel.is_blocking_route", default=False)


def idempotent(**options: Any) -> Callable[[F], F]:
    user = options.pop("principal") if isinstance(options.get("principal"), params.Depends) else Depends(_scope_user)
    is_default = options.get("principal") is None and user.dependency is _scope_user
    if options.get("principal") is None:
        options["principal"] = _user_id
    parsed = Options({"methods": WRITE_METHODS, **options}, is_route=True, has_default_principal=is_default)

    def decorate(function: Any) -> Any:
        refuse_generator(function)
        is_async = any(map(inspect.iscoroutinefunction, (function, inspect.unwrap(function))))

        @functools.wraps(function)
        async def endpoint(*args: Any, semel_request: Request, semel_user: object, **kwargs: Any) -> Any:
            scope = semel_request.scope
            if "semel.exchange" not in scope:
                raise ConfigurationError("@idempotent is for path operations, not for dependencies")
            scope["semel.user"] = semel_user
            if scope["semel.exchange"] and (response := await scope["semel.exchange"].admit(kwargs.values())):
                return response
            return await (function(*args, **kwargs) if is_async else run_in_threadpool(function, *args, **kwargs))

        signature = signature_of(function)
        added = [
            inspect.Parameter(name, inspect.Parameter.KEYWORD_ONLY, default=default)
            for name, default in (("semel_request", Depends(_request)), ("semel_user", user))
        ]
        parameters = sorted([*signature.parameters.values(), *added], key=lambda parameter: parameter.kind)
        vars(endpoint).update(
            __signature__=signature.replace(parameters=parameters), _semel_options=parsed, _semel_blocks=not is_async
        )
        if inspect.isfunction(function):
            vars(function)["_semel_options"] = None  # A route that has this function was registered too early.
        return endpoint

    return cast(Callable[[F], F], decorate)


async def _request(request: Request, response: Response) -> Request:
    request.scope["semel.response"] = response
    return request


async def _scope_user(request: Request) -> object:
    """The user of Starlette's `AuthenticationMiddleware`."""
    return starlette_id(request.scope.get("user"))


async def _user_id(request: Request) -> object:
    user = request.scope.get("semel.user")
    if is_id(user):
        return user
    found = (user if isinstance(user, dict) else getattr(user, "__dict__", {})).get("id")
    if found is None and not isinstance(user, dict):
        found = await run_in_threadpool(lambda: getattr(user, "id", None))  # An ORM may have to load it.
    if found is None:
        raise ConfigurationError(
            f"principal: this {type(user).__name__} has no id; depend on a function that returns one"
        )
    return found


async def _handle(
    original: Callable[..., Awaitable[None]], self: APIRoute, scope: Message, receive: Receive, send: Send
) -> None:
    if not hasattr(self.endpoint, "_semel_options") or scope["method"] not in (self.methods or ()):
        return await original(self, scope, receive, send)
    if self.endpoint._semel_options is None:
        raise ConfigurationError(f"{self.path}: put @idempotent(...) below the route's decorator, not above it")
    if "semel.engine_for" not in scope:
        raise ConfigurationError(f"{self.path}: @idempotent needs semel.fastapi.install(app)")
    engine, incoming = scope["semel.engine_for"](self.endpoint._semel_options), FromScope(scope)
    incoming.native, scope["semel.exchange"] = Request(scope), None
    token = _is_blocking.set(getattr(self.endpoint, "_semel_blocks", False))
    try:
        if not engine.applies(incoming):
            return await original(self, scope, receive, send)
        async with engine.buffered(incoming, asgi_body(receive)) as body:
            await engine.before_authentication(incoming)
            scope["semel.exchange"] = Exchange(engine, incoming, body, receive, send)
            await scope["semel.exchange"].serve(functools.partial(original, self), scope)
    except Problem as problem:
        await engine.refuse(incoming.sent, problem).to_asgi(send)
    finally:
        del scope["semel.exchange"]
        _is_blocking.reset(token)


async def _serialize(original: Any, /, **arguments: Any) -> Any:
    """FastAPI validates a blocking function's result in a thread, where an ORM may load it. It takes ours for async."""
    return await original(**{**arguments, "is_coroutine": False} if _is_blocking.get() else arguments)


def _describe(original: Any, /, **arguments: Any) -> Any:
    """A declared parameter would not do, because FastAPI would then check the header itself."""
    described, route = original(**arguments), arguments["route"]
    if options := getattr(route.endpoint, "_semel_options", None):
        for method, operation in described[0].items():
            add_key_header(operation, options, method, route.path_format)
    return described


# Only here is the route known, the body unread and the response past the exception handlers. Unlike a `route_class`,
# the wrapper needs no change to each router, and works with the application's own route classes.
patches.fastapi_routes(_handle, _serialize, _describe)
