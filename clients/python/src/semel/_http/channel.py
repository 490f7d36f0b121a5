"""The ASGI messages of a request that runs under a claim."""

from __future__ import annotations

import asyncio
import contextlib

from .contract.problems import Problem
from .engine import Engine
from .gateway import Message, Receive, Send, asgi_lines, to_asgi_lines
from .recorder import Recorder
from .relay import DRAIN_S_MAX

#: With these extensions a response would bypass the recorder.
_BYPASSES = ("http.response.pathsend", "http.response.zerocopysend", "http.response.trailers")


def starting_with(body: bytes, receive: Receive) -> Receive:
    pending: list[Message] = [{"type": "http.request", "body": body, "more_body": False}]

    async def receive_next() -> Message:
        return pending.pop() if pending else await receive()

    return receive_next


class Channel:
    """The application's `receive` and `send`. It hides a disconnect, so that the response is recorded for the retry."""

    def __init__(
        self,
        engine: Engine,
        recorder: Recorder,
        scope: Message,
        receive: Receive,
        send: Send,
        *,
        holds_end: bool = False,
    ) -> None:
        """With `holds_end`, the response is recorded and finished only by `close`."""
        scope["extensions"] = {
            name: one for name, one in (scope.get("extensions") or {}).items() if name not in _BYPASSES
        }
        recorder.passes_through &= not holds_end
        self._holds_end, self._is_whole = holds_end, False
        self._engine, self.recorder, self._receive, self._send = engine, recorder, receive, send
        self._head: Message | None = None
        self._ended = asyncio.Event()
        self._drain: asyncio.TimerHandle | None = None

    async def receive(self) -> Message:
        while not (self._drain or self._ended.is_set()):
            if (await self._receive())["type"] == "http.disconnect":
                self._client_left()
        await self._ended.wait()
        return {"type": "http.disconnect"}

    async def send(self, message: Message) -> None:
        if message["type"] == "http.response.start":
            headers = self.recorder.start(message["status"], asgi_lines(message))
            self._head = {**message, "headers": to_asgi_lines(headers)}
            if self.recorder.is_event_stream:
                await self._forward(b"", more=True)
        elif message["type"] != "http.response.body":
            await self._send(message)
        else:
            if ready := self.recorder.feed(message.get("body", b"")):
                await self._forward(ready, more=True)
            if not message.get("more_body"):
                self._is_whole = True
                if self._holds_end:
                    self._ended.set()
                else:
                    await self._finish()

    async def close(self) -> None:
        """Called once the application has returned."""
        if not self._is_whole:
            await self.recorder.fail("the application returned without finishing its response", ended=False)
        elif self._holds_end:
            with contextlib.suppress(OSError):
                await self._finish()

    async def _finish(self) -> None:
        try:
            await self._forward(await self.recorder.finish(), more=False)
        except Problem as problem:
            # A stream that has begun is left unfinished, so that the server breaks the connection.
            if self._head is not None:
                with contextlib.suppress(OSError):
                    await self._engine.refuse(self.recorder.request, problem).to_asgi(self._send)
        self._ended.set()

    async def _forward(self, body: bytes, *, more: bool) -> None:
        head, self._head = self._head, None
        try:
            if head is not None:
                await self._send(head)
            await self._send({"type": "http.response.body", "body": body, "more_body": more})
        except OSError:
            if self._ended.is_set():
                raise
            self._client_left()

    def _client_left(self) -> None:
        if not (self._drain or self._ended.is_set()):
            self._drain = asyncio.get_running_loop().call_later(DRAIN_S_MAX, self._ended.set)
