"""Claims for asyncio. `semel.aio` exports the public classes."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any, TypeVar

from .._legacy.completions import Completions
from .._legacy.steps import RequestSteps
from ..outcome import Outcome
from ..records import Answer
from .owner import Owner
from .runner import AsyncRunner

T = TypeVar("T")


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

    def __init__(self, client: AsyncRunner, record: dict[str, Any], grant: Answer, sent_at: float) -> None:
        super().__init__(client.blocking, client.records, asyncio.Lock(), record, grant, sent_at)
        self._runner = client
        #: A request with steps has these, and shares them with its required steps.
        self._completions = Completions(self._progress, client._transport) if self._progress else None

    async def begin(self) -> None:
        """Says that an effect is about to start. If this raises, start nothing."""
        await self._begin()

    async def start(self) -> None:
        """Begins, and releases the key if that fails."""
        await self._start()

    async def renew(self) -> None:
        """Extends the lease now. It is also renewed automatically."""
        await self._renew(self._records)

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
        await self._report("release", evidence=evidence)

    async def suspend(self, reason: str, *, in_flight: bool = False, ended: bool = False) -> None:
        """Makes the record indeterminate. See `Claim.suspend`."""
        await self._report_failure(reason, in_flight, ended)

    async def aclose(self) -> None:
        """Ends an unreported claim: releases it if staged, suspends it if begun."""
        await self._close()

    async def __aenter__(self) -> AsyncClaim:
        return self

    async def __aexit__(self, kind: object, error: BaseException | None, traceback: object) -> None:
        if isinstance(error, GeneratorExit):
            self._stop_renewing()  # The coroutine is being destroyed and cannot await.
        else:
            await self._exit(error)

    def _steps(self, is_async: bool) -> RequestSteps:
        return RequestSteps(self, is_async)

    async def _start(self) -> None:
        if self._completions and self._is_step:
            try:
                await self._completions.before_effect()
            except GeneratorExit:
                self._stop_renewing()
                raise
            except BaseException:
                await self._try_free("the step was never started, because an earlier step is not recorded")
                raise
        await super()._start()

    async def _complete_or_omit(self, outcome: Outcome) -> None:
        # After a lapse, the store refuses the next claim until it has this result.
        may_overlap = self._is_step and self.on_failure in ("receipt", "resend") and self.is_live
        may_overlap &= not self._reports_earlier_receipt
        if self._completions and may_overlap and self._runner._transport.can_share:
            self._completions.start(self, outcome, super()._complete_or_omit)
        else:
            await super()._complete_or_omit(outcome)

    async def _complete(self, *arguments: Any, **options: Any) -> Outcome:
        return await self._after_steps(partial(super()._complete, *arguments, **options))

    async def _report(self, verb: str, result: str | None = None, /, **fields: Any) -> Answer:
        return await self._after_steps(partial(super()._report, verb, result, **fields))

    async def _after_steps(self, report: Callable[[], Awaitable[T]]) -> T:
        """Reports a request's ending once its steps' completions are answered, even if the caller is cancelled."""
        completions = self._completions
        if self._is_step or not (completions and completions.pending):
            return await report()

        async def wait_and_report() -> T:
            await completions.answered()
            return await report()

        task = self._runner._spawn(wait_and_report())
        task.add_done_callback(lambda _: task.cancelled() or task.exception())
        try:
            return await asyncio.shield(task)
        except asyncio.CancelledError:
            self._stop_renewing()  # No other report may be sent in its place.
            raise


# Pickles and logs name a class by its module.
AsyncClaim.__module__ = AsyncOnce.__module__ = "semel.aio"
