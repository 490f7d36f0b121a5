"""The SQL of the receipts table. An owner and whoever settles its key lock the same row, which orders them."""

from __future__ import annotations

import itertools
import json
import re
from collections.abc import Awaitable, Callable, Sequence
from typing import Any, Generic, NamedTuple, TypeVar

from .._results import not_stored
from ..errors import ConfigurationError
from ..fingerprint import Fingerprint
from ..outcome import Outcome
from ..records import given
from ._databases import Database, Tx

T = TypeVar("T")

TRANSACTION_ATTEMPTS_MAX = 5
CLEAN_UP_ROWS_MAX = 500
#: Serialization failure and deadlock: PostgreSQL has rolled back and asks for a retry.
_RETRY_SQLSTATES = ("40001", "40P01")

_SETTINGS = """SELECT set_config('lock_timeout', ?, true), set_config('idle_in_transaction_session_timeout', ?, true),
    CASE current_setting('synchronous_commit') WHEN 'off' THEN set_config('synchronous_commit', 'on', true) END"""


class Attempt(NamedTuple):
    """An owner of a key. `id` is the downstream key."""

    id: str
    fence: int
    fingerprints: Sequence[Fingerprint]


class Receipt(NamedTuple):
    """A row of the table. One without an outcome is a tombstone: owners with a smaller fence may not commit."""

    fence: int
    fingerprint: bytes
    outcome: Outcome | None

    def outcome_for(self, attempt: Attempt) -> Outcome | None:
        """The outcome, if it belongs to the same request."""
        return self.outcome if any(one.digest == self.fingerprint for one in attempt.fingerprints) else None


def _serialize(outcome: Outcome) -> bytes:
    return json.dumps(given(**outcome.to_wire()), separators=(",", ":")).encode()


#: Written before the handler runs, so that even a handler that commits by itself commits a receipt.
_PROVISIONAL = _serialize(not_stored())


def _repeat(sql: str, items: Sequence[object]) -> str:
    return ", ".join([sql] * len(items))


def _should_retry(error: BaseException) -> bool:
    # SQLAlchemy and Django wrap the driver's error.
    codes = (getattr(one, name, None) for one in (error, error.__cause__) for name in ("sqlstate", "pgcode"))
    return any(code in _RETRY_SQLSTATES for code in codes)


