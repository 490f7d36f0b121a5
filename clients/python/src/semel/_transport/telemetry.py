"""The event hook, and the W3C trace context that store calls carry."""

from __future__ import annotations

import logging
import re
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import AbstractContextManager, contextmanager, nullcontext
from contextvars import Context, ContextVar
from dataclasses import dataclass
from inspect import iscoroutinefunction
from threading import Thread
from typing import Any

from ..errors import ConfigurationError, SemelError

log = logging.getLogger("semel")

TraceSource = Callable[[], "Mapping[str, str] | None"]

_TRACEPARENT = re.compile(r"[0-9a-f]{2}-[0-9a-f]{32}-[0-9a-f]{16}-[0-9a-f]{2}")
_TRACESTATE = re.compile(r"[ -~]{1,512}")
_inherited: ContextVar[Mapping[str, str] | None] = ContextVar("semel.trace", default=None)
_NOTHING = nullcontext()


@dataclass(frozen=True)
class Event:
    """What `on_event` gets. It never has a key, principal, body or exception text."""

    #: `call` (to the store, with its retries), `run` or `report` (the background queue).
    kind: str
    #: The store call, such as `claim`, or `run`.
    name: str
    #: Only the method, if the operation is a method and a path. Empty for a call without a record.
    operation: str
    result: str
    #: In seconds.
    duration: float


def continuing(headers: Mapping[str, str]) -> AbstractContextManager[None]:
    """Store calls in the block carry the trace of these headers, unless the client has another source."""
    return _inheriting(headers) if headers or _inherited.get() else _NOTHING


@contextmanager
def _inheriting(headers: Mapping[str, str]) -> Iterator[None]:
    previous = _inherited.get()
    _inherited.set(headers)
    try:
        yield
    finally:
        _inherited.set(previous)


def start_detached(thread: Thread) -> None:
    """Starts a thread that serves many callers. Tracing libraries would copy the current caller's context into it."""
    Context().run(thread.start)


def code_of(error: BaseException) -> str:
    return error.code if isinstance(error, SemelError) else "error" if isinstance(error, Exception) else "cancelled"


class Telemetry:
    def __init__(self, on_event: Callable[[Event], object] | None, trace_context: TraceSource | None) -> None:
        for name, function in (("on_event", on_event), ("trace_context", trace_context)):
            if function is not None and (not callable(function) or iscoroutinefunction(function)):
                raise ConfigurationError(f"{name}: expected a function that is not async")
        self.hooks = [on_event] if on_event else []
        #: The first that has a valid `traceparent` counts.
        self.sources: list[TraceSource] = [trace_context, _inherited.get] if trace_context else [_inherited.get]
        #: Surrounds a worker's attempt, given the function's name and the caller's trace headers.
        self.around_worker: Callable[[str, Mapping[str, str]], AbstractContextManager[object]] | None = None

    def resuming(self, operation: str, traceparent: str | None) -> AbstractContextManager[object]:
        headers = {"traceparent": traceparent} if traceparent else {}
        return self.around_worker(operation, headers) if self.around_worker else continuing(headers)

    def trace(self) -> dict[str, str]:
        for source in self.sources:
            try:
                if not (headers := source()):
                    continue
                parent, state = headers.get("traceparent") or "", headers.get("tracestate") or ""
                if _TRACEPARENT.fullmatch(parent):
                    return {"traceparent": parent, **({"tracestate": state} if _TRACESTATE.fullmatch(state) else {})}
            except Exception:
                log.exception("trace_context failed")
        return {}

    def emit(self, kind: str, name: str, operation: object, result: str, since: float) -> None:
        if not self.hooks:
            return
        route = re.match(r"([A-Z-]+) /", str(operation))
        event = Event(kind, name, route[1] if route else str(operation or ""), result, time.monotonic() - since)
        for hook in self.hooks:
            try:
                hook(event)
            except Exception:
                log.exception("on_event failed")

    def call(self, path: str, body: Mapping[str, Any]) -> AbstractContextManager[None]:
        return self._timing(path, body) if self.hooks else _NOTHING

    @contextmanager
    def _timing(self, path: str, body: Mapping[str, Any]) -> Iterator[None]:
        since, result, record = time.monotonic(), "ok", body.get("record")
        try:
            yield
        except BaseException as error:
            result = code_of(error)
            raise
        finally:
            operation = record.get("operation") if isinstance(record, dict) else None
            self.emit("call", path.removeprefix("/v1/"), operation, result, since)
