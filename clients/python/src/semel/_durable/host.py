"""What differs between the blocking and the asyncio client. The other modules are written once, for both."""

from __future__ import annotations

import asyncio
import sys
import threading
from collections.abc import Coroutine
from contextvars import Context
from typing import Any, Protocol

from .._attempt.ambient import django_connections
from .._attempt.runner import AsyncRunner, ClaimSession
from .._transport.bridge import run_blocking, sleep
from .._transport.telemetry import start_detached
from ..records import Commands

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
        #: Counts the calls that this client has started or woken, so that its worker looks at once.
        self.starts = 0

    def note_receipts(self, receipts: Any) -> None:
        if len(self.receipts) < TABLES_MAX:
            self.receipts[receipts._database._source, receipts._table.name] = receipts

    async def sleep(self, seconds: float) -> None:
        if self.runner:
            await asyncio.sleep(seconds)
        else:
            sleep(seconds)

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
