"""Database adapters. Each opens a top-level transaction and runs SQL in it. Drivers are imported on first use."""

from __future__ import annotations

import abc
import functools
import itertools
import os
import re
import sqlite3
from collections.abc import AsyncIterator, Callable, Coroutine, Iterator, Sequence
from contextlib import (
    AbstractAsyncContextManager,
    AbstractContextManager,
    asynccontextmanager,
    closing,
    contextmanager,
    nullcontext,
    suppress,
)
from contextvars import ContextVar
from typing import TYPE_CHECKING, Any, Generic, TypeVar

from .._attempt import orm_writes as writes
from .._stored.results import Done, result_of
from ..errors import ConfigurationError
from ._forks import refuse_inherited

if TYPE_CHECKING:
    import psycopg

#: What a handler is given: a connection or a session.
Tx = TypeVar("Tx")
T = TypeVar("T")
Rows = Sequence[Sequence[Any]]
#: Reports a key after the application's transaction. Its argument says whether the committed row can be read now.
Settle = Callable[[bool], Coroutine[Any, Any, None]]

#: How many statements on receipt tables stay parsed.
OWN_STATEMENTS_MAX = 64
_CANNOT_COMMIT = (
    "a transaction step must commit by itself; call it outside the open transaction (in Django, outside "
    "atomic(), and mark the view non_atomic_requests)"
)
_writer: ContextVar[Sequence[object]] = ContextVar("semel.writer", default=())


class Joined(abc.ABC, Generic[Tx]):
    """A transaction that the application has opened and will end."""

    @abc.abstractmethod
    def savepoint(self) -> AbstractAsyncContextManager[Tx]:
        """Rolls back to the start of the block if it raises."""

    @abc.abstractmethod
    async def after_end(self, settle: Settle) -> None:
        """Arranges for `settle` to run once the outermost transaction has ended, in whatever way."""

    def committing(self, has_run: Callable[[], bool]) -> AbstractAsyncContextManager[None]:
        """Ends the application's transaction with a step."""
        raise ConfigurationError(_CANNOT_COMMIT)

    def check_step(self) -> None:
        """Raises what `committing` would."""
        raise ConfigurationError(_CANNOT_COMMIT)

    async def outside(self, work: Coroutine[Any, Any, T]) -> T:
        """Runs work that needs transactions of its own."""
        return await work

    def replay(self, done: Done) -> Done:
        """Prepares a stored result for use in this transaction."""
        return done


class Database(abc.ABC, Generic[Tx]):
    """What receipts need from a database library. For another library, implement `transaction` and `execute`.

    Both are written with `async def`. For a blocking library they await nothing, and run without an event loop.
    For an asyncio library, set `is_async`.
    """

    is_async = False
    #: Whether a handler's `COMMIT` is seen or ignored.
    _watches_commits = False

    @property
    def dialect(self) -> str:
        """`postgresql`, `mysql` or `sqlite`."""
        return "postgresql"

    @abc.abstractmethod
    def transaction(self) -> AbstractAsyncContextManager[Tx]:
        """Opens a top-level transaction, never a savepoint. Commits when the block ends, or rolls back if it raises."""

    @abc.abstractmethod
    async def execute(self, tx: Tx, sql: str, parameters: Sequence[Any] = ()) -> Rows:
        """Runs SQL whose placeholders are `?`, and returns its rows, if any, as sequences."""

    async def _affected_rows(self, tx: Tx, sql: str, parameters: Sequence[Any]) -> int | None:
        """Runs SQL on MySQL, which has no RETURNING. An adapter that cannot count runs nothing, and returns None."""
        return None

    def _join(self, session: Any) -> Joined[Tx] | None:
        if session is not None:
            raise ConfigurationError("session: only the SQLAlchemy adapters take one")
        return None

    @property
    def _source(self) -> object:
        """What the connections come from."""
        return self

    async def _connection_of(self, tx: Tx) -> object:
        """As `writes` reports it."""
        return tx

    def _lending(self, tx: Tx) -> AbstractContextManager[None]:
        """Surrounds a handler, which must not commit by itself."""
        return nullcontext()

    async def _result_of(self, tx: Tx, value: Any) -> Done:
        """Encodes what the handler returned, while its transaction is open."""
        return result_of(value)


