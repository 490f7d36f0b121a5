"""The SQL of the receipts table. An owner and whoever settles its key lock the same row, which orders them."""

from __future__ import annotations

import itertools
import json
import re
import sqlite3
import sys
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import suppress
from typing import Any, Generic, NamedTuple, TypeVar

from .._attempt import orm_writes as writes
from .._attempt.protocol import may_try_again
from .._stored.results import not_stored
from ..errors import ConfigurationError, OwnershipLost
from ..fingerprint import Fingerprint
from ..outcome import Outcome
from ..records import given
from ._conflicts import is_conflict
from ._databases import Database, Joined, Tx, only_writer
from ._dialects import DIALECTS
from ._forks import note_sockets

T = TypeVar("T")

CLEAN_UP_ROWS_MAX = 500

#: A time-out of the application's stays, unless `Receipts` was given another than its default.
_SETTINGS = """SELECT count(set_config(name, value, true)) FROM (VALUES ('lock_timeout', CAST(? AS text), '5000'),
    ('idle_in_transaction_session_timeout', CAST(? AS text), '30000'), ('synchronous_commit', 'on', 'on')
) AS settings (name, value, usual) WHERE current_setting(name) IN ('0', 'off') OR value <> usual"""
_encode = json.JSONEncoder(separators=(",", ":")).encode


class Attempt(NamedTuple):
    """An owner of a key. `id` is the downstream key."""

    id: str
    fence: int
    fingerprints: Sequence[Fingerprint]

    def with_record(self, record: Mapping[str, Any]) -> Attempt:
        """Adds the first attempt's fingerprints, which the record keeps. One of them comes first, to be written."""
        if int(record["fence"]) != self.fence:  # It may be another request's by now.
            detail = "the key was taken over while this attempt was paused; nothing was changed, so retry"
            raise OwnershipLost({"code": "stale_fence", "detail": detail, "effect": "none"})
        recorded = [Fingerprint(one["scheme"], bytes.fromhex(one["digest"])) for one in record["fingerprints"]]
        shared = [own for own in self.fingerprints if any(own.digest == one.digest for one in recorded)]
        return self._replace(fingerprints=[*shared, *recorded, *self.fingerprints])


class Receipt(NamedTuple):
    """A row of the table. One without an outcome is a tombstone: owners with a smaller fence may not commit."""

    fence: int
    fingerprint: bytes
    outcome: Outcome | None

    def outcome_for(self, attempt: Attempt) -> Outcome | None:
        """The outcome, if it belongs to the same request."""
        return self.outcome if any(one.digest == self.fingerprint for one in attempt.fingerprints) else None


def _serialize(outcome: Outcome) -> bytes:
    return _encode(given(**outcome.to_wire())).encode()


#: Written before the handler runs, so that even a handler that commits by itself commits a receipt.
_PROVISIONAL = _serialize(not_stored())


def _provisional(attempt: Attempt) -> list[Any]:
    return [attempt.id, attempt.fence, attempt.fingerprints[0].digest, _PROVISIONAL]


def _repeat(sql: str, items: Sequence[object]) -> str:
    return ", ".join([sql] * len(items))


