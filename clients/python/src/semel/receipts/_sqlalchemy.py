"""Receipts through SQLAlchemy 2."""

from __future__ import annotations

import functools
import sys
import weakref
from collections.abc import AsyncIterator, Callable, Iterator, Sequence
from contextlib import AsyncExitStack, ExitStack, asynccontextmanager, contextmanager
from importlib import import_module
from typing import TYPE_CHECKING, Any

from .._attempt import orm_writes as writes
from .._attempt.sessions import has_pending_rows
from .._durable import process
from .._introspection import private, sessions
from .._stored.results import TYPES, Done, result_of
from .._transport.bridge import resolved, run_blocking
from .._values import rows
from .._values.codec import saved_rows
from ..errors import ConfigurationError
from ._conflicts import is_lost_savepoint, marking_hook_errors
from ._databases import (
    OWN_STATEMENTS_MAX,
    Database,
    Joined,
    Rows,
    Settle,
    Tx,
    guarded_writer,
    numbered,
    other_write,
    sync_journal,
    unsynced_file,
)
from ._forks import refuse_inherited

if TYPE_CHECKING:
    from sqlalchemy import Connection, Engine
    from sqlalchemy.ext.asyncio import AsyncEngine, AsyncSession
    from sqlalchemy.orm import Session

_SESSION: dict[str, Any] = {"join_transaction_mode": "control_fully", "expire_on_commit": False}
#: The transactions that have written.
_written: weakref.WeakSet[Any] = weakref.WeakSet()


class _Sessions(Database[Tx]):
    _watches_commits = True

    def __init__(self, engine: Any) -> None:
        from sqlalchemy import event
        from sqlalchemy.orm import Session

        if hasattr(engine, "sync_engine") != self.is_async:
            raise ConfigurationError("use SQLAlchemy with an Engine, and AsyncSQLAlchemy with an AsyncEngine")
        self._engine = engine
        self._blocking_engine = engine.sync_engine if self.is_async else engine
        process.follow_forks(self)
        if not event.contains(self._blocking_engine, "before_cursor_execute", _note_write):
            event.listen(self._blocking_engine, "before_cursor_execute", _note_write)
            event.listen(self._blocking_engine, "commit", _check_commit)
        if not event.contains(Session, "before_attach", _check_attach):
            event.listen(Session, "before_attach", _check_attach)

    @property
    def dialect(self) -> str:
        return str(self._engine.dialect.name).replace("mariadb", "mysql")

    @property
    def _source(self) -> object:
        return self._blocking_engine.pool

    async def execute(self, tx: Any, sql: str, parameters: Sequence[Any] = ()) -> Rows:
        result = await self._result(tx, sql, parameters)
        return list(result.all()) if result.returns_rows else []

    async def _affected_rows(self, tx: Any, sql: str, parameters: Sequence[Any]) -> int:
        return int((await self._result(tx, sql, parameters)).rowcount)

    async def _result(self, tx: Any, sql: str, parameters: Sequence[Any]) -> Any:
        named = {f"p{number}": value for number, value in enumerate(parameters, 1)}
        connection = await resolved(tx.connection())
        return await resolved(connection.execute(_statement(sql), named))

    def _after_fork(self) -> None:
        """Leaves the pool's connections to the parent. A database in memory would be lost with its connection."""
        url = self._blocking_engine.url
        is_in_memory = ":memory:" in (url.database or ":memory:") or url.query.get("mode") == "memory"
        if not (self.dialect == "sqlite" and is_in_memory):
            self._blocking_engine.dispose(close=False)

    def _join(self, session: Any) -> Joined[Tx] | None:
        if session is None:
            return None
        session = session() if hasattr(session, "registry") else session  # A scoped session.
        is_session = hasattr(session, "get_bind") and hasattr(session, "sync_session") == self.is_async
        if not is_session or session.get_bind().engine.pool is not self._source:
            raise ConfigurationError("session: expected a session of the engine that the receipts adapter was given")
        return _JoinedSession(session)

    async def _connection_of(self, tx: Any) -> object:
        return await _in_session(tx, lambda session: session.connection())

    async def _result_of(self, tx: Any, value: Any) -> Done:
        def flushed(session: Session) -> Done:
            session.flush()  # A row that was only added has no id yet.
            return result_of(value)

        done: Done = await _in_session(tx, flushed)
        return done


