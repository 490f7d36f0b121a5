"""What durable functions and claims need from the blocking and the asyncio client."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable, Coroutine, Iterable, Mapping
from typing import Any, Protocol, TypeVar

from .._stored.results import Done
from .._transport.asynchronous import AsyncTransport
from .._transport.session import Session
from ..records import Answer, Commands, Records, _services, given
from .reports import ReportQueue
from .timers import Renewals

T = TypeVar("T")


class ClaimSession(Session, Protocol):
    principal: str | None
    records: Records
    renewals: Renewals
    _reports: ReportQueue
    report_s: float
    deadline_s: float
    _context: Any
    _exception_text: bool
    _wait_for_commit: bool

    @property
    def cluster_id(self) -> str | None: ...
    def run(self, operation: str, key: str, handler: Callable[[Any], Any], **options: Any) -> Done: ...


class AsyncRunner:
    """The connections and tasks of an asyncio client."""

    def __init__(self, blocking: ClaimSession) -> None:
        self.blocking = blocking
        self._transport = AsyncTransport(self.blocking.transport)
        self._tasks: set[asyncio.Task[Any]] = set()
        self.records = AsyncRecords(self.blocking, self._transport.post, asyncio.sleep, lambda call: call)

    def _spawn(self, work: Coroutine[Any, Any, T]) -> asyncio.Task[T]:
        """Starts a task that `aclose` waits for."""
        task = asyncio.create_task(work)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        return task


class AsyncRecords(Commands[Coroutine[Any, Any, Answer]]):
    """The calls of `semel.Records` as coroutines, except `watch`."""

    async def batch(self, items: Iterable[Mapping[str, Mapping[str, Any]]]) -> list[Answer]:
        """Up to 256 commands in one request."""
        return await self._batch(items)

    def history(self, record: Mapping[str, Any]) -> AsyncIterator[Answer]:
        """The record's events, oldest first."""
        return self._pages("/v1/history", {"record": self._client.named(record)}, "events")

    def list(self, *, tenant: str | None = None, **filters: Any) -> AsyncIterator[Answer]:
        """The records that match the filters of `Records.list`."""
        filters["services"] = _services(filters.get("services"))
        return self._pages("/v1/list", given(tenant=tenant or self._client.tenant, **filters), "records")

    async def _pages(self, path: str, body: Mapping[str, Any], member: str) -> AsyncIterator[Answer]:
        while True:
            page = await self.call(path, body)
            for item in page[member]:
                yield item
            if page.get("cursor") is None:
                return
            body = {**body, "cursor": page["cursor"]}
