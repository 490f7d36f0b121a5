"""Records the application's response, and holds it back until it is durable."""

from __future__ import annotations

import asyncio
import logging
import time
import weakref
from collections.abc import Generator, Iterable, Iterator, Mapping

from .._bridge import run_blocking
from .._owner import Owner, describe, has_ended
from .._results import not_stored
from ..errors import SemelError
from .options import Options
from .problems import SHOULD_RETRY, Problem
from .replay import record

log = logging.getLogger("semel")

#: How long a response is still recorded after its client has gone.
DRAIN_S_MAX = 60.0
#: The statuses that say that the request was not processed.
_RELEASED = (307, 308, 401, 403, 407, 421, 425, 429)
#: A time-out or a gateway gave up on a handler that may still be running.
_ABANDONED = (408, 502, 504, *range(520, 600))
_EVENT_STREAMS = ("text/event-stream", "application/x-ndjson", "application/jsonl")


class Recorder:
    """Event streams, and responses too large to store, pass as they come. Only their end is held back."""

    def __init__(self, claim: Owner, options: Options, request_headers: Mapping[str, str]) -> None:
        self.claim = claim
        self.is_event_stream = False
        self._options, self._origin = options, request_headers.get("origin")
        self._is_connect_rpc = "connect-protocol-version" in request_headers
        self._status = 500
        self._headers: Mapping[str, str] = {}
        self._body: bytearray | None = bytearray()
        self._held = bytearray()
        # If a server drops a response without closing it, the lease must still expire.
        weakref.finalize(self, claim._stop_renewing)

    @property
    def has_body(self) -> bool:
        return self._body is None or len(self._body) > 0

    def start(self, status: int, headers: Mapping[str, str]) -> None:
        self._status, self._headers = status, headers
        self.is_event_stream = (
            headers.get("content-type", "").startswith(_EVENT_STREAMS) and "content-length" not in headers
        )

    def feed(self, chunk: bytes) -> bytes:
        """Takes a chunk of the body, and returns what may be sent now."""
        if self._body is not None and len(self._body) + len(chunk) <= self._options.outcome_bytes_max:
            self._body += chunk
        else:
            self._body = None
        if self.is_event_stream:
            return chunk
        self._held += chunk
        if self._body is not None:
            return b""
        ready, self._held = bytes(self._held[:-1]), self._held[-1:]
        return ready

    async def finish(self) -> bytes:
        """Reports the response and returns the rest of its body. Raises `Problem` if it could not be recorded."""
        status = self._status
        invites_retry = any(self._headers.get(name, "").lower() == "true" for name in SHOULD_RETRY)
        is_refusal = 400 <= status < 500 and status != 408
        # Connect's RESOURCE_EXHAUSTED, which servers also send after the handler ran, when its reply is too large.
        is_exhausted = status == 429 and self._is_connect_rpc
        is_unprocessed = not is_exhausted and (status in _RELEASED or (invites_retry and is_refusal))
        if self.claim._reported:
            pass  # The application has reported through the claim.
        elif is_unprocessed or status in self._options.release:
            await self.claim._try_free(f"the application answered {status}")
        elif status >= 500 or status == 408 or is_exhausted:
            await self.fail(f"the application answered {status}", ended=status not in _ABANDONED)
        else:
            await self._complete()
        return bytes(self._held)

    async def raised(self, error: BaseException) -> None:
        # A time-out around the application cancels it, which does not stop a view in a worker thread.
        timed_out = isinstance(error.__context__, asyncio.CancelledError)
        await self.fail(describe(error), ended=has_ended(error) and not timed_out)

    async def fail(self, reason: str, *, ended: bool) -> None:
        if not self.claim._reported:
            log.warning(
                "%s is indeterminate (%r, downstream key %s); %s",
                self.claim.record["operation"],
                reason,
                self.claim.downstream_key,
                "a retry may run it again" if self.claim._may_run_again else "see `semel list --state indeterminate`",
            )
            await self.claim._suspend(reason, ended=ended)

    async def _complete(self) -> None:
        outcome = not_stored(self._status)
        if self._body is not None:
            outcome = record(self._status, self._headers, bytes(self._body), self._origin, self._options.record_headers)
        try:
            await self.claim._complete_or_omit(outcome)
        except SemelError as error:
            log.error("%s (downstream key %s): %s", self.claim.record["operation"], self.claim.downstream_key, error)
            detail = "the request was processed, but its response could not be recorded; retry with the same key"
            raise Problem("store_unavailable", detail, effect="unknown") from error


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
