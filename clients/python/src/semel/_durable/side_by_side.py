"""Runs items a few at a time, in threads or in tasks: all those of `steps.map`, and each one of `steps.each`."""

from __future__ import annotations

import asyncio
import contextvars
import queue
import threading
from collections import deque
from collections.abc import Callable, Coroutine, Iterable
from contextlib import AbstractContextManager
from typing import Any

from .._attempt.ambient import django_connections, is_own_thread, open_connections, return_to_pool
from .._transport.bridge import resolved, run_blocking
from ..errors import ConfigurationError, Declined

#: The batches whose items the running code belongs to.
batches: contextvars.ContextVar[tuple[Batch, ...]] = contextvars.ContextVar("semel.batches", default=())


def _start_thread(work: Callable[[], None]) -> threading.Thread:
    """Starts a thread with a copy of the caller's context. Its database connections close when it ends."""

    def run() -> None:
        is_own_thread.set(True)
        try:
            work()
        finally:
            if connections := django_connections():
                connections.close_all()

    thread = threading.Thread(target=contextvars.copy_context().run, args=[run], name="semel-step", daemon=True)
    thread.start()
    return thread


class Pool:
    """Runs jobs in tasks, or in up to `size` threads. The caller limits concurrency, and jobs must not raise."""

    def __init__(self, is_async: bool, size: int) -> None:
        self._is_async, self._size = is_async, size
        self._jobs: queue.SimpleQueue[Callable[[], Coroutine[Any, Any, None]] | None] = queue.SimpleQueue()
        self._threads = 0
        self._tasks: set[asyncio.Task[None]] = set()

    def start(self, job: Callable[[], Coroutine[Any, Any, None]]) -> None:
        if self._is_async:
            # A task that is cancelled before its first turn would never run the job's `finally`.
            self._tasks.add(task := asyncio.create_task(job(), eager_start=True))
            task.add_done_callback(self._tasks.discard)
            return
        if self._threads < self._size:
            _start_thread(self._work)
            self._threads += 1
        self._jobs.put(job)

    def close(self) -> None:
        """Cancels the tasks. Each thread ends after its job."""
        for task in self._tasks:
            task.cancel()
        for _ in range(self._threads):
            self._jobs.put(None)

    def _work(self) -> None:
        for job in iter(self._jobs.get, None):
            run_blocking(job())
            return_to_pool()


class Batch:
    """A refusal stops no other item, so every attempt runs the same ones."""

    def __init__(self, steps: object, function: Callable[[Any], Any], items: Iterable[Any], limit: int) -> None:
        if not callable(function):
            raise ConfigurationError("pass the function first, as in steps.map(ship, items)")
        if type(limit) is not int or limit < 1:
            raise ConfigurationError(f"limit: expected a whole number from 1, not {limit!r}")
        self._function, self._todo = function, deque(enumerate(items))
        self.steps = steps
        #: The first refusal that an item has raised, and who waits to hear of it.
        self.refusal: Declined | None = None
        self.on_refusal: list[Callable[[Declined], None]] = []
        self._width = min(limit, len(self._todo))
        self._results: list[Any] = [None] * len(self._todo)
        self._errors: dict[int, BaseException] = {}

    def __len__(self) -> int:
        return len(self._results)

    def in_threads(self, context: Callable[[], AbstractContextManager[object]]) -> list[Any]:
        def work() -> None:
            try:
                with context():
                    run_blocking(self._work())
            except BaseException as error:
                self._errors[-1] = error

        if open_connections():
            raise ConfigurationError("the threads of steps.map can't join a transaction; call it outside atomic()")
        return_to_pool()
        for thread in [_start_thread(work) for _ in range(self._width)]:
            thread.join()
        return self._outcome()

    async def in_tasks(self) -> list[Any]:
        await asyncio.gather(*(self._work() for _ in range(self._width)))
        return self._outcome()

    async def _work(self) -> None:
        batches.set((*batches.get(), self))
        while True:
            try:
                index, item = self._todo.popleft()
            except IndexError:
                return
            try:
                self._results[index] = await resolved(self._function(item))
            except Exception as error:
                self._errors[index] = error
                if isinstance(error, Declined) and not self.refusal:
                    self.refusal = error
                    for tell in self.on_refusal:
                        tell(error)

    def _outcome(self) -> list[Any]:
        """Another error goes before a refusal, so that nothing is undone while an item is half done."""
        if errors := self._errors:
            raise errors[min(errors, key=lambda index: (isinstance(errors[index], Declined), index))]
        return self._results
