"""Streamed response bodies, which are recorded to their end even if the client leaves."""

from __future__ import annotations

import asyncio
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Generator, Iterable, Iterator

from .._transport.bridge import run_blocking
from .recorder import Recorder

#: How long a response is still recorded after its client has gone.
DRAIN_S_MAX = 60.0


class Relay:
    """A blocking response body on its way through a recorder. Creating one reads until something may be sent."""

    def __init__(self, recorder: Recorder, chunks: Iterable[bytes], source: object = None) -> None:
        self._rest = self._pump(recorder, chunks, source)
        self._first = next(self._rest)

    def __iter__(self) -> Iterator[bytes]:
        yield self._first
        for chunk in self._rest:  # Not `yield from`, which would close the pump before it is drained.
            yield chunk

    def close(self) -> None:
        """Reads the rest, so that a client that has gone gets the whole response when it retries."""
        give_up = time.monotonic() + DRAIN_S_MAX
        for _ in self._rest:
            if time.monotonic() > give_up:
                self._rest.close()

    @staticmethod
    def _pump(recorder: Recorder, chunks: Iterable[bytes], source: object) -> Generator[bytes, None, None]:
        try:
            yield from filter(None, map(recorder.feed, chunks))
            yield run_blocking(recorder.finish())
        except BaseException as error:
            run_blocking(recorder.raised(error))
            raise
        finally:
            if hasattr(source, "close"):
                source.close()


class AsyncRelay:
    """Passes a streaming response through the recorder in a separate task, which a disconnect does not cancel."""

    #: Chunks that may wait for a slow client.
    QUEUED_MAX = 64

    def __init__(self, recorder: Recorder, chunks: AsyncIterator[bytes]) -> None:
        self._recorder, self._chunks = recorder, chunks
        self._queue: asyncio.Queue[bytes | None] = asyncio.Queue(self.QUEUED_MAX)
        self._error: BaseException | None = None
        self._give_up: float | None = None

    async def pump(self, close: Callable[[], Awaitable[None]]) -> None:
        try:
            async for chunk in self._chunks:
                if ready := self._recorder.feed(chunk):
                    await self._put(ready)
            await self._put(await self._recorder.finish())
            await self._put(None)
        except (Exception, asyncio.CancelledError) as error:
            self._error = error
            await self._recorder.fail(self._recorder.claim._describe(error), ended=False)
            self._discard()
            self._queue.put_nowait(None)
        finally:
            await close()

    async def output(self) -> AsyncIterator[bytes]:
        try:
            while (chunk := await self._queue.get()) is not None:
                yield chunk
            if self._error is not None:
                raise self._error
        finally:
            self._give_up = time.monotonic() + DRAIN_S_MAX
            self._discard()

    async def _put(self, chunk: bytes | None) -> None:
        if self._give_up is None:
            await asyncio.wait_for(self._queue.put(chunk), DRAIN_S_MAX)
        elif time.monotonic() > self._give_up:
            raise TimeoutError("the client has gone, and the response did not end")

    def _discard(self) -> None:
        while not self._queue.empty():
            self._queue.get_nowait()
