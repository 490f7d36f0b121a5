"""Receipts through SQLAlchemy 2."""

from __future__ import annotations

from collections.abc import AsyncIterator, Iterator, Sequence
from contextlib import asynccontextmanager, contextmanager
from typing import TYPE_CHECKING, Any

from .._transport.bridge import resolved, run_blocking
from ..errors import ConfigurationError
from ._databases import Database, Joined, Rows, Settle, Tx, check_other_write, numbered

if TYPE_CHECKING:
    from sqlalchemy import Connection, Engine
    from sqlalchemy.ext.asyncio import AsyncEngine, AsyncSession
    from sqlalchemy.orm import Session

_SESSION: dict[str, Any] = {"join_transaction_mode": "rollback_only", "expire_on_commit": False}


class _Sessions(Database[Tx]):
    def __init__(self, engine: Any) -> None:
        from sqlalchemy import event

        if hasattr(engine, "sync_engine") != self.is_async:
            raise ConfigurationError("use SQLAlchemy with an Engine, and AsyncSQLAlchemy with an AsyncEngine")
        self._engine = engine
        self._blocking_engine = engine.sync_engine if self.is_async else engine
        if not event.contains(self._blocking_engine, "before_cursor_execute", _check_write):
            event.listen(self._blocking_engine, "before_cursor_execute", _check_write)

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


class SQLAlchemy(_Sessions["Session"]):
    """The handler gets a new `Session`, whose `commit` only flushes, or the one that the call passes as `session`."""

    def __init__(self, engine: Engine) -> None:
        super().__init__(engine)

    @asynccontextmanager
    async def transaction(self) -> AsyncIterator[Session]:
        from sqlalchemy.orm import Session

        with self._engine.begin() as connection:
            _begin(connection)
            with Session(connection, **_SESSION) as session:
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
        from sqlalchemy.ext.asyncio import AsyncSession

        async with self._engine.begin() as connection:
            await connection.run_sync(_begin)
            async with AsyncSession(connection, **_SESSION) as session:
                yield session
                await session.commit()


def _begin(connection: Connection) -> None:
    driver: Any = connection.connection.dbapi_connection
    autocommit = driver.get_autocommit() if hasattr(driver, "get_autocommit") else getattr(driver, "autocommit", False)
    if autocommit is True:
        raise ConfigurationError("receipts need transactions; use an engine without AUTOCOMMIT")
    if connection.dialect.name == "sqlite" and not driver.in_transaction:
        connection.exec_driver_sql("BEGIN IMMEDIATE")


def _check_write(connection: Connection, _cursor: object, sql: str, *_: object) -> None:
    check_other_write(connection.engine.pool, connection, sql)


class _JoinedSession(Joined[Any]):
    def __init__(self, session: Any) -> None:
        self._session, self._blocking = session, getattr(session, "sync_session", session)
        self._wants_commit = False

    @asynccontextmanager
    async def savepoint(self) -> AsyncIterator[Any]:
        with self._postponing_commit():
            if self._session is self._blocking:
                _begin(self._session.connection())
                with self._session.begin_nested():
                    yield self._session
            else:
                await (await self._session.connection()).run_sync(_begin)
                async with self._session.begin_nested():
                    yield self._session
        if self._wants_commit:
            await resolved(self._session.commit())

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
