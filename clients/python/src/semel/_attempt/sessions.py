"""Finds the SQLAlchemy transactions in which a handler has left writes uncommitted, and tells how they end."""

from __future__ import annotations

import functools
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Any

from .._introspection.imports import after_import
from . import orm_writes

_running: ContextVar[tuple[Touched, ...]] = ContextVar("semel.touched", default=())


class Touched:
    """What one handler has used. A row that it only changes in memory is seen if it has used the row's session too."""

    def __init__(self) -> None:
        #: Each session, and whether the handler has written in its current transaction.
        self._sessions: dict[Any, bool] = {}
        self._transactions: set[Any] = set()

    @contextmanager
    def watching(self) -> Iterator[None]:
        orm_writes.hook_sqlalchemy()
        after_import("sqlalchemy.orm", _hook_sessions)
        outer = _running.get()
        _running.set((*outer, self))
        try:
            with orm_writes.observing(self._note_write):
                yield
        finally:
            _running.set(outer)

    @property
    def open_sessions(self) -> list[Any]:
        sessions = self._sessions.items()
        return [one for one, has_written in sessions if one.in_transaction() and (has_written or has_pending_rows(one))]

    @property
    def has_open_connection(self) -> bool:
        """SQLAlchemy has no event after a connection's commit, so nothing can wait for that."""
        return any(one.is_active for one in self._transactions)

    def _note_write(self, connection: Any) -> None:
        if hasattr(connection, "get_transaction") and (transaction := connection.get_transaction()):
            self._transactions.add(transaction)


def has_pending_rows(session: Any) -> bool:
    return bool(session.new or session.deleted or any(map(session.is_modified, session.dirty)))


def after_end(session: Any, callback: Callable[[bool], object]) -> None:
    """Calls back when the session's transaction has ended, with whether the work done so far was committed."""
    enclosing, transaction = [], session.get_nested_transaction() or session.get_transaction()
    while transaction:
        enclosing.append(transaction)
        transaction = transaction.parent
    session.info.setdefault("semel.waiting", []).append({"callback": callback, "enclosing": enclosing})


@functools.cache
def _hook_sessions() -> None:
    from sqlalchemy import event
    from sqlalchemy.orm import Session

    event.listen(Session, "after_attach", lambda session, _: _note(session, False))
    event.listen(Session, "after_flush", lambda session, _: _note(session, True))
    event.listen(Session, "do_orm_execute", _executing)
    event.listen(Session, "after_commit", _committed, insert=True)  # An earlier listener may raise.
    event.listen(Session, "after_soft_rollback", _rolled_back)
    event.listen(Session, "after_transaction_end", _ended)


def _note(session: Any, has_written: bool) -> None:
    for touched in _running.get():
        touched._sessions[session] = has_written or touched._sessions.get(session, False)


def _executing(state: Any) -> None:
    if _running.get():
        statement = state.statement
        _note(state.session, statement.is_dml or orm_writes.is_write(getattr(statement, "text", "")))


def _committed(session: Any) -> None:
    for work in () if session.in_nested_transaction() else session.info.get("semel.waiting", ()):
        work.setdefault("committed", True)


def _rolled_back(session: Any, transaction: Any) -> None:
    for work in session.info.get("semel.waiting", ()):
        if transaction in work["enclosing"]:
            work["committed"] = False


def _ended(session: Any, transaction: Any) -> None:
    if transaction.parent is None:
        for touched in _running.get():
            touched._sessions.pop(session, None)
        for work in session.info.pop("semel.waiting", ()):
            work["callback"](work.get("committed", False))
