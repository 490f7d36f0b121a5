"""What differs between the blocking and the asyncio client. The other modules are written once, for both."""

from __future__ import annotations

import asyncio
import concurrent.futures
import sys
import threading
from collections.abc import Callable, Coroutine, Sequence
from contextvars import Context
from typing import Any, Protocol

from .._attempt.ambient import django_connections
from .._attempt.runner import AsyncRunner, ClaimSession
from .._transport.bridge import run_blocking, sleep
from .._transport.cancellation import Cancellation
from .._transport.telemetry import start_detached
from ..records import Answer, Commands

#: How many receipt tables a worker cleans up.
TABLES_MAX = 64


class Running(Protocol):
    """An attempt, as a shutdown sees it."""

    @property
    def is_worker(self) -> bool: ...
    @property
    def thread(self) -> int: ...
    def hand_over(self) -> None: ...


class Host:
    def __init__(self, blocking: ClaimSession, runner: AsyncRunner | None = None) -> None:
        self.blocking, self.runner = blocking, runner
        self.records: Commands[Any] = runner.records if runner else blocking.records
        #: The `Receipts` of this client, and those that its steps have used, for the worker to clean up.
        self.receipts: dict[object, Any] = {}
        self.attempts: set[Running] = set()
        #: Ends a blocking client's latest `long_poll`.
        self.waiting = Cancellation()

    def note_receipts(self, receipts: Any) -> None:
        if len(self.receipts) < TABLES_MAX:
            self.receipts[receipts._database._source, receipts._table.name] = receipts

    async def sleep(self, seconds: float) -> None:
        if self.runner:
            await asyncio.sleep(seconds)
        else:
            sleep(seconds)

    async def long_poll(
        self, path: str, body: Answer, until: float, is_wanted: Callable[[], bool], every_s: float
    ) -> Answer | None:
        """Makes one try of a request that waits. Returns None once `is_wanted`, which it keeps asking, says no."""
        if self.runner:
            task = asyncio.ensure_future(self.runner.records._post(path, body, until, until))
            task.add_done_callback(lambda _: task.cancelled() or task.exception())  # Or asyncio would log it.
            try:
                while not (await asyncio.wait([task], timeout=every_s))[0]:
                    if not is_wanted():
                        return None
                return task.result()
            finally:
                task.cancel()
        answer: concurrent.futures.Future[Answer] = concurrent.futures.Future()
        cancellation = self.waiting = Cancellation()

        def post() -> None:
            try:
                answer.set_result(self.blocking.transport.post_until_cancelled(path, body, until, cancellation))
            except BaseException as error:
                answer.set_exception(error)

        start_detached(threading.Thread(target=post, name="semel-wait", daemon=True))
        try:
            while not concurrent.futures.wait([answer], every_s).done:
                if not is_wanted():
                    return None
            return answer.result()
        finally:
            cancellation.cancel()

    async def results[T](self, futures: Sequence[concurrent.futures.Future[T]]) -> list[T]:
        """Waits for all of them, also if one fails. Being cancelled doesn't cancel them."""
        if self.runner:
            await asyncio.shield(asyncio.gather(*map(asyncio.wrap_future, futures), return_exceptions=True))
        else:
            concurrent.futures.wait(futures)
        return [one.result() for one in futures]

    def spawn(self, job: Coroutine[Any, Any, None]) -> None:
        """Like a request, a job inherits no context variables, and closes its database connections when it ends."""
        if self.runner:
            Context().run(self.runner._spawn, _in_task(job))
        else:
            start_detached(threading.Thread(target=_in_thread, args=[job], name="semel-call", daemon=True))


def _in_thread(job: Coroutine[Any, Any, None]) -> None:
    try:
        run_blocking(job)
    finally:
        if connections := django_connections():
            connections.close_all()


async def _in_task(job: Coroutine[Any, Any, None]) -> None:
    if not (connections := django_connections()):
        return await job
    asgiref = sys.modules["asgiref.sync"]
    async with asgiref.ThreadSensitiveContext():
        try:
            await job
        finally:
            await asgiref.sync_to_async(connections.close_all)()
