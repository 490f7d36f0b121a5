"""Settles an indeterminate record from its receipt."""

from __future__ import annotations

import asyncio
import contextlib
import enum
import logging
import random
import uuid
from collections.abc import Callable, Mapping
from datetime import datetime, timezone
from typing import Any

from .._stored.results import UNSTORABLE, not_stored
from .._transport.bridge import resolved, sleep
from ..errors import ConfigurationError, SemelError
from ..records import Answer
from ..resolver import Question, Verdict
from ._protocol import ReceiptProtocol
from ._table import Attempt

log = logging.getLogger("semel")

#: How long a process that dies while settling a key keeps others from settling it.
INVESTIGATION_MS = 5000
#: The errors that mean that somebody else is settling the key, or has settled it.
_RACES = ("wrong_state", "version_changed", "not_found")


class Settling(enum.Enum):
    """How an attempt to settle an indeterminate record ended."""

    SETTLED = enum.auto()
    #: Another process changed the record first.
    RACED = enum.auto()
    #: The table cannot settle it.
    HELD = enum.auto()


class Settler:
    def __init__(self, receipts: ReceiptProtocol[Any]) -> None:
        self._table, self._adopt = receipts._table, receipts._adopt
        self._sleep: Callable[[float], Any] = asyncio.sleep if receipts._is_async else sleep

    async def before_claim(self, records: Any, record: Mapping[str, Any], service: str | None, tries: int) -> bool:
        """Whether to claim again. After a race it waits first, and longer with each of the earlier `tries`."""
        try:
            settling = await self.settle(records, record, service)
        except ConfigurationError:
            raise
        except Exception as error:
            log.warning("could not settle a key of %r from its receipt: %s", record["operation"], explain(error))
            raise
        if settling is Settling.RACED:
            await resolved(self._sleep(random.uniform(0.02, 0.06) * 2**tries))
        return settling is not Settling.HELD

    async def verdict(self, question: Question) -> Verdict:
        attempt, table = _last_attempt(question), self._table
        basis = "receipt" if question.on_failure == "receipt" else "adopted_receipt" if self._adopts(question) else None
        receipt = await table.read(attempt) if basis is None else (await table.fence_off([attempt]))[attempt.id]
        if (outcome := receipt.outcome_for(attempt)) is not None:
            fence = str(receipt.fence) if question.wants_receipt_fence else None
            return Verdict("completed", f"{table.name} has a receipt for this request", outcome, receipt_fence=fence)
        if basis is None:
            return Verdict("unknown", f"{table.name} has no receipt, but the attempt did not promise one; see `adopt`")
        evidence = f"{table.name} has no receipt for this request, and its owner is fenced off"
        return Verdict("no_effect", evidence, basis=basis)

    async def settle(self, records: Any, record: Mapping[str, Any], service: str | None) -> Settling:
        """For a record that the store holds: completes it if it has a receipt, or frees it under `adopt`."""
        by = {"actor": f"receipts-{uuid.uuid4().hex[:12]}", "services": ["", service] if service else [""]}

        async def resolve(verdict: Verdict, **changes: Any) -> None:
            fields = {**vars(verdict), **changes}
            await resolved(records.resolve(record, version=found["version"], **by, **fields))

        try:
            # Read first, so that retries of a held key do not get in its resolver's way.
            held = Question.of_wire(await resolved(records.get(record)))
            last = _last_attempt(held)
            if not self._adopts(held) and (await self._table.read(last)).outcome_for(last) is None:
                return Settling.HELD
            found: Answer = await resolved(records.investigate(record, lease_ms=INVESTIGATION_MS, **by))
            try:
                verdict = await self.verdict(Question.of_wire(found))
                try:
                    await resolve(verdict)
                except SemelError as error:
                    if verdict.outcome is None or error.code not in UNSTORABLE:
                        raise
                    await resolve(verdict, outcome=not_stored(headers=verdict.outcome.headers))
            except Exception as error:
                with contextlib.suppress(SemelError):  # Ends the investigation, so that the next retry need not wait.
                    now = datetime.now(timezone.utc).isoformat(timespec="milliseconds")
                    await resolve(Verdict.unknown(), evidence=type(error).__name__, check_again_at=now)
                raise
        except SemelError as error:
            if error.code in _RACES:
                return Settling.RACED
            raise
        return Settling.SETTLED

    def _adopts(self, question: Question) -> bool:
        return self._adopt and question.on_failure is None


def _last_attempt(question: Question) -> Attempt:
    # The fence row gets the record's version, which is above every earlier grant even after a restore.
    return Attempt(question.downstream_key, max(question.fence, question.version - 1), question.fingerprints)


def explain(error: Exception) -> str:
    advice = {
        "owner_may_act": "; an adopted record waits for the policy's effect_ms_max",
        "forbidden": "; the token needs the `reconcile` permission",
    }
    return f"{error}{advice.get(error.code, '') if isinstance(error, SemelError) else ''}"