class SQLAlchemy(_Sessions["Session"]):
    """The handler gets a new `Session`, whose `commit` only flushes, or the one that the call passes as `session`."""

    def __init__(self, engine: Engine) -> None:
        super().__init__(engine)

    @asynccontextmanager
    async def transaction(self) -> AsyncIterator[Session]:
        with self._engine.begin() as connection:
            _begin(connection)
            path = unsynced_file(connection.connection.dbapi_connection)
            session = _session_class(False, "sqlmodel" in sys.modules)(connection, **_SESSION)
            async with _finishing(session):
                yield session
        if path:
            sync_journal(path)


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
            session = _session_class(True, "sqlmodel" in sys.modules)(connection, **_SESSION)
            async with _finishing(session):
                yield session


@asynccontextmanager
async def _finishing(session: Any) -> AsyncIterator[None]:
    from sqlalchemy.orm import Session

    try:
        yield
        with marking_hook_errors() as session.info["semel.note_commit"]:
            await _in_session(session, Session.commit)
    finally:
        await _in_session(session, Session.close)


async def _in_session(session: Any, function: Callable[..., Any], *args: Any) -> Any:
    return await session.run_sync(function, *args) if hasattr(session, "run_sync") else function(session, *args)


@functools.lru_cache(OWN_STATEMENTS_MAX)
def _statement(sql: str) -> Any:
    from sqlalchemy import text

    return text(numbered(sql, ":p"))


@functools.cache
def _session_class(is_async: bool, has_sqlmodel: bool) -> Any:
    """With SQLModel, its session, but without the deprecation warnings that it adds to SQLAlchemy's methods."""
    from sqlalchemy import event

    name = "AsyncSession" if is_async else "Session"
    base = plain = getattr(import_module("sqlalchemy.ext.asyncio" if is_async else "sqlalchemy.orm"), name)
    if has_sqlmodel:
        base = getattr(import_module("sqlmodel.ext.asyncio.session" if is_async else "sqlmodel"), name)
    if is_async:
        return type(
            name, (base,), {"execute": plain.execute, "sync_session_class": _session_class(False, has_sqlmodel)}
        )

    class Session(base):  # type: ignore[misc, valid-type]
        """Only `_finishing` commits, so that `after_commit` listeners run once, after the database has committed."""

        execute, query, commit, close = plain.execute, plain.query, plain.flush, plain.expunge_all

        def begin(self, nested: bool = False) -> Any:
            return super().begin(nested=True)

    event.listen(Session, "after_commit", lambda one: one.info.get("semel.note_commit", lambda: None)(), insert=True)
    return Session


def _begin(connection: Connection) -> None:
    driver: Any = connection.connection.dbapi_connection
    refuse_inherited(driver)
    autocommit = driver.get_autocommit() if hasattr(driver, "get_autocommit") else getattr(driver, "autocommit", False)
    if autocommit is True:
        raise ConfigurationError("receipts need transactions; use an engine without AUTOCOMMIT")
    if connection.dialect.name == "sqlite" and not driver.in_transaction:
        connection.exec_driver_sql("BEGIN IMMEDIATE")


def _note_write(connection: Connection, _cursor: object, sql: object, *_: object) -> None:
    if (transaction := connection.get_transaction()) and transaction not in _written:
        if writes.is_write(str(sql), connection.dialect.name):
            _written.add(transaction)


