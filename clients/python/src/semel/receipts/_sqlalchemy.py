"""Receipts through SQLAlchemy 2."""

from __future__ import annotations

import functools
import sys
from collections.abc import AsyncIterator, Iterator, Sequence
from contextlib import asynccontextmanager, contextmanager
from importlib import import_module
from typing import TYPE_CHECKING, Any

from .._claims import writes
from .._results import TYPES, Done, result_of
from .._transport.bridge import resolved, run_blocking
from .._values import rows
from .._values.codec import saved_rows
from ..errors import ConfigurationError
from ._conflicts import is_lost_savepoint
from ._databases import (
    Database,
    Joined,
    Rows,
    Settle,
    Tx,
    check_other_write,
    is_writer,
    numbered,
    other_write,
    reopen_sqlite,
    strict_writer,
)

if TYPE_CHECKING:
    from sqlalchemy import Connection, Engine
    from sqlalchemy.ext.asyncio import AsyncEngine, AsyncSession
    from sqlalchemy.orm import Session

_SESSION: dict[str, Any] = {"join_transaction_mode": "rollback_only", "expire_on_commit": False}


class _Sessions(Database[Tx]):
    def __init__(self, engine: Any) -> None:
        from sqlalchemy import event
        from sqlalchemy.orm import Session

        if hasattr(engine, "sync_engine") != self.is_async:
            raise ConfigurationError("use SQLAlchemy with an Engine, and AsyncSQLAlchemy with an AsyncEngine")
        self._engine = engine
        self._blocking_engine = engine.sync_engine if self.is_async else engine
        if not event.contains(self._blocking_engine, "before_cursor_execute", _check_write):
            event.listen(self._blocking_engine, "before_cursor_execute", _check_write)
        if not event.contains(Session, "before_attach", _check_attach):
            event.listen(Session, "before_attach", _check_attach)

    @property
    def dialect(self) -> str:
        return str(self._engine.dialect.name).replace("mariadb", "mysql")

    @property
    def _source(self) -> object:
        return self._blocking_engine.pool

    async def execute(self, tx: Any, sql: str, parameters: Sequence[Any] = ()) -> Rows:
        from sqlalchemy import text

        named = {f"p{number}": value for number, value in enumerate(parameters, 1)}
        connection = await resolved(tx.connection())
        result = await resolved(connection.execute(text(numbered(sql, ":p")), named))
        return list(result.all()) if result.returns_rows else []

    def _after_fork(self) -> None:
        self._blocking_engine.dispose(close=False)

    def _join(self, session: Any) -> Joined[Tx] | None:
        if session is None:
            return None
        session = session() if hasattr(session, "registry") else session  # A scoped session.
        is_session = hasattr(session, "get_bind") and hasattr(session, "sync_session") == self.is_async
        if not is_session or session.get_bind().engine.pool is not self._source:
            raise ConfigurationError("session: expected a session of the engine that the receipts adapter was given")
        return _JoinedSession(session)

    @asynccontextmanager
    async def _watching_others(self, tx: Any) -> AsyncIterator[object]:
        yield (await tx.connection()).sync_connection if self.is_async else tx.connection()

    async def _result_of(self, tx: Any, value: Any) -> Done:
        def flushed(session: Session) -> Done:
            session.flush()  # A row that was only added has no id yet.
            return result_of(value)

        done: Done = await tx.run_sync(flushed) if self.is_async else flushed(tx)
        return done


class SQLAlchemy(_Sessions["Session"]):
    """The handler gets a new `Session`, whose `commit` only flushes, or the one that the call passes as `session`."""

    def __init__(self, engine: Engine) -> None:
        super().__init__(engine)

    @asynccontextmanager
    async def transaction(self) -> AsyncIterator[Session]:
        with self._engine.begin() as connection:
            _begin(connection)
            with _session_class(False, "sqlmodel" in sys.modules)(connection, **_SESSION) as session:
                yield session
                session.commit()


class AsyncSQLAlchemy(_Sessions["AsyncSession"]):
    """`SQLAlchemy` for an `AsyncEngine` on PostgreSQL."""

    is_async = True

    def __init__(self, engine: AsyncEngine) -> None:
        super().__init__(engine)
        if self.dialect != "postgresql":
            raise ConfigurationError("AsyncSQLAlchemy supports only PostgreSQL; use SQLAlchemy with a blocking engine")

    @asynccontextmanager
    async def transaction(self) -> AsyncIterator[AsyncSession]:
        async with self._engine.begin() as connection:
            await connection.run_sync(_begin)
            async with _session_class(True, "sqlmodel" in sys.modules)(connection, **_SESSION) as session:
                yield session
                await session.commit()


