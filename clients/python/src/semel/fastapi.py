"""Idempotency keys for FastAPI routes, claimed after their dependencies have authenticated the request."""

from __future__ import annotations

import contextlib
import functools
import inspect
import uuid
from collections.abc import Callable
from typing import Any, TypeVar, cast

from fastapi import Depends, FastAPI, Request, Response, params
from fastapi.concurrency import run_in_threadpool
from fastapi.routing import APIRoute

from ._claims.decorator import refuse_generator
from ._contract.problems import Problem
from ._middleware.channel import Channel, draining, starting_with
from ._middleware.engine import Engine, async_client
from ._middleware.exceptions import observed
from ._middleware.gateway import Message, Receive, Send, asgi_body, to_asgi_lines
from ._middleware.incoming import FromScope
from ._middleware.options import WRITE_METHODS, Options
from ._middleware.recorder import Recorder
from .aio import AsyncClient
from .client import Client
from .errors import ConfigurationError

__all__ = ["idempotent", "install"]

F = TypeVar("F", bound=Callable[..., Any])


def install(app: FastAPI, client: AsyncClient | Client | None = None) -> None:
    """Gives the application's `idempotent` routes their client, and drains it at shutdown."""
    shared = async_client(client)

    @functools.cache
    def engine_for(options: Options) -> Engine:
        return Engine(shared, options, is_async=True)

    def middleware(app: Any) -> Any:
        async def call(scope: Message, receive: Receive, send: Send) -> None:
            scope["semel.engine_for"] = engine_for
            await app(scope, receive, draining(shared, send) if scope["type"] == "lifespan" else send)

        return call

    app.add_middleware(middleware)


def idempotent(**options: Any) -> Callable[[F], F]:
    """Runs the function directly below it at most once for each key. Takes the options of the middleware.

    `principal` can also be `Depends(...)`, whose value is the user's id or has it as `id`.
    """
    user = options.pop("principal") if isinstance(options.get("principal"), params.Depends) else Depends(_scope_user)
    if options.get("principal") is None:
        options["principal"] = _user_id
    parsed = Options({"methods": WRITE_METHODS, **options}, is_route=True)

    def decorate(function: Any) -> Any:
        refuse_generator(function)
        is_async = any(map(inspect.iscoroutinefunction, (function, inspect.unwrap(function))))

        @functools.wraps(function)
        async def endpoint(*args: Any, semel_request: Request, semel_user: object, **kwargs: Any) -> Any:
            scope = semel_request.scope
            if "semel.exchange" not in scope:
                raise ConfigurationError("@idempotent is for path operations, not for dependencies")
            scope["semel.user"] = semel_user
            if scope["semel.exchange"] and (response := await scope["semel.exchange"].admit()):
                return response
            return await (function(*args, **kwargs) if is_async else run_in_threadpool(function, *args, **kwargs))

        signature = inspect.signature(function)
        added = [
            inspect.Parameter(name, inspect.Parameter.KEYWORD_ONLY, default=default)
            for name, default in (("semel_request", Depends(_request)), ("semel_user", user))
        ]
        parameters = sorted([*signature.parameters.values(), *added], key=lambda parameter: parameter.kind)
        vars(endpoint).update(__signature__=signature.replace(parameters=parameters), _semel_options=parsed)
        if inspect.isfunction(function):
            vars(function)["_semel_options"] = None  # A route that has this function was registered too early.
        return endpoint

    return cast(Callable[[F], F], decorate)


async def _request(request: Request) -> Request:
    return request


async def _scope_user(request: Request) -> object:
    """The user of Starlette's `AuthenticationMiddleware`."""
    user = request.scope.get("user")
    with contextlib.suppress(NotImplementedError):
        return getattr(user, "identity", None) if getattr(user, "is_authenticated", False) is True else None
    return None


def _user_id(request: Request) -> object:
    user = request.scope.get("semel.user")
    if user is None or isinstance(user, (str, bytes, int, uuid.UUID)):
        return user
    found = user.get("id") if isinstance(user, dict) else getattr(user, "id", None)
    if found is None:
        raise ConfigurationError(
            f"principal: this {type(user).__name__} has no id; depend on a function that returns one"
        )
    return found


class _Exchange:
    """One request with a key. Messages pass untouched until it has a claim."""

    def __init__(self, engine: Engine, incoming: FromScope, body: bytes, receive: Receive, send: Send) -> None:
        self._engine, self._incoming, self._body, self._receive, self._send = engine, incoming, body, receive, send
        self._channel: Channel | None = None

    async def serve(self, route: APIRoute, scope: Message) -> None:
        receive = starting_with(self._body, lambda: self._receive())
        try:
            with observed(self._caught), self._incoming.commits.watching():
                await _handle_unprotected(route, scope, receive, lambda message: self._send(message))
        except BaseException as error:
            if self._channel:
                await self._channel.recorder.raised(error)
            raise
        if self._channel:
            await self._channel.close()

    def _caught(self, error: BaseException) -> None:
        if self._channel:
            self._channel.recorder.caught(error)

    async def admit(self) -> Response | None:
        """The response to send in place of the route's, if any."""
        try:
            admitted = await self._engine.admit(self._incoming, self._body)
        except Problem as problem:
            admitted = self._engine.refuse(problem)
        if isinstance(admitted, Recorder):
            scope = self._incoming.native.scope
            # A dependency with `yield` ends after the response was sent, and that may be when it commits.
            has_exit_code = bool(getattr(scope.get("fastapi_inner_astack"), "_exit_callbacks", False))
            self._channel = Channel(self._engine, admitted, scope, self._receive, self._send, holds_end=has_exit_code)
            self._receive, self._send = self._channel.receive, self._channel.send
        elif admitted is not None:
            response = Response(admitted.body, admitted.status)
            response.raw_headers += to_asgi_lines(admitted.headers)
            return response
        return None


async def _handle(self: APIRoute, scope: Message, receive: Receive, send: Send) -> None:
    if not hasattr(self.endpoint, "_semel_options") or scope["method"] not in (self.methods or ()):
        return await _handle_unprotected(self, scope, receive, send)
    if self.endpoint._semel_options is None:
        raise ConfigurationError(f"{self.path}: put @idempotent(...) below the route's decorator, not above it")
    if "semel.engine_for" not in scope:
        raise ConfigurationError(f"{self.path}: @idempotent needs semel.fastapi.install(app)")
    engine, incoming = scope["semel.engine_for"](self.endpoint._semel_options), FromScope(scope)
    incoming.native, scope["semel.exchange"] = Request(scope), None
    try:
        if not engine.applies(incoming):
            return await _handle_unprotected(self, scope, receive, send)
        async with engine.buffered(incoming, asgi_body(receive)) as body:
            await engine.before_authentication(incoming)
            scope["semel.exchange"] = _Exchange(engine, incoming, body, receive, send)
            await scope["semel.exchange"].serve(self, scope)
    except Problem as problem:
        await engine.refuse(problem).to_asgi(send)
    finally:
        del scope["semel.exchange"]


# Only here is the route known, the body unread and the response past the exception handlers. Unlike a `route_class`,
# the wrapper needs no change to each router, and works with the application's own route classes.
_handle_unprotected = APIRoute.handle
APIRoute.handle = _handle  # type: ignore[method-assign]