def _check_commit(connection: Connection) -> None:
    """It would commit half the work. SQLAlchemy does not roll back after an error of this listener."""
    if (allowed := guarded_writer()) and allowed[1] is connection:
        connection.connection.rollback()
        raise ConfigurationError(
            "a transaction with a receipt commits when its function returns; remove the commit of its connection"
        )


def _check_attach(session: Session, row: object) -> None:
    """A row that a handler adds to another session would be written later, where no check sees it."""
    if allowed := guarded_writer():
        is_own = session is getattr(allowed[0], "sync_session", allowed[0])
        if not is_own and session.get_bind(sys.modules["sqlalchemy"].inspect(row).mapper) is not allowed[1]:
            raise other_write()


class _JoinedSession(Joined[Any]):
    def __init__(self, session: Any) -> None:
        self._session, self._blocking = session, getattr(session, "sync_session", session)
        self._wants_commit = self._is_step = False

    @asynccontextmanager
    async def savepoint(self) -> AsyncIterator[Any]:
        def commit() -> None:
            self._blocking.flush()
            self._wants_commit = True  # It waits for the final receipt.

        await _in_session(self._session, lambda session: _begin(session.connection()))
        with sessions.session_commit(self._blocking, commit), self._ending_lost_transaction(), ExitStack() as release:
            async with AsyncExitStack() as stack:
                enter: Any = stack.enter_context if self._session is self._blocking else stack.enter_async_context
                await resolved(enter(self._session.begin_nested()))
                yield self._session
                release.enter_context(sessions.without_commit_events(self._blocking))
        if self._wants_commit and not self._is_step:
            await resolved(self._session.commit())

    def check_step(self) -> None:
        session = self._blocking
        if private.is_in_begin_block(session) or session.in_nested_transaction() or not _owns_transaction(session):
            raise ConfigurationError(
                "a transaction step commits its session; call it outside `with session.begin()`, or pass no session"
            )

    @asynccontextmanager
    async def committing(self, has_run: Callable[[], bool]) -> AsyncIterator[None]:
        self.check_step()
        session = self._blocking
        self._is_step, had_changes = True, await _in_session(self._session, _has_changes)
        try:
            yield
            if had_changes and not has_run():
                await _in_session(self._session, _discard_changes)
            elif session.info.get("semel.receipts"):
                await resolved(self._session.commit())
        finally:
            if session.info.get("semel.receipts"):
                await _in_session(self._session, _abandon)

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

    async def after_end(self, settle: Settle) -> None:
        from sqlalchemy import event
        from sqlalchemy.util import await_only

        if not self._blocking.in_transaction():
            return await settle(_owns_transaction(self._blocking))
        if not event.contains(self._blocking, "after_transaction_end", _transaction_ended):
            event.listen(self._blocking, "after_transaction_end", _transaction_ended)
        run = run_blocking if self._session is self._blocking else await_only
        self._blocking.info.setdefault("semel.receipts", []).append((run, settle))


def _has_changes(session: Session) -> bool:
    return has_pending_rows(session) or (
        session.in_transaction() and session.connection().get_transaction() in _written
    )


def _discard_changes(session: Session) -> None:
    """The attempt that ran the step has committed them, so the next commit would apply them a second time."""
    session.rollback()
    if not session.expire_on_commit:
        for row in list(session):
            session.refresh(row)


def _abandon(session: Session) -> None:
    from sqlalchemy.exc import InvalidRequestError

    try:
        session.rollback()
    except InvalidRequestError:  # It has committed, and a listener has raised.
        session.close()


def _owns_transaction(session: Any) -> bool:
    """False for a session on a connection whose transaction goes on. SQLAlchemy has no event after that commit."""
    bind = session.get_bind()
    return not (hasattr(bind, "in_transaction") and bind.in_transaction())


def _transaction_ended(session: Any, transaction: Any) -> None:
    if transaction.parent is None:
        for run, settle in session.info.pop("semel.receipts", ()):
            run(settle(_owns_transaction(session)))
