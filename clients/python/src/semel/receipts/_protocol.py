"""The rules for committing a receipt, which durable functions and claims share, blocking and async alike."""

from __future__ import annotations

import logging
import math
from collections.abc import Awaitable, Callable
from typing import Any, Generic

from .._attempt.runner import AsyncRunner
from .._stored.results import DECLINED, NO_RESULT_STATUS, NOT_STORED, Done
from .._transport.bridge import resolved
from ..aio import AsyncClient
from ..client import Client
from ..errors import ConfigurationError, Conflict, OwnershipLost
from ..outcome import Outcome
from ..records import Answer
from ._conflicts import is_from_hook
from ._databases import Database, Joined, Tx
from ._table import Attempt, Receipt, Table

log = logging.getLogger("semel")

#: Why a step may be held although it needs no verdict.
OFF_PATH = ("diverged", "passed", "stopped", "overdue")


class Rollback(Exception):
    """Raised by a handler to undo its changes and still record `result`, such as "insufficient funds", for replay."""

    def __init__(self, result: Any) -> None:
        super().__init__()
        self.result = result

    def __reduce__(self) -> Any:
        return type(self), (self.result,)


class ReceiptProtocol(Generic[Tx]):
    _is_async: bool

    def __init__(
        self,
        client: Client | AsyncClient | None,
        database: Database[Tx],
        *,
        table: str = "semel_receipts",
        lock_timeout_s: float = 5.0,
        idle_timeout_s: float = 30.0,
        outcome_bytes_max: int = 1 << 20,
        adopt: bool = False,
        allow_other_writes: bool = False,
    ) -> None:
        """`client` may be None behind the proxy, where only `commit` and `resolve` are needed.

        On PostgreSQL, `lock_timeout_s` bounds the wait for a lock, and `idle_timeout_s` the time for which a paused
        owner holds one. Their defaults apply only where the connection has no such limit.
        A result over `outcome_bytes_max`, which should equal the policy's, rolls back.

        `adopt` vouches that attempts which declared no `on_failure`, such as those of SDK 0.2.0, wrote their receipts
        to this table too. Without it, a missing receipt does not free their keys.

        `allow_other_writes` lets a handler write through another session or Django database. A retry repeats that.
        """
        if not isinstance(database, Database):
            raise ConfigurationError("database: expected an adapter from semel.receipts, such as Psycopg(url)")
        if database.is_async != self._is_async or (client and isinstance(client, AsyncRunner) != self._is_async):
            raise ConfigurationError(
                "use Receipts with a blocking client and driver, and AsyncReceipts with async ones"
            )
        if not isinstance(adopt, bool):
            raise ConfigurationError("adopt: expected True or False")
        self._adopt = adopt
        self._optional_client = client
        self._table = Table(database, table, (lock_timeout_s, idle_timeout_s), allow_other_writes is True)
        self._database = database
        self._outcome_bytes_max = outcome_bytes_max
        if client:  # A worker in a process of its own may never run a step.
            client._worker._host.note_receipts(self)

    @property
    def _client(self) -> Any:
        if self._optional_client is None:
            raise ConfigurationError("this call needs a Semel client; pass one as the first argument of Receipts")
        return self._optional_client

    async def _commit(
        self,
        attempt: Attempt,
        handler: Callable[[Tx], Any],
        guard: Callable[[], Awaitable[None]],
        joined: Joined[Tx] | None,
        *,
        saves_trip: bool = False,
    ) -> tuple[Done, int]:
        """Returns the result, which may be an earlier attempt's, and the fence in its receipt. See `Table.commit`.

        `guard` confirms the lease under the row lock. During a long pause another attempt may have committed, and
        `clean_up` may have deleted its receipt.
        """
        results: list[Done] = []

        async def work(tx: Tx, _: object) -> Outcome:
            await guard()
            with self._database._lending(tx):
                value = await resolved(handler(tx))
            results.append(await self._database._result_of(tx, value))
            if len(results[-1].outcome.body or b"") > self._outcome_bytes_max:
                raise ValueError(f"rolled back: the result is over outcome_bytes_max ({self._outcome_bytes_max} bytes)")
            return results[-1].outcome

        try:
            stopped = await self._table.commit([attempt], work, joined, saves_trip=saves_trip)
        except Rollback as rollback:
            # A second transaction or savepoint, so that an ORM also drops its pending objects and hooks.
            result = rollback.result
            return await self._commit(attempt, lambda _: result, guard, joined, saves_trip=saves_trip)
        if (receipt := stopped.get(attempt.id)) is None:
            return results[-1], attempt.fence
        if receipt.outcome is None:
            detail = "the key was settled while this attempt was paused; nothing was changed, so retry"
            raise OwnershipLost({"code": "stale_fence", "detail": detail, "effect": "none"})
        if receipt.outcome_for(attempt) is None:
            raise Conflict({"answer": "conflict", "state": "completed"})
        return Done(receipt.outcome, True), receipt.fence

    async def _final_receipt(self, attempt: Attempt) -> Receipt | None:
        """The attempt's row once it can commit no more, or None if the database does not say."""
        try:
            return (await self._table.fence_off([attempt]))[attempt.id]
        except Exception as failure:
            log.warning("could not read the receipt of a transaction; a retry will: %s", failure)
            return None

    async def _clean_up(self, older_than_s: float, records: Any = None) -> int:
        if not 0 <= float(older_than_s) < math.inf:
            raise ConfigurationError(
                f"older_than_s: expected a finite number from 0, not {older_than_s!r}; pass the longest evidence window"
            )
        records = records or self._client.records

        async def open_among(keys: list[str]) -> set[str]:
            answer: Answer = await resolved(records.open_keys(keys))
            return set(answer["open"])

        return await self._table.delete_older(older_than_s, open_among)


def is_result(outcome: Outcome) -> bool:
    """False for the provisional receipt, which a handler leaves that commits by itself and then fails."""
    return NOT_STORED not in outcome.headers or outcome.status == NO_RESULT_STATUS or DECLINED in outcome.headers


def stands_despite(error: Exception, outcome: Outcome) -> bool:
    """Whether a receipt makes up for an error that came after its handler had returned. If so, this logs the error."""
    if NOT_STORED in outcome.headers or is_from_hook(error):
        return False
    log.warning("a transaction committed in spite of this error", exc_info=error)
    return True