@functools.cache
def _session_class(is_async: bool, has_sqlmodel: bool) -> Any:
    """With SQLModel, its session, but without the deprecation warnings that it adds to SQLAlchemy's methods."""
    name = "AsyncSession" if is_async else "Session"
    plain = getattr(import_module("sqlalchemy.ext.asyncio" if is_async else "sqlalchemy.orm"), name)
    if not has_sqlmodel:
        return plain
    base = getattr(import_module("sqlmodel.ext.asyncio.session" if is_async else "sqlmodel"), name)
    own = {"sync_session_class": _session_class(False, True)} if is_async else {"query": plain.query}
    return type(name, (base,), {"execute": plain.execute, **own})


def _begin(connection: Connection) -> None:
    driver: Any = connection.connection.dbapi_connection
    autocommit = driver.get_autocommit() if hasattr(driver, "get_autocommit") else getattr(driver, "autocommit", False)
    if autocommit is True:
        raise ConfigurationError("receipts need transactions; use an engine without AUTOCOMMIT")
    if connection.dialect.name == "sqlite" and not driver.in_transaction:
        connection.exec_driver_sql("BEGIN IMMEDIATE")


def _check_write(connection: Connection, _cursor: object, sql: str, *_: object) -> None:
    check_other_write(connection.engine.pool, connection, sql)
    if connection.dialect.name == "sqlite" and is_writer(connection) and writes.is_write(sql):
        reopen_sqlite(connection.connection.dbapi_connection)


def _check_attach(session: Session, _row: object) -> None:
    """A row that a strict handler adds to another session would be written later, where no check sees it."""
    if (connection := strict_writer()) is not None and session.bind is not connection:
        transaction = session.get_transaction()
        if transaction is None or connection not in transaction._connections:
            raise other_write()


class _JoinedSession(Joined[Any]):
    def __init__(self, session: Any) -> None:
        self._session, self._blocking = session, getattr(session, "sync_session", session)
        self._wants_commit = False

    @asynccontextmanager
    async def savepoint(self) -> AsyncIterator[Any]:
        with self._postponing_commit():
            if self._session is self._blocking:
                _begin(self._session.connection())
                with self._ending_lost_transaction(), self._session.begin_nested():
                    yield self._session
            else:
                await (await self._session.connection()).run_sync(_begin)
                async with self._session.begin_nested():
                    yield self._session
        if self._wants_commit:
            await resolved(self._session.commit())

    @asynccontextmanager
    async def committing(self) -> AsyncIterator[None]:
        session = self._blocking
        if session._trans_context_manager or session.in_nested_transaction() or not _owns_transaction(session):
            raise ConfigurationError(
                "a transaction step commits its session; call it outside `with session.begin()`, or pass no session"
            )
        try:
            yield
            if session.info.get("semel.receipts"):
                await resolved(self._session.commit())
        finally:
            if session.info.get("semel.receipts"):
                await resolved(self._session.rollback())

    def replay(self, done: Done) -> Done:
        if self._session is not self._blocking or TYPES not in done.outcome.headers:
            return done  # An async session can't load lazily.
        value = done.value
        for row in saved_rows(value):
            rows.load_through(self._session, row)
        return Done(done.outcome, True, value)

    @contextmanager
    def _ending_lost_transaction(self) -> Iterator[None]:
        """After the database has rolled back by itself, later writes are in a new transaction, without a receipt."""
        try:
            yield
        except Exception as error:
            if is_lost_savepoint(error):
                self._session.rollback()
            raise

    @contextmanager
    def _postponing_commit(self) -> Iterator[None]:
        """A commit in the handler waits for the final receipt."""

        def commit() -> None:
            self._blocking.flush()
            self._wants_commit = True

        enclosing, self._blocking.commit = vars(self._blocking).get("commit"), commit
        try:
            yield
        finally:
            del self._blocking.commit
            if enclosing:
                self._blocking.commit = enclosing

    async def after_end(self, settle: Settle) -> None:
        from sqlalchemy import event
        from sqlalchemy.util import await_only

        if not self._blocking.in_transaction():
            return await settle(_owns_transaction(self._blocking))
        if not event.contains(self._blocking, "after_transaction_end", _transaction_ended):
            event.listen(self._blocking, "after_transaction_end", _transaction_ended)
        run = run_blocking if self._session is self._blocking else await_only
        self._blocking.info.setdefault("semel.receipts", []).append((run, settle))


def _owns_transaction(session: Any) -> bool:
    """False for a session on a connection whose transaction goes on. SQLAlchemy has no event after that commit."""
    bind = session.get_bind()
    return not (hasattr(bind, "in_transaction") and bind.in_transaction())


def _transaction_ended(session: Any, transaction: Any) -> None:
    if transaction.parent is None:
        for run, settle in session.info.pop("semel.receipts", ()):
            run(settle(_owns_transaction(session)))
