"""A transaction step of a durable function. It talks to the database, and leaves claims and reports to its caller."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping, Sequence
from typing import Any, Generic, Literal, NamedTuple

from .._attempt.answers import outcome_of_refusal
from .._attempt.orm_writes import expect_commit, note_receipt
from ..errors import ConfigurationError, Declined, NotStored
from ..fingerprint import Fingerprint
from ..outcome import Outcome
from ._databases import Joined, Tx
from ._protocol import ReceiptProtocol, Rollback, is_result, stands_despite
from ._table import Attempt, Receipt, rolled_back

Guard = Callable[[], Awaitable[None]]


class Ended(NamedTuple):
    outcome: Outcome | None
    receipt_fence: int | None
    #: Why the step fails. It may have committed all the same, as when an after-commit hook raises.
    error: Exception | None
    #: `fenced`: there is no receipt, and none can commit. `not_started` says nothing about earlier attempts.
    verdict: Literal["committed", "fenced", "not_started", "unknown"]


class TransactionStep(Generic[Tx]):
    def __init__(self, receipts: ReceiptProtocol[Tx], session: Any) -> None:
        self._receipts, self._joined = receipts, receipts._database._join(session)
        self._has_started = self._has_returned = False
        self._settle_tries = 0
        if self._joined:
            self._joined.check_step()
        note_receipt()

    async def run(
        self,
        downstream_key: str,
        fence: int,
        fingerprints: Sequence[Fingerprint],
        work: Callable[[Tx], Awaitable[Outcome]],
        guard: Guard,
    ) -> Ended:
        """Commits `work` with its receipt, unless there is one. A serialization failure calls it again."""
        attempt = Attempt(downstream_key, fence, fingerprints)

        async def handler(tx: Tx) -> Outcome:
            self._has_started, self._has_returned = True, False
            try:
                with self._receipts._database._lending(tx):
                    outcome = await work(tx)
            except Declined as refusal:
                raise Rollback(outcome_of_refusal(refusal)) from None
            self._has_returned = True
            return outcome

        if self._joined:
            return await self._run_joined(self._joined, attempt, handler, guard)
        try:
            done, fence = await self._receipts._commit(attempt, handler, guard, None, strict=True, saves_trip=True)
        except Exception as error:
            if not self._has_started:
                return Ended(None, None, error, "not_started")
            ended = _ending(attempt, await self._receipts._final_receipt(attempt), error)
            stands = ended.outcome is not None and self._has_returned and stands_despite(error, ended.outcome)
            return ended._replace(error=None) if stands else ended
        return Ended(done.outcome, fence, self.error_of(done.outcome), "committed")

    async def skip(self) -> None:
        """Discards the session's changes, which belong to the attempt that runs the step."""
        if self._joined:
            async with self._joined.committing(lambda: False, []):
                pass

    async def settle(self, records: Any, record: Mapping[str, Any], service: str | None) -> bool:
        """Looks for the receipt of a step that is indeterminate. Returns whether to claim it again."""
        from ._settling import SETTLE_ATTEMPTS_MAX, Settler

        if (tries := self._settle_tries) == SETTLE_ATTEMPTS_MAX:
            return False
        self._settle_tries += 1
        try:
            return await Settler(self._receipts).before_claim(records, record, service, tries)
        except ConfigurationError:
            raise
        except Exception:
            return False  # It is logged, and the next attempt looks again.

    @staticmethod
    def error_of(outcome: Outcome) -> Exception | None:
        """Why a transaction step fails although it has this outcome, be that new or replayed."""
        return None if is_result(outcome) else NotStored({"answer": "completed", "outcome": outcome.to_wire()})

    async def _run_joined(
        self, joined: Joined[Tx], attempt: Attempt, handler: Callable[[Tx], Any], guard: Guard
    ) -> Ended:
        """Only the committed row decides. A hook may signal a commit although a savepoint undid the work."""
        receipt: Receipt | None = None
        listeners: list[Callable[[bool], None]] = []

        async def read(can_read: bool) -> None:
            nonlocal receipt
            receipt = await self._receipts._final_receipt(attempt) if can_read else None

        try:
            async with joined.committing(lambda: self._has_started, []):
                try:
                    await self._receipts._commit(attempt, handler, guard, joined, strict=True)
                    listeners = expect_commit(attempt.id)
                finally:
                    await joined.after_end(read)
        except Exception as error:
            return _ending(attempt, receipt, error)
        finally:
            for tell in listeners:
                tell(receipt is not None and receipt.outcome_for(attempt) is not None)
        return _ending(attempt, receipt, None)


def _ending(attempt: Attempt, receipt: Receipt | None, error: Exception | None) -> Ended:
    if receipt is None:
        return Ended(None, None, error or ConnectionError("could not read the receipt; a retry will"), "unknown")
    if (outcome := receipt.outcome_for(attempt)) is None:
        return Ended(None, None, error or rolled_back(), "fenced")
    return Ended(outcome, receipt.fence, error or TransactionStep.error_of(outcome), "committed")
