"""The asyncio client. It has the methods, options and errors of `semel.Client`."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Sequence
from typing import TYPE_CHECKING, Any

from ._attempt.async_keys import AsyncKeys
from ._attempt.asynchronous import AsyncClaim, AsyncOnce
from ._attempt.runner import AsyncRecords
from ._durable.host import Host
from ._durable.worker import POLL_S, Worker
from ._http.key_status import KeyStatus, ask, wake
from ._stored.message_keys import MessageId
from ._values import rules
from .client import Client
from .errors import ConfigurationError

__all__ = ["AsyncClaim", "AsyncClient", "AsyncOnce", "AsyncRecords"]

# Pickles and logs name a class by its module.
AsyncRecords.__module__ = __name__

CANCEL_S_MAX = 1.0
#: How long the default client of middleware holds a response that it cannot record. Below web servers' usual time-outs.
REPORT_S = 10.0

if TYPE_CHECKING:
    from ._durable.types import AsyncDecorator


class AsyncClient(AsyncKeys):
    """A client for asyncio. Takes the arguments of `semel.Client`, or a `Client` whose settings it then shares.

    It can be created at import time and used from several event loops.

    `watch` and `trust_cluster` are on its `blocking` attribute. Cancelling a call after its handler has returned does
    not stop the result from being recorded.
    """

    #: A blocking client with the same settings.
    blocking: Client

    def __init__(self, endpoints: str | Sequence[str] | Client | None = None, **settings: Any) -> None:
        if isinstance(endpoints, Client) and settings:
            raise ConfigurationError("pass either a Client or settings, not both")
        super().__init__(endpoints if isinstance(endpoints, Client) else Client(endpoints, **settings))
        self._owns_blocking = self.blocking is not endpoints
        self._worker = Worker(Host(self.blocking, self))

    def durable(self, name: str, *, formerly: Sequence[str] = ()) -> AsyncDecorator:
        """See `Client.durable`. The function gets `AsyncSteps`, and goes on if its caller is cancelled."""
        decorator: AsyncDecorator = self._worker.decorator(name, formerly)
        return decorator

    def start_worker(self) -> None:
        """Finishes interrupted calls in the running event loop, until `aclose`. See `Client.start_worker`."""
        self._worker.start()

    async def finish_due(self, *, deadline_s: float | None = None) -> int:
        """See `Client.finish_due`."""
        return await self._worker.finish_due(deadline_s)

    async def wake(
        self,
        operation: str | None = None,
        key: MessageId | None = None,
        /,
        *,
        principal: object = None,
        formerly: Sequence[str] = (),
        **label: object,
    ) -> int:
        """Makes waiting calls due now. See `Client.wake`."""
        formerly = self._worker.other_names(operation, formerly)
        return await wake(self.records, operation, key, principal, formerly, label)

    async def status(
        self,
        operation: str,
        key: MessageId,
        *,
        principal: object = None,
        tenant: object = None,
        formerly: Sequence[str] = (),
    ) -> KeyStatus:
        """Tells what has become of a key, without running it. See `Client.status`."""
        formerly = self._worker.other_names(operation, formerly)
        return await ask(self.records, "key-status", operation, key, principal, tenant, formerly)

    async def cancel(
        self,
        operation: str,
        key: MessageId,
        *,
        principal: object = None,
        tenant: object = None,
        formerly: Sequence[str] = (),
        reason: str | None = None,
    ) -> KeyStatus:
        """Cancels a key. It has succeeded only if the answer's `state` is `cancelled`. See `Client.cancel`."""
        formerly = self._worker.other_names(operation, formerly)
        return await ask(self.records, "cancel", operation, key, principal, tenant, formerly, reason)

    async def aclose(self) -> None:
        """Waits up to `drain_timeout_s` for running handlers and unsent reports, then closes the connections."""
        since = time.monotonic()
        await self._finish_tasks(since, self._owns_blocking)
        if self._owns_blocking:
            await asyncio.to_thread(self.blocking._close, since)
        else:
            await self.blocking._reports.wait_until_empty(since, asyncio.sleep)
        await self._transport.close()

    async def _drain(self) -> None:
        """Like `aclose`, but the client stays usable: tests start one application many times."""
        since = time.monotonic()
        await self._finish_tasks(since, True)
        await asyncio.to_thread(self.blocking._drain, since)

    async def _finish_tasks(self, since: float, drains_blocking: bool) -> None:
        self._worker.stop()
        loop = asyncio.get_running_loop()
        while tasks := [task for task in list(self._tasks) if task.get_loop() is loop]:
            self._worker.hand_over(since)
            if drains_blocking:
                self.blocking._worker.hand_over(since)
            if time.monotonic() >= since + self.blocking._reports.drain_timeout_s:
                for task in tasks:
                    task.cancel()  # Its report moves to the queue.
                await asyncio.wait(tasks, timeout=CANCEL_S_MAX)
                return
            await asyncio.sleep(POLL_S)

    async def __aenter__(self) -> AsyncClient:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.aclose()


def _for_middleware(client: Client | AsyncClient | None) -> AsyncClient:
    client = client or Client(
        deadline_s=rules.DEFAULT_STORE_TIMEOUT_MS / 1000,
        attempt_s=rules.DEFAULT_STORE_ATTEMPT_MS / 1000,
        report_s=REPORT_S,
    )
    return client if isinstance(client, AsyncClient) else AsyncClient(client)
