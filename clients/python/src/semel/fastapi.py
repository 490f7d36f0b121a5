"""FastAPI support. `install(app, client)` sets it up, and turns the errors of durable functions into responses.

The decorator `idempotent` protects a route, after its dependencies have authenticated the request:

- Put `@idempotent` directly above the function. Above `@app.post`, or without `install`, the route fails before it
  runs.
- The default principal is `request.user.identity`. A request without a user then raises `ConfigurationError`,
  unless you list `credential_headers`, and 401 in `release` or `in_flight_statuses`.
- Keys count for POST, PUT, PATCH and DELETE. To stream, return a `StreamingResponse`: a generator is refused.
- While Semel doesn't answer, only one request waits inside dependencies with `yield`. The others leave them, which
  frees their database connections, and run them again once they have the key.
- The response waits for such a dependency, and for the background tasks that FastAPI runs before it. If a task fails,
  the response is still sent and recorded, unless the route has left a write uncommitted. That is seen for SQLAlchemy,
  and for an argument that is a connection of sqlite3, psycopg or asyncpg.
- Without a receipt, a response is recorded even if the route has rolled back without an exception.

The first `idempotent` wraps `APIRoute.handle`, `serialize_response` and `get_openapi_path`, which then lists the key
header. Other routes pass through them unchanged.
"""

from __future__ import annotations

import functools
from collections.abc import Callable
from typing import Any, TypeVar

from fastapi import FastAPI, Request, Response
from fastapi.concurrency import run_in_threadpool

from ._http.adapters import call_asgi, draining
from ._http.contract.failures import http_answer
from ._http.gateway import Message, Receive, Send
from .aio import AsyncClient, _for_middleware
from .client import Client
from .errors import Declined

__all__ = ["idempotent", "install"]

F = TypeVar("F", bound=Callable[..., Any])


def install(app: FastAPI, client: AsyncClient | Client | None = None) -> None:
    """Answers the errors of durable functions that have no exception handler, with `semel.http_answer`.

    It also drains the client at shutdown, and gives it to the application's `idempotent` routes.
    """
    shared = _for_middleware(client)

    @functools.cache
    def engine_for(options: Any) -> object:
        from ._http.engine import Engine

        return Engine(shared, options, is_async=True, in_thread=run_in_threadpool)

    def middleware(app: Any) -> Any:
        async def call(scope: Message, receive: Receive, send: Send) -> None:
            scope["semel.engine_for"] = engine_for
            await call_asgi(app, scope, receive, draining(shared._drain, send) if scope["type"] == "lifespan" else send)

        return call

    async def declined(request: Request, error: Declined) -> Response:
        status, headers, body = http_answer(error, request_headers=request.headers)
        return Response(body, status, headers)

    app.add_middleware(middleware)
    app.exception_handlers.setdefault(Declined, declined)  # Inside the route, so that its response is recorded.


def idempotent(**options: Any) -> Callable[[F], F]:
    """Runs the function directly below it at most once for each key. Takes the options of the middleware.

    `principal` can also be `Depends(...)`, whose value is the user's id or has it as `id`.
    """
    from ._http.fastapi_route import idempotent

    return idempotent(**options)
