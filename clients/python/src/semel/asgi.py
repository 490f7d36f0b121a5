"""Idempotency-Key middleware for ASGI. In Starlette: `app.add_middleware(IdempotencyMiddleware, principal=...)`."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any

from ._http.adapters import call_asgi, draining
from ._http.channel import Channel, starting_with
from ._http.contract.problems import Problem
from ._http.engine import Engine
from ._http.gateway import Message, Receive, Response, Send, asgi_body
from ._http.incoming import FromScope
from ._http.openapi import describe_application
from ._http.options import Options
from ._http.recorder import Recorder
from ._http.starlette_errors import instruct_error_page
from ._introspection.error_handlers import observed
from ._introspection.frames import is_created_by_starlette, precedes_route
from .aio import AsyncClient, _for_middleware
from .client import Client
from .errors import ConfigurationError

__all__ = ["IdempotencyMiddleware"]


class IdempotencyMiddleware:
    """Runs each request that has a key at most once, and replays its response.

    `client` defaults to one configured by the environment. A `principal` function gets the scope and may be async.
    The application finds the claim in `scope["semel.claim"]`. `semel.wsgi` describes the options and limits.

    Under `add_middleware`, a bad option stops the server at start-up. Without lifespan events, as in a mounted
    application, every request fails instead. FastAPI's OpenAPI document lists the key header once the application has
    started.

    If FastAPI rejects a body before it has called a dependency, the key is freed. On a route with dependencies, which
    may have acted, the 422 is recorded. `semel.fastapi` claims after them, and avoids that.
    """

    def __init__(
        self, app: Callable[..., Awaitable[None]], client: AsyncClient | Client | None = None, **options: Any
    ) -> None:
        self.app = app
        self._setup_error: Exception | None = None
        self._has_been_called = False
        try:
            self._options = Options(options)
            self._client = _for_middleware(client)
            self._engine = Engine(self._client, self._options, is_async=True, in_thread=asyncio.to_thread)
            describe_application(app, self._options)
        except Exception as error:
            if not is_created_by_starlette():
                raise
            self._setup_error = error

    async def __call__(self, scope: Message, receive: Receive, send: Send) -> None:
        if self._setup_error is not None:
            message = f"IdempotencyMiddleware cannot start: {self._setup_error}"
            if scope["type"] == "lifespan":
                await receive()
                await send({"type": "lifespan.startup.failed", "message": message})
            raise ConfigurationError(message) from self._setup_error
        if not self._has_been_called:  # Under `add_middleware`, only the scope has the application.
            self._has_been_called = True
            describe_application(scope.get("app"), self._options)
        if scope["type"] == "lifespan":
            return await self.app(scope, receive, draining(self._client._drain, send))
        if scope["type"] != "http":
            return await self.app(scope, receive, send)
        incoming, engine = FromScope(scope), self._engine
        try:
            if not engine.applies(incoming):
                return await call_asgi(self.app, scope, receive, send)
            async with engine.buffered(incoming, asgi_body(receive)) as body:
                admitted = await engine.admit(incoming, body)
                if admitted is None:
                    await call_asgi(self.app, scope, starting_with(body, receive), send)
                elif isinstance(admitted, Response):
                    await admitted.to_asgi(send)
                else:
                    await self._run(scope, admitted, Channel(engine, admitted, scope, receive, send), body)
        except Problem as problem:
            await engine.refuse(incoming.sent, problem).to_asgi(send)

    async def _run(self, scope: Message, recorder: Recorder, channel: Channel, body: bytes) -> None:
        def caught(error: BaseException) -> None:
            recorder.caught(error, before_handler=precedes_route(error, recorder.claim))

        try:
            with observed(caught), recorder.commits.watching():
                await call_asgi(self.app, scope, starting_with(body, channel.receive), channel.send)
        except BaseException as error:
            await recorder.raised(error)
            instruct_error_page(scope, recorder.instructions)
            raise
        await channel.close()
