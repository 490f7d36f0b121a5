"""Lets the blocking and asyncio APIs share one implementation of the protocol.

Shared logic is written as coroutines that wrap each I/O call in `resolved`. Given blocking objects, such a coroutine
never suspends, and `run_blocking` runs it to its end on the calling thread without an event loop.
"""

from __future__ import annotations

import asyncio
import threading
import time
from collections.abc import Awaitable, Coroutine
from types import CoroutineType
from typing import Any, TypeVar, cast

from ..errors import ConfigurationError

T = TypeVar("T")


async def resolved(result: Awaitable[T] | T) -> T:
    """The result of a call that may be blocking or asynchronous."""
    if isinstance(result, (CoroutineType, Awaitable)):
        value: T = await result
        return value
    return result


def run_blocking(coroutine: Coroutine[Any, Any, T]) -> T:
    """Runs a coroutine whose I/O is all blocking."""
    try:
        coroutine.send(None)
        while True:
            coroutine.throw(ConfigurationError("an async function was passed to a blocking API; use the async API"))
    except StopIteration as finished:
        return cast(T, finished.value)


def running_loop() -> asyncio.AbstractEventLoop | None:
    try:
        return asyncio.get_running_loop()
    except RuntimeError:
        return None


def sleep(seconds: float) -> None:
    """Looks `time.sleep` up late, because gevent may patch it after a client was created."""
    time.sleep(seconds)


class ThreadLock:
    """A thread lock with the interface of `asyncio.Lock`, for coroutines under `run_blocking`."""

    def __init__(self) -> None:
        self._lock = threading.Lock()

    async def __aenter__(self) -> None:
        self._lock.acquire()

    async def __aexit__(self, *_: object) -> None:
        self._lock.release()