class Table(Generic[Tx]):
    def __init__(self, database: Database[Tx], name: str, lock_timeout_s: float, idle_timeout_s: float) -> None:
        if not re.fullmatch(r"([A-Za-z_]\w*\.)?[A-Za-z_]\w*", name, re.ASCII):
            raise ConfigurationError(f"table: {name!r} is not a plain SQL name such as billing.semel_receipts")
        if not min(lock_timeout_s, idle_timeout_s) >= 0.001:
            raise ConfigurationError("lock_timeout_s and idle_timeout_s must be at least 0.001")
        if database.dialect not in ("postgresql", "sqlite"):
            raise ConfigurationError(f"receipts support PostgreSQL and SQLite, not {database.dialect}")
        self.name = name
        self._database = database
        self._execute = database.execute
        self._postgres = database.dialect == "postgresql"
        self._timeouts_ms = [str(int(seconds * 1000)) for seconds in (lock_timeout_s, idle_timeout_s)]

    async def create(self) -> None:
        async def create(tx: Tx) -> None:
            if self._postgres:  # IF NOT EXISTS alone fails when two processes start at once.
                await self._execute(tx, "SELECT pg_advisory_xact_lock(hashtext(?))", [self.name])
            blob, time = ("bytea", "timestamptz") if self._postgres else ("blob", "text")
            await self._execute(
                tx,
                f"CREATE TABLE IF NOT EXISTS {self.name} (id varchar(64) PRIMARY KEY, fence bigint NOT NULL, "
                f"fingerprint {blob}, outcome {blob}, touched_at {time} NOT NULL)",
            )

        await self._transact(create)

    async def commit(
        self, attempts: Sequence[Attempt], work: Callable[[Tx, list[Attempt]], Awaitable[Outcome]]
    ) -> dict[str, Receipt]:
        """Calls `work` with the attempts that have no receipt and are not fenced off, and commits their receipts.

        Returns the rows that stopped the other attempts.
        """

        async def commit(tx: Tx) -> dict[str, Receipt]:
            rows = await self._lock(tx, [attempt._replace(fence=0) for attempt in attempts])
            allowed = [one for one in attempts if rows[one.id].outcome is None and rows[one.id].fence <= one.fence]
            if not allowed:
                return rows
            await self._execute(
                tx,
                f"INSERT INTO {self.name} (id, fence, fingerprint, outcome, touched_at) "
                f"VALUES {_repeat('(?, ?, ?, ?, CURRENT_TIMESTAMP)', allowed)} ON CONFLICT (id) DO UPDATE "
                "SET fence = excluded.fence, fingerprint = excluded.fingerprint, outcome = excluded.outcome",
                [value for one in allowed for value in (one.id, one.fence, one.fingerprints[0].digest, _PROVISIONAL)],
            )
            outcome = await work(tx, allowed)
            written = await self._execute(
                tx,
                f"UPDATE {self.name} SET outcome = ? "
                f"WHERE outcome = ? AND id IN ({_repeat('?', allowed)}) RETURNING id",
                [_serialize(outcome), _PROVISIONAL, *(one.id for one in allowed)],
            )
            if len(written) != len(allowed):
                raise _rolled_back()
            for one in allowed:
                del rows[one.id]
            return rows

        return await self._transact(commit)

    async def fence_off(self, attempts: Sequence[Attempt]) -> dict[str, Receipt]:
        """Returns each attempt's row, after committing a tombstone above its fence where there is no outcome."""
        return await self._transact(lambda tx: self._lock(tx, [one._replace(fence=one.fence + 1) for one in attempts]))

    async def committed(self, attempt: Attempt) -> Outcome | None:
        """The outcome in the request's receipt. Unlike `fence_off`, it does not stop an owner."""
        rows = await self._transact(lambda tx: self._lock(tx, [attempt._replace(fence=0)]))
        return rows[attempt.id].outcome_for(attempt)

    async def delete_older(self, age_s: float, open_among: Callable[[list[str]], Awaitable[set[str]]]) -> int:
        cutoff = "now() - CAST(CAST(? AS text) AS interval)" if self._postgres else "datetime('now', '-' || ?)"
        old, age = f"{self.name} WHERE touched_at < {cutoff}", f"{int(age_s)} seconds"
        deleted, after = 0, ""

        async def ids(sql: str, *parameters: str) -> list[str]:
            return [row[0] for row in await self._transact(lambda tx: self._execute(tx, sql, [age, *parameters]))]

        while page := await ids(f"SELECT id FROM {old} AND id > ? ORDER BY id LIMIT {CLEAN_UP_ROWS_MAX}", after):
            if closed := sorted(set(page) - await open_among(page)):
                # The age is checked again: an owner that has come since then has touched its row.
                deleted += len(await ids(f"DELETE FROM {old} AND id IN ({_repeat('?', closed)}) RETURNING id", *closed))
            after = page[-1]
        return deleted

    async def _lock(self, tx: Tx, attempts: Sequence[Attempt]) -> dict[str, Receipt]:
        """Creates, locks and reads the rows, in id order to avoid deadlocks. Raises each tombstone to its fence."""
        values: list[Any] = [value for pair in sorted((one.id, one.fence) for one in attempts) for value in pair]
        rows = await self._execute(
            tx,
            f"INSERT INTO {self.name} AS r (id, fence, touched_at) "
            f"VALUES {_repeat('(?, ?, CURRENT_TIMESTAMP)', attempts)} "
            "ON CONFLICT (id) DO UPDATE SET touched_at = CURRENT_TIMESTAMP, "
            "fence = CASE WHEN r.outcome IS NULL AND r.fence < excluded.fence THEN excluded.fence ELSE r.fence END "
            "RETURNING id, fence, fingerprint, outcome",
            values,
        )
        return {
            key: Receipt(
                fence, bytes(digest or b""), None if text is None else Outcome.of_wire(json.loads(bytes(text)))
            )
            for key, fence, digest, text in rows
        }

    async def _transact(self, body: Callable[[Tx], Awaitable[T]]) -> T:
        attempts = itertools.count(1)
        while True:
            try:
                async with self._database.transaction() as tx:
                    if self._postgres:
                        await self._execute(tx, _SETTINGS, self._timeouts_ms)
                    return await body(tx)
                raise _rolled_back()  # psycopg's transaction block swallows psycopg.Rollback.
            except Exception as error:
                if next(attempts) == TRANSACTION_ATTEMPTS_MAX or not _should_retry(error):
                    raise


def _rolled_back() -> ConfigurationError:
    return ConfigurationError("the handler rolled back the transaction; raise semel.receipts.Rollback(result) instead")
