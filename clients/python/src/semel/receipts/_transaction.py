"""Commits work with its receipt, for a transaction step and for `Receipts.run`. Its caller claims and reports."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping, Sequence
from typing import Any, Generic, Literal, NamedTuple

from .._attempt.answers import outcome_of_refusal
from .._attempt.orm_writes import expect_commit, note_receipt
from .._attempt.protocol import may_try_again
from .._stored.results import Done
from ..errors import ConfigurationError, Declined, NotStored
from ..fingerprint import Fingerprint
from ..outcome import Outcome
from ._databases import Joined, Tx
from ._protocol import ReceiptProtocol, Rollback, is_result, stands_despite
from ._settling import Settler
from ._table import Attempt, Receipt, rolled_back

Guard = Callable[[], Awaitable[None]]


class Ended(NamedTuple):
    done: Done | None
    receipt_fence: int | None
    #: Why the work fails. It may have committed all the same, as when an after-commit hook raises.
    error: Exception | None
    #: `fenced`: there is no receipt, and none can commit. `not_started` says nothing about earlier attempts.
    verdict: Literal["committed", "fenced", "not_started", "unknown"]

    @property
    def outcome(self) -> Outcome | None:
        return self.done.outcome if self.done else None


class Transaction(Generic[Tx]):
    def __init__(self, receipts: ReceiptProtocol[Tx], session: Any) -> None:
        #: The application's open transaction, if there is one.
        self.joined = receipts._database._join(session)
        self.has_started = self._has_returned = False
        self._receipts, self._settle_tries = receipts, 0
        note_receipt()

    async def run(self, attempt: Attempt, work: Callable[[Tx], Any], guard: Guard, *, saves_trip: bool) -> Ended:
        """Uses a transaction of its own, unless there is a receipt. A serialization failure calls `work` again."""
        try:
            done, fence = await self._receipts._commit(attempt, self._noting(work), guard, None, saves_trip=saves_trip)
        except Exception as error:
            if not self.has_started:
                return Ended(None, None, error, "not_started")
            ended = _ending(attempt, await self._receipts._final_receipt(attempt), error)
            stands = ended.outcome is not None and self._has_returned and stands_despite(error, ended.outcome)
            return ended._replace(error=None) if stands else ended
        return Ended(done, fence, None, "committed")

    async def join(
        self,
        joined: Joined[Tx],
        attempt: Attempt,
        work: Callable[[Tx], Any],
        guard: Guard,
        at_end: Callable[[Ended], Awaitable[None]],
    ) -> Done:
        """Works in the application's transaction, and calls `at_end` after that.

        Only the committed row decides. A hook may signal a commit although a savepoint undid the work.
        """
        listeners: list[Callable[[bool], None]] = []

        async def read(can_read: bool) -> None:
            ended = _ending(attempt, await self._receipts._final_receipt(attempt) if can_read else None, None)
            try:
                await at_end(ended)
            finally:
                for tell in listeners:
                    tell(ended.done is not None or not can_read)

        try:
            done, _ = await self._receipts._commit(attempt, self._noting(work), guard, joined)
            listeners += expect_commit(attempt.id)
            return done
        finally:
            await joined.after_end(read)

    async def settle(self, records: Any, record: Mapping[str, Any], service: str | None) -> bool:
        """Looks for the receipt of a record that is indeterminate. Returns whether to claim it again."""
        if not may_try_again(tries := self._settle_tries):
            return False
        self._settle_tries += 1
        return await Settler(self._receipts).before_claim(records, record, service, tries)

    def _noting(self, work: Callable[[Tx], Any]) -> Callable[[Tx], Any]:
        async def handler(tx: Tx) -> Any:
            self.has_started, self._has_returned = True, False
            value = await work(tx)
            self._has_returned = True
            return value

        return handler


class TransactionStep(Transaction[Tx]):
    """It commits before it returns, even the application's session, because later steps rely on its result."""

    def __init__(self, receipts: ReceiptProtocol[Tx], session: Any) -> None:
        super().__init__(receipts, session)
        if self.joined:
            self.joined.check_step()

    async def run_step(
        self,
        downstream_key: str,
        fence: int,
        fingerprints: Sequence[Fingerprint],
        work: Callable[[Tx], Awaitable[Outcome]],
        guard: Guard,
    ) -> Ended:
        attempt = Attempt(downstream_key, fence, fingerprints)
        ended = _ending(attempt, None, None)

        async def handler(tx: Tx) -> Outcome:
            try:
                return await work(tx)
            except Declined as refusal:
                raise Rollback(outcome_of_refusal(refusal)) from None

        async def at_end(found: Ended) -> None:
            nonlocal ended
            ended = found

        if not self.joined:
            ended = await self.run(attempt, handler, guard, saves_trip=True)
        else:
            try:
                async with self.joined.committing(lambda: self.has_started):
                    await self.join(self.joined, attempt, handler, guard, at_end)
            except Exception as error:
                ended = ended._replace(error=error)
        return ended._replace(error=self.error_of(ended.outcome)) if ended.outcome and not ended.error else ended

    async def skip(self) -> None:
        """Discards the session's changes, which belong to the attempt that runs the step."""
        if self.joined:
            async with self.joined.committing(lambda: False):
                pass

    async def settle(self, records: Any, record: Mapping[str, Any], service: str | None) -> bool:
        try:
            return await super().settle(records, record, service)
        except ConfigurationError:
            raise
        except Exception:
            return False  # It is logged, and the next attempt looks again.

    @staticmethod
    def error_of(outcome: Outcome) -> Exception | None:
        """Why a transaction step fails although it has this outcome, be that new or replayed."""
        return None if is_result(outcome) else NotStored({"answer": "completed", "outcome": outcome.to_wire()})


def _ending(attempt: Attempt, receipt: Receipt | None, error: Exception | None) -> Ended:
    if receipt is None:
        return Ended(None, None, error or ConnectionError("could not read the receipt; a retry will"), "unknown")
    if (outcome := receipt.outcome_for(attempt)) is None:
        return Ended(None, None, error or rolled_back(), "fenced")
    return Ended(Done(outcome, False), receipt.fence, error, "committed")