@contextmanager
def only_writer(
    tx: object, connection: Any, *, is_guarded: bool, on_commit: Callable[[], None] = lambda: None
) -> Iterator[None]:
    """If the block `is_guarded`, a write of an ORM on another connection raises. Its `ROLLBACK` always does.

    `on_commit` is called before a statement of the ORM that may commit this connection's transaction.
    """

    def check_own(other: Any, sql: str) -> None:
        if not current or _writer.get() is not current or other is not connection:
            return
        if writes.is_rollback(sql):
            raise ConfigurationError(
                "the handler must not send ROLLBACK; raise an error to roll back, or use a savepoint"
            )
        if writes.may_commit(sql):
            on_commit()

    def check(other: Any) -> None:
        if not current or _writer.get() is not current:
            return
        if other is connection:
            # Some errors end SQLite's transaction. If the handler catches one, this write must not commit by itself.
            driver = getattr(other.connection, "dbapi_connection", other.connection)
            if getattr(driver, "in_transaction", None) is False and hasattr(driver, "executescript"):
                driver.execute("BEGIN IMMEDIATE")
        elif is_guarded:
            raise other_write()

    previous, current = _writer.get(), [tx, connection, is_guarded]
    _writer.set(current)
    try:
        with writes.observing(check, check_own):
            yield
    finally:
        current.clear()  # Tasks that the handler started have a copy of the context.
        _writer.set(previous)


def guarded_writer() -> Sequence[object]:
    """The transaction and connection of the handler that is running, if it is guarded."""
    allowed = tuple(_writer.get())
    return allowed[:2] if allowed and allowed[2] else ()


def other_write() -> ConfigurationError:
    return ConfigurationError(
        "the handler writes outside the receipt's transaction, so a retry would repeat that write; "
        "use the session or database that it was given, or pass allow_other_writes=True to Receipts"
    )


def refuse_nested(in_transaction: object) -> None:
    if in_transaction:
        raise ConfigurationError(
            "this call needs a separate transaction, but the connection is already in one; commit it first, "
            "or in a Django migration set atomic = False "
            "(`run` and `commit` can join Django's atomic() or a SQLAlchemy session)"
        )


def unsynced_file(driver: Any) -> str:
    """The file of a SQLite connection whose commits need `sync_journal`, or else nothing."""
    if not isinstance(driver, sqlite3.Connection):
        return ""
    sql = """SELECT file FROM pragma_database_list, pragma_synchronous, pragma_journal_mode
        WHERE name = 'main' AND synchronous < CASE journal_mode WHEN 'wal' THEN 2 ELSE 3 END"""
    with closing(driver.cursor()) as cursor:
        cursor.row_factory = None
        return "".join(os.fsdecode(row[0]) for row in cursor.execute(sql))


def sync_journal(path: str) -> None:
    """Makes the last commit durable. SQLite's own setting belongs to the application, and is fixed in a transaction.

    It never opens the database itself, because closing that would drop this process's locks.
    """
    for name in (f"{path}-wal", f"{path}-journal", os.path.dirname(path)):
        # Some systems cannot sync a directory, which SQLite ignores too.
        is_directory = not name.startswith(path)
        with suppress(OSError if is_directory else FileNotFoundError):
            descriptor = os.open(name, os.O_RDONLY if is_directory else os.O_RDWR)
            try:
                os.fsync(descriptor)
            finally:
                os.close(descriptor)


@functools.lru_cache(OWN_STATEMENTS_MAX)
def numbered(sql: str, prefix: str) -> str:
    numbers = itertools.count(1)
    return re.sub(r"\?", lambda _: f"{prefix}{next(numbers)}", sql)


class Psycopg(Database["psycopg.Connection[Any]"]):
    """PostgreSQL through psycopg 3. `connect` is `pool.connection`, or a URL to connect to for each transaction."""

    def __init__(self, connect: str | Callable[[], AbstractContextManager[psycopg.Connection[Any]]]) -> None:
        if not isinstance(connect, str) and not callable(connect):
            raise ConfigurationError("Psycopg takes a URL, or a function such as pool.connection")
        self._connect = connect

    @asynccontextmanager
    async def transaction(self) -> AsyncIterator[psycopg.Connection[Any]]:
        import psycopg

        with psycopg.connect(self._connect) if isinstance(self._connect, str) else self._connect() as connection:
            refuse_inherited(connection)
            refuse_nested(connection.info.transaction_status.name in ("INTRANS", "INERROR"))
            with connection.transaction():
                yield connection

    async def execute(self, tx: psycopg.Connection[Any], sql: str, parameters: Sequence[Any] = ()) -> Rows:
        from psycopg.rows import tuple_row

        with tx.cursor(row_factory=tuple_row) as cursor:
            cursor.execute(sql.replace("?", "%s"), parameters)
            return cursor.fetchall() if cursor.pgresult and cursor.pgresult.nfields else []