class Table(Generic[Tx]):
    def __init__(
        self, database: Database[Tx], name: str, timeouts_s: tuple[float, float], allow_other_writes: bool
    ) -> None:
        if not re.fullmatch(r"([A-Za-z_]\w*\.)?[A-Za-z_]\w*", name, re.ASCII):
            raise ConfigurationError(f"table: {name!r} is not a plain SQL name such as billing.semel_receipts")
        if not min(timeouts_s) >= 0.001:
            raise ConfigurationError("lock_timeout_s and idle_timeout_s must be at least 0.001")
        if database.dialect not in DIALECTS:
            raise ConfigurationError(f"receipts support PostgreSQL, MySQL and SQLite, not {database.dialect}")
        self.name = name
        self._insert = f"INSERT INTO {name} (id, fence, fingerprint, outcome, touched_at)"
        self._database = database
        self._execute = database.execute
        self._postgres = database.dialect == "postgresql"
        self._mysql = self._must_check_engine = database.dialect == "mysql"
        self._sql = DIALECTS[database.dialect]
        self._allow_other_writes = allow_other_writes
        self._timeouts_ms = [str(int(seconds * 1000)) for seconds in timeouts_s]
        writes.hook()
        if "uwsgi" in sys.modules and not getattr(sys.modules["uwsgi"], "worker_id", int)():
            note_sockets()

    async def create(self) -> None:
        async def create(tx: Tx) -> None:
            if self._postgres:  # IF NOT EXISTS alone fails when two processes start at once.
                await self._execute(tx, "SELECT pg_advisory_xact_lock(hashtext(?))", [self.name])
            await self._execute(tx, f"CREATE TABLE IF NOT EXISTS {self.name} {self._sql.definition}")
            await self._check_engine(tx)

        await self._transact(create)
        note_sockets()

    async def commit(
        self,
        attempts: Sequence[Attempt],
        work: Callable[[Tx, list[Attempt]], Awaitable[Outcome]],
        joined: Joined[Tx] | None = None,
        *,
        saves_trip: bool = False,
    ) -> dict[str, Receipt]:
        """Calls `work` with the attempts that have no receipt and are not fenced off, and commits their receipts.

        Returns the rows that stopped the other attempts. With `joined`, the commit is left to the application.
        `saves_trip` sets the time-outs in the first insert, so they don't bound PostgreSQL's wait for the table's lock.
        """
        is_single = len(attempts) == 1
        insert_has_settings = saves_trip and is_single and joined is None

        async def commit(tx: Tx) -> dict[str, Receipt]:
            is_new = is_single and await self._insert_new(tx, attempts[0], with_settings=insert_has_settings)
            stopped = {} if is_new else await self._take_over(tx, attempts)
            if not (allowed := [one for one in attempts if one.id not in stopped]):
                return stopped
            writes.hook()
            connection, is_guarded = await self._database._connection_of(tx), not self._allow_other_writes
            may_have_committed = not self._database._watches_commits or (self._postgres and joined is None)

            def note_commit() -> None:
                nonlocal may_have_committed
                may_have_committed = True

            try:
                with only_writer(tx, connection, is_guarded=is_guarded, on_commit=note_commit):
                    outcome = await work(tx, allowed)
                # The provisional receipt is gone after a rollback, such as MySQL's for a deadlock that was caught.
                if await self._replace_provisional(tx, [one.id for one in allowed], _serialize(outcome)) != len(
                    allowed
                ):
                    raise rolled_back()
            except BaseException as error:
                # In PostgreSQL no error ends a transaction. Elsewhere, one that propagates has had no later writes.
                is_from_database = not self._postgres and (is_conflict(error) or isinstance(error, sqlite3.Error))
                if may_have_committed and not is_from_database and await self._has_left(tx, allowed[0]):
                    await self._hold(tx, allowed)
                raise
            return stopped

        if joined is None:
            return await self._transact(commit, with_settings=not insert_has_settings)
        async with joined.savepoint() as tx:
            return await commit(tx)

    async def fence_off(self, attempts: Sequence[Attempt]) -> dict[str, Receipt]:
        """Returns each attempt's row, after committing a tombstone above its fence where there is no outcome."""
        return await self._transact(lambda tx: self._lock(tx, [one._replace(fence=one.fence + 1) for one in attempts]))

    async def read(self, attempt: Attempt) -> Receipt:
        """The attempt's row. Unlike `fence_off`, it does not stop an owner."""
        rows = await self._transact(lambda tx: self._lock(tx, [attempt._replace(fence=0)]))
        return rows[attempt.id]

    async def has_outcome(self, attempt: Attempt) -> bool:
        """For an owner whose transaction has ended, so it needs no lock."""
        sql = f"SELECT 1 FROM {self.name} WHERE id = ? AND fingerprint = ? AND outcome IS NOT NULL"
        parameters = [attempt.id, attempt.fingerprints[0].digest]
        return bool(await self._transact(lambda tx: self._execute(tx, sql, parameters)))

    async def delete_older(self, age_s: float, open_among: Callable[[list[str]], Awaitable[set[str]]]) -> int:
        old, age = f"touched_at < {self._sql.ago}", str(int(age_s))
        deleted, after = 0, ""

        async def next_page(tx: Tx) -> list[str]:
            sql = f"SELECT id FROM {self.name} WHERE {old} AND id > ? ORDER BY id LIMIT {CLEAN_UP_ROWS_MAX}"
            return [row[0] for row in await self._execute(tx, sql, [age, after])]

        async def delete(tx: Tx) -> int:
            # The age is checked again: an owner that has come since then has touched its row.
            condition = (f"{old} AND id IN ({_repeat('?', closed)})", age, *closed)
            return await self._change(tx, (f"DELETE FROM {self.name}",), condition)

        while page := await self._transact(next_page):
            if closed := sorted(set(page) - await open_among(page)):
                deleted += await self._transact(delete)
            after = page[-1]
        return deleted

    async def _has_left(self, tx: Tx, attempt: Attempt) -> bool:
        """A connection that works but lacks its provisional receipt has had a rollback inside the handler."""
        sql = f"SELECT 1 FROM {self.name} WHERE id = ? AND outcome IS NOT NULL"
        with suppress(Exception):
            return not await self._execute(tx, sql, [attempt.id])
        return False

    async def _hold(self, tx: Tx, attempts: Sequence[Attempt]) -> None:
        """Commits only the provisional receipts, because writes after a rollback may have committed."""
        if self._database.dialect == "sqlite":  # It refuses a ROLLBACK outside a transaction, and this begins one.
            await self._execute(tx, "SAVEPOINT semel_hold")
        await self._execute(tx, "ROLLBACK")
        await self._execute(tx, "BEGIN")
        await self._take_over(tx, attempts)
        await self._execute(tx, "COMMIT")

    async def _insert_new(self, tx: Tx, attempt: Attempt, *, with_settings: bool) -> bool:
        """Writes the provisional receipt in one statement, unless the key has a row. Returns whether it did."""
        row, values = f"?, ?, ?, ?, {self._sql.now}", _provisional(attempt)
        if self._mysql:
            await self._check_engine(tx)
            # With CLIENT_FOUND_ROWS, a row that stays as it is would count as 1, like a new one. A changed one is 2.
            sql = f"{self._insert} VALUES ({row}) {self._sql.upsert} touched_at = touched_at + INTERVAL 1 SECOND"
            return await self._database._affected_rows(tx, sql, values) == 1
        source = f"VALUES ({row})"
        if self._postgres and with_settings:  # The aggregate sets the time-outs before the insert waits for the row.
            source, values = f"SELECT {row} FROM ({_SETTINGS}) AS applied", [*values, *self._timeouts_ms]
        sql = f"{self._insert} {source} ON CONFLICT (id) DO NOTHING RETURNING id"
        return bool(await self._execute(tx, sql, values))

    async def _take_over(self, tx: Tx, attempts: Sequence[Attempt]) -> dict[str, Receipt]:
        """Writes provisional receipts, except over an outcome or a higher fence. Returns the rows that have one."""
        rows = await self._lock(tx, [attempt._replace(fence=0) for attempt in attempts])
        if allowed := [one for one in attempts if rows[one.id].outcome is None and rows[one.id].fence <= one.fence]:
            columns = (f"{name} = {self._sql.inserted.format(name)}" for name in ("fence", "fingerprint", "outcome"))
            values = _repeat(f"(?, ?, ?, ?, {self._sql.now})", allowed)
            sql = f"{self._insert} VALUES {values} {self._sql.upsert} {', '.join(columns)}"
            await self._execute(tx, sql, [value for one in allowed for value in _provisional(one)])
        for one in allowed:
            del rows[one.id]
        return rows

    async def _replace_provisional(self, tx: Tx, ids: list[str], outcome: bytes) -> int:
        if not self._postgres:
            condition = (f"outcome = ? AND id IN ({_repeat('?', ids)})", _PROVISIONAL, *ids)
            # Without CLIENT_FOUND_ROWS only a changed row counts, and the outcome may equal the provisional one.
            touch = ", touched_at = touched_at + INTERVAL 1 MICROSECOND" if self._mysql else ""
            return await self._change(tx, (f"UPDATE {self.name} SET outcome = ?{touch}", outcome), condition)
        # Under SERIALIZABLE, an UPDATE takes a predicate lock, so unrelated requests would fail each other.
        sql = (
            f"INSERT INTO {self.name} AS r (id, fence, touched_at) VALUES {_repeat('(?, 0, now())', ids)} "
            "ON CONFLICT (id) DO UPDATE SET outcome = ? WHERE r.outcome = ? RETURNING outcome IS NOT NULL"
        )
        return sum(row[0] for row in await self._execute(tx, sql, [*ids, outcome, _PROVISIONAL]))

    async def _change(self, tx: Tx, statement: tuple[Any, ...], condition: tuple[Any, ...]) -> int:
        """Updates or deletes, and counts the rows that matched. Each tuple is SQL followed by its parameters."""
        sql, parameters = f"{statement[0]} WHERE {condition[0]}", [*statement[1:], *condition[1:]]
        if not self._mysql:
            return len(await self._execute(tx, f"{sql} RETURNING id", parameters))
        if (count := await self._database._affected_rows(tx, sql, parameters)) is not None:
            return count
        rows = await self._execute(tx, f"SELECT id FROM {self.name} WHERE {condition[0]} FOR UPDATE", condition[1:])
        await self._execute(tx, sql, parameters)
        return len(rows)

    async def _check_engine(self, tx: Tx) -> None:
        if not self._must_check_engine:
            return
        schema, _, name = self.name.rpartition(".")
        where = "table_schema = COALESCE(?, DATABASE()) AND table_name = ?"
        rows = await self._execute(
            tx, f"SELECT engine FROM information_schema.tables WHERE {where}", [schema or None, name]
        )
        if any(row[0] != "InnoDB" for row in rows):
            raise ConfigurationError(f"receipts need transactions; run ALTER TABLE {self.name} ENGINE=InnoDB")
        self._must_check_engine = not rows

    async def _lock(self, tx: Tx, attempts: Sequence[Attempt]) -> dict[str, Receipt]:
        """Creates, locks and reads the rows, in id order to avoid deadlocks. Raises each tombstone to its fence."""
        values: list[Any] = [value for pair in sorted((one.id, one.fence) for one in attempts) for value in pair]
        alias, old = ("", "") if self._mysql else (" AS r", "r.")
        now, new, columns = self._sql.now, self._sql.inserted.format("fence"), "id, fence, fingerprint, outcome"
        upsert = (
            f"INSERT INTO {self.name}{alias} (id, fence, touched_at) VALUES {_repeat(f'(?, ?, {now})', attempts)} "
            f"{self._sql.upsert} touched_at = {now}, "
            f"fence = CASE WHEN {old}outcome IS NULL AND {old}fence < {new} THEN {new} ELSE {old}fence END"
        )
        if self._mysql:
            await self._check_engine(tx)
            await self._execute(tx, upsert, values)
            # Under REPEATABLE READ, only a locking read is sure to see what committed after the snapshot.
            read = f"SELECT {columns} FROM {self.name} WHERE id IN ({_repeat('?', attempts)}) FOR UPDATE"
            rows = await self._execute(tx, read, values[::2])
        else:
            rows = await self._execute(tx, f"{upsert} RETURNING {columns}", values)
        return {
            key: Receipt(
                fence, bytes(digest or b""), None if text is None else Outcome.of_wire(json.loads(bytes(text)))
            )
            for key, fence, digest, text in rows
        }

    async def _transact(self, body: Callable[[Tx], Awaitable[T]], *, with_settings: bool = True) -> T:
        tries = itertools.count(1)
        while True:
            try:
                async with self._database.transaction() as tx:
                    if self._postgres and with_settings:
                        await self._execute(tx, _SETTINGS, self._timeouts_ms)
                    with only_writer(None, None, is_guarded=False):  # Within another handler, this has its own receipt.
                        return await body(tx)
                raise rolled_back()  # psycopg's transaction block swallows psycopg.Rollback.
            except Exception as error:
                if not (is_conflict(error) and may_try_again(next(tries))):
                    raise


def rolled_back() -> ConfigurationError:
    return ConfigurationError(
        "the handler rolled back the transaction, or caught an error that did; let such an error propagate, "
        "and raise semel.receipts.Rollback(result) to undo changes"
    )
