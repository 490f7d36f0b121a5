"""Receipts through Django's connections."""

from __future__ import annotations

from collections.abc import AsyncIterator, Coroutine, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import asynccontextmanager
from typing import Any, TypeVar

from .._attempt import ambient
from .._introspection import private
from .._transport.bridge import run_blocking
from ._conflicts import marking_hook_errors
from ._databases import Database, Joined, Rows, Settle, refuse_nested, sync_journal, unsynced_file
from ._forks import is_inherited, leave_to_parent, refuse_inherited

T = TypeVar("T")


class Django(Database[Any]):
    """A Django database alias. The handler gets the connection and may use the ORM. An open `atomic()` is joined."""

    _watches_commits = True

    def __init__(self, using: str = "default") -> None:
        self._using = using

    @property
    def _connection(self) -> Any:
        from django.db import connections

        return connections[self._using]

    @property
    def dialect(self) -> str:
        return str(self._connection.vendor)

    @asynccontextmanager
    async def transaction(self) -> AsyncIterator[Any]:
        from django.db import transaction

        self._connection.ensure_connection()
        refuse_nested(private.is_in_transaction(self._connection))
        may_reconnect = not (self._connection.in_atomic_block or getattr(self._connection, "pool", None))
        if may_reconnect and is_inherited(self._connection.connection):
            leave_to_parent(self._connection.connection)
            self._connection.close()
            self._connection.ensure_connection()
        refuse_inherited(self._connection.connection)
        path = unsynced_file(self._connection.connection)
        with marking_hook_errors() as note_commit, transaction.atomic(self._using):
            if not self._connection.savepoint_ids:  # Under `TestCase` no hook runs, and tests count them.
                transaction.on_commit(note_commit, self._using)
            yield self._connection
        if path:
            sync_journal(path)

    async def execute(self, tx: Any, sql: str, parameters: Sequence[Any] = ()) -> Rows:
        with tx.cursor() as cursor:
            cursor.execute(sql.replace("?", "%s"), parameters)
            return list(cursor.fetchall()) if cursor.description else []

    async def _affected_rows(self, tx: Any, sql: str, parameters: Sequence[Any]) -> int:
        with tx.cursor() as cursor:
            cursor.execute(sql.replace("?", "%s"), parameters)
            return int(cursor.rowcount)

    def _join(self, session: Any) -> Joined[Any] | None:
        super()._join(session)
        if not private.is_in_transaction(self._connection):
            return None
        refuse_nested(private.is_manual(self._connection))
        return _Atomic(self._connection)


class _Atomic(Joined[Any]):
    def __init__(self, connection: Any) -> None:
        self._connection = connection

    @asynccontextmanager
    async def savepoint(self) -> AsyncIterator[Any]:
        from django.db import transaction

        with transaction.atomic(self._connection.alias):
            yield self._connection

    async def after_end(self, settle: Settle) -> None:
        if self._connection.closed_in_transaction:
            await settle(False)
        else:
            ambient.after_end([self._connection], lambda _: run_blocking(settle(True)))

    async def outside(self, work: Coroutine[Any, Any, T]) -> T:
        from django.db import connections

        def run() -> T:
            try:
                return run_blocking(work)
            finally:
                connections.close_all()

        with ThreadPoolExecutor(1) as pool:  # Django has one connection for each thread.
            return pool.submit(run).result()
