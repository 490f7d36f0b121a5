"""What framework adapters do for durable functions: answer errors that nobody has handled, and drain at shutdown."""

from __future__ import annotations

import sys
from collections.abc import Awaitable, Callable, Iterable, Mapping
from typing import Any

from ..errors import Declined, Pending, SemelError, _InvalidCall
from .contract.failures import answer_for_adapter, http_answer
from .gateway import Message, Receive, Response, Send, asgi_headers, wsgi_headers


def draining(drain: Callable[[], Awaitable[None]], send: Send) -> Send:
    """After a graceful shutdown uvicorn raises SIGTERM again, so `atexit` never runs."""

    async def send_when_drained(message: Message) -> None:
        if message["type"].startswith("lifespan.shutdown."):
            await drain()
        await send(message)

    return send_when_drained


def response_to(error: BaseException, request_headers: Mapping[str, str]) -> Response | None:
    if (answer := answer_for_adapter(error, request_headers)) is None:
        return None
    return Response(answer.status, list(answer.headers.items()), answer.body)


async def call_asgi(app: Callable[..., Awaitable[None]], scope: Message, receive: Receive, send: Send) -> None:
    has_started = False

    async def note_and_send(message: Message) -> None:
        nonlocal has_started
        has_started = True
        await send(message)

    try:
        await app(scope, receive, note_and_send)
    except SemelError as error:
        if has_started or scope["type"] != "http" or (response := response_to(error, asgi_headers(scope))) is None:
            raise
        await response.to_asgi(send)


def call_wsgi(
    app: Callable[..., Iterable[bytes]], environ: dict[str, Any], start_response: Callable[..., Any]
) -> Iterable[bytes]:
    has_started = False

    def note_and_start(*head: Any, **named: Any) -> Any:
        nonlocal has_started
        has_started = True
        return start_response(*head, **named)

    try:
        return app(environ, note_and_start)
    except SemelError as error:
        if has_started or (response := response_to(error, wsgi_headers(environ))) is None:
            raise
        return response.to_wsgi(start_response)


def register_with_flask(app: Any) -> None:
    """Flask lets no exception reach middleware. It picks handlers by class, so only these three can have one."""

    def handle(error: SemelError) -> Any:
        status, headers, body = http_answer(error, request_headers=sys.modules["flask"].request.headers)
        return body, status, headers

    app = getattr(app, "__self__", app)
    if "flask" in sys.modules and isinstance(app, sys.modules["flask"].Flask):
        for kind in (Declined, Pending, _InvalidCall):
            app.error_handler_spec[None][None].setdefault(kind, handle)
