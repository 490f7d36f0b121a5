"""One keyed request to a FastAPI route, which is claimed after the route's dependencies have run."""

from __future__ import annotations

import asyncio
import time
import weakref
from collections.abc import Awaitable, Callable, Iterable
from typing import Any, NamedTuple, Union

import fastapi

from .._attempt import orm_writes as writes
from .._introspection.error_handlers import observed
from .._introspection.frames import is_from_background
from .._introspection.private import has_exit_code
from .._values import rules
from .channel import Channel, starting_with
from .contract.problems import Problem
from .engine import Engine, Identified
from .gateway import Message, Receive, Response, Send, to_asgi_lines
from .incoming import FromScope
from .recorder import Recorder
from .starlette_errors import instruct_error_page

#: How often a request that holds its dependencies checks whether its claim has stalled.
POLL_S = 0.05

Admitted = Union[Recorder, Response, None]
Route = Callable[[Message, Receive, Send], Awaitable[None]]

#: The requests that hold their dependencies while the store makes them wait.
_stalled: weakref.WeakSet[Exchange] = weakref.WeakSet()


class _Pending(NamedTuple):
    identified: Identified
    answer: asyncio.Future[Admitted]


class Exchange:
    """Messages pass untouched until the request has a claim.

    A dependency with `yield` usually holds a database connection. So that an outage does not empty the pool, only one
    request waits for the store inside its dependencies. The others leave them as after a refusal, which is not sent,
    and enter them again if their claim is granted.
    """

    def __init__(self, engine: Engine, incoming: FromScope, body: bytes, receive: Receive, send: Send) -> None:
        self._engine, self._incoming, self._body, self._receive, self._send = engine, incoming, body, receive, send
        self._channel: Channel | None = None
        #: The claim of a request that has left its dependencies, until the route takes it.
        self._pending: _Pending | None = None
        self._arguments: list[Any] = []
        self._transactions: set[Any] = set()
        #: Whether the whole response is known, and no database was seen to wait for a dependency's commit then.
        self._is_settled = False

    async def serve(self, route: Route, scope: Message) -> None:
        try:
            await self._enter(route, scope, self._send_unless_pending)
            if self._pending:
                admitted = await self._pending.answer
                if isinstance(admitted, Response):
                    await admitted.to_asgi(self._send)
                else:
                    await self._enter(route, scope, lambda message: self._send(message))
        finally:
            if self._pending:
                await _abandon(self._pending.answer)

    async def admit(self, arguments: Iterable[Any]) -> fastapi.Response | None:
        """Takes the route's arguments. Returns the response to send in place of the route's, if any."""
        self._arguments = list(arguments)
        try:
            identified = await self._engine.identify(self._incoming, self._body)
            admitted = identified and await self._claim(identified)
        except Problem as problem:
            admitted = self._engine.refuse(self._incoming.sent, problem)
        if isinstance(admitted, Recorder):
            scope = self._incoming.native.scope
            # A dependency with `yield` ends after the response was sent, and that may be when it commits.
            holds_end = has_exit_code(scope, "inner")
            self._channel = Channel(self._engine, admitted, scope, self._receive, self._send, holds_end=holds_end)
            self._receive, self._send = self._channel.receive, self._channel.send
            if holds_end:
                writes.hook()
        elif admitted is not None:
            response = fastapi.Response(admitted.body, admitted.status)
            response.raw_headers += to_asgi_lines(admitted.headers)
            return response
        return None

    async def _enter(self, route: Route, scope: Message, send: Send) -> None:
        async def send_and_look(message: Message) -> None:
            await send(message)
            if self._channel and message["type"] == "http.response.body" and not message.get("more_body"):
                is_open = any(one.is_active for one in self._transactions)
                self._is_settled = not (is_open or any(map(_awaits_commit, self._arguments)))

        try:
            with observed(self._caught), self._incoming.commits.watching(), writes.observing(self._note_write):
                await route(scope, starting_with(self._body, lambda: self._receive()), send_and_look)
        except BaseException as error:
            if self._channel and self._is_settled and is_from_background(error):
                await self._channel.close()  # Without Semel, the caller would have the response by now.
            elif self._channel:
                await self._channel.recorder.raised(error)
                instruct_error_page(scope, self._channel.recorder.instructions)
            raise
        if self._channel:
            await self._channel.close()

    async def _send_unless_pending(self, message: Message) -> None:
        if not self._pending:
            await self._send(message)

    def _caught(self, error: BaseException) -> None:
        if self._channel:
            self._channel.recorder.caught(error)

    def _note_write(self, connection: Any) -> None:
        if hasattr(connection, "get_transaction") and (transaction := connection.get_transaction()):
            self._transactions.add(transaction)

    async def _claim(self, identified: Identified) -> Admitted:
        if self._pending:
            if identified.scope != self._pending.identified.scope:  # The login has changed meanwhile.
                raise Problem(rules.PROBLEM_STORE_DOWN)
            answer, self._pending = self._pending.answer, None
            self._incoming.commits.has_written = False
            return answer.result()
        if not has_exit_code(self._incoming.native.scope, "inner", "function"):
            return await self._engine.claim(self._incoming, identified)
        sent_at, answer = time.monotonic(), asyncio.ensure_future(self._engine.claim(self._incoming, identified))
        try:
            while not (await asyncio.wait([answer], timeout=POLL_S))[0]:
                if self not in _stalled and self._engine.client.blocking._outage.stalls(sent_at):
                    if _stalled:
                        self._pending = _Pending(identified, answer)
                        return Response(503, [], b"")
                    _stalled.add(self)
        except BaseException:
            await _abandon(answer)
            raise
        finally:
            _stalled.discard(self)
        return answer.result()


def _awaits_commit(value: Any) -> bool:
    """Whether it is a session with unsent changes, or a connection of sqlite3, asyncpg or psycopg in a transaction."""
    kind = type(value)
    if hasattr(kind, "dirty") and hasattr(kind, "commit"):
        return bool(value.new or value.dirty or value.deleted)
    if hasattr(kind, "is_in_transaction"):
        return bool(value.is_in_transaction())
    if hasattr(kind, "info") and hasattr(kind, "commit"):
        return bool(getattr(value.info, "transaction_status", False))
    return hasattr(kind, "in_transaction") and value.in_transaction is True


async def _abandon(answer: asyncio.Future[Admitted]) -> None:
    """Ends a claim whose handler will not run. The client withdraws one that is cancelled."""
    if answer.cancel() or answer.cancelled() or answer.exception():
        return
    if isinstance(admitted := answer.result(), Recorder):
        await admitted.claim._give_up("no_effect", "the handler was never started")
