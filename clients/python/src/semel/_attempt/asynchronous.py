"""Claims for asyncio. `semel.aio` exports the public classes."""

from __future__ import annotations

import asyncio
from typing import Any

from ..outcome import Outcome
from ..records import Answer
from .driver import Clock
from .owner import Owner
from .protocol import CALL
from .runner import AsyncRunner


class AsyncOnce:
    """The answer to a claim: `claim` if this attempt owns the key, otherwise the earlier `outcome`."""

    def __init__(self, claim: AsyncClaim | None = None, outcome: Outcome | None = None) -> None:
        self.claim = claim
        self.replayed = claim is None
        self._outcome = outcome

    @property
    def outcome(self) -> Outcome:
        """The replayed outcome, or the one that this attempt recorded."""
        if outcome := self.claim.outcome if self.claim else self._outcome:
            return outcome
        raise ValueError("there is no outcome yet; await claim.complete() first")


class AsyncClaim(Owner):
    """A record that this attempt owns. See `semel.Claim`. A cancelled report goes on in the background."""

    def __init__(self, client: AsyncRunner, record: dict[str, Any], grant: Answer, clock: Clock) -> None:
        super().__init__(client.blocking, client.records, asyncio.Lock(), record, grant, clock)
        self._is_async, self._spawn, self._waits_for_commit = True, client._spawn, client.blocking._wait_for_commit

    async def begin(self) -> None:
        """Says that an effect is about to start. If this raises, start nothing."""
        await self._enter(True)

    async def start(self) -> None:
        """Begins, and releases the key if that fails."""
        await self._start()

    async def renew(self) -> None:
        """Extends the lease now. It is also renewed automatically."""
        await self._renew(CALL, self._records)

    async def checkpoint(self, name: str, data: bytes) -> None:
        """Stores a recovery point for the next owner or a resolver. Implies `begin`."""
        await self._checkpoint(name, data)

    async def complete(
        self, outcome: Outcome | int, body: bytes | str | None = None, content_type: str | None = None
    ) -> Outcome:
        """Records the outcome durably, or raises `Unrecorded`."""
        return await self._complete(outcome, body, content_type)

    async def release(self, evidence: str) -> None:
        """Says that this attempt had no effect, and how that is known. Frees the key unless it is `recovering`."""
        await self._report("no_effect", evidence)

    async def suspend(self, reason: str, *, in_flight: bool = False, ended: bool = False) -> None:
        """Makes the record indeterminate. See `Claim.suspend`."""
        await self._report("unknown", reason, in_flight=in_flight, ended=ended)

    async def aclose(self) -> None:
        """Ends an unreported claim: releases it if staged, suspends it if begun."""
        await self._close()

    async def __aenter__(self) -> AsyncClaim:
        self._watch_writes()
        return self

    async def __aexit__(self, kind: object, error: BaseException | None, traceback: object) -> None:
        if isinstance(error, GeneratorExit):
            self._stop_renewing()  # The coroutine is being destroyed and cannot await.
        else:
            await self._exit(error)


# Pickles and logs name a class by its module.
AsyncClaim.__module__ = AsyncOnce.__module__ = "semel.aio"