class AsyncPsycopg(Database["psycopg.AsyncConnection[Any]"]):
    """PostgreSQL through psycopg 3 with asyncio. `connect` is an async pool's `connection`, or a URL."""

    is_async = True

    def __init__(self, connect: str | Callable[[], AbstractAsyncContextManager[psycopg.AsyncConnection[Any]]]) -> None:
        self._connect = connect

    @asynccontextmanager
    async def transaction(self) -> AsyncIterator[psycopg.AsyncConnection[Any]]:
        from psycopg import AsyncConnection

        opened = await AsyncConnection.connect(self._connect) if isinstance(self._connect, str) else self._connect()
        async with opened as connection:
            refuse_inherited(connection)
            refuse_nested(connection.info.transaction_status.name in ("INTRANS", "INERROR"))
            async with connection.transaction():
                yield connection

    async def execute(self, tx: psycopg.AsyncConnection[Any], sql: str, parameters: Sequence[Any] = ()) -> Rows:
        from psycopg.rows import tuple_row

        async with tx.cursor(row_factory=tuple_row) as cursor:
            await cursor.execute(sql.replace("?", "%s"), parameters)
            return await cursor.fetchall() if cursor.pgresult and cursor.pgresult.nfields else []


class Asyncpg(Database[Any]):
    """PostgreSQL through an asyncpg pool."""

    is_async = True

    def __init__(self, pool: Any) -> None:
        self._pool = pool

    @asynccontextmanager
    async def transaction(self) -> AsyncIterator[Any]:
        async with self._pool.acquire() as connection:
            refuse_nested(connection.is_in_transaction())
            async with connection.transaction():
                yield connection

    async def execute(self, tx: Any, sql: str, parameters: Sequence[Any] = ()) -> Rows:
        return list(await tx.fetch(numbered(sql, "$"), *parameters))


class SQLite(Database[sqlite3.Connection]):
    """SQLite 3.35 or later. `connect` is a path, or a function that opens a new connection for each transaction."""

    dialect = "sqlite"

    def __init__(self, connect: str | os.PathLike[str] | Callable[[], sqlite3.Connection]) -> None:
        if isinstance(connect, sqlite3.Connection) or connect in ("", ":memory:"):
            raise ConfigurationError("SQLite takes the path of a database file, or a function that connects to one")
        self._connect, self._watches_commits = connect, not callable(connect)

    @asynccontextmanager
    async def transaction(self) -> AsyncIterator[sqlite3.Connection]:
        with closing(self._connect() if callable(self._connect) else sqlite3.connect(self._connect)) as connection:
            refuse_nested(connection.in_transaction)
            # With FULL, a power failure may bring the deleted journal back, which undoes the commit.
            connection.execute("PRAGMA synchronous = EXTRA")
            # Some errors end the transaction. If the handler catches one, its next write must not commit by itself.
            connection.isolation_level = "IMMEDIATE"
            connection.execute("BEGIN IMMEDIATE")
            try:
                yield connection
                if connection.in_transaction:
                    connection.execute("COMMIT")
            finally:
                if connection.in_transaction:
                    connection.execute("ROLLBACK")

    async def execute(self, tx: sqlite3.Connection, sql: str, parameters: Sequence[Any] = ()) -> Rows:
        with closing(tx.cursor()) as cursor:
            cursor.row_factory = None
            return cursor.execute(sql, parameters).fetchall()

    @contextmanager
    def _lending(self, tx: sqlite3.Connection) -> Iterator[None]:
        """`commit()`, `with connection` and `executescript` leave the commit to Semel."""

        def authorize(action: int, word: str | None, *_: object) -> int:
            is_needless = word == "COMMIT" or (word == "BEGIN" and tx.in_transaction)
            return sqlite3.SQLITE_IGNORE if action == sqlite3.SQLITE_TRANSACTION and is_needless else sqlite3.SQLITE_OK

        if callable(self._connect):  # It may have set an authorizer, which could not be restored.
            yield
            return
        tx.set_authorizer(authorize)
        try:
            yield
        finally:
            tx.set_authorizer(None)
