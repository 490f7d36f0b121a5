"""Tells how the transaction of a Django connection ends."""

from __future__ import annotations

import functools
import logging
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from .private import blocks_of_test, is_in_transaction, is_manual

log = logging.getLogger("semel")

_POSTGRES_IN_ERROR = 3


@dataclass
class Work:
    callback: Callable[[bool], None]
    #: The number of the last savepoint before it.
    savepoint: int
    result: tuple[Any, Any] | None
    is_undone: bool = False
    is_committed: bool = False


class Watch:
    """Wraps the methods of one connection.

    `on_commit` would not do. It has no counterpart for a rollback, is skipped if an earlier hook raises, and runs even
    if PostgreSQL turned the commit of a failed transaction into a rollback.
    """

    def __init__(self, connection: Any) -> None:
        self._connection = connection
        self._waiting: list[Work] = []
        self._is_manual = False
        self.named: dict[object, Work] = {}
        for name in ("commit", "rollback", "savepoint_commit", "savepoint_rollback", "set_autocommit", "close"):
            setattr(connection, name, functools.partial(getattr(self, f"_{name}"), getattr(connection, name)))

    def add(self, callback: Callable[[bool], None], result: tuple[Any, Any] | None) -> None:
        work = Work(callback, self._connection.savepoint_state, result)
        self._is_manual = is_manual(self._connection)
        self._waiting.append(work)
        if work.result:
            self.named[work.result[0]] = work

    def _commit(self, commit: Callable[[], None]) -> None:
        status = getattr(getattr(self._connection.connection, "info", None), "transaction_status", None)
        try:
            commit()
            if status != _POSTGRES_IN_ERROR:
                self._mark_committed()
        finally:
            if not self._connection.in_atomic_block:  # Otherwise Django has refused the call.
                self._leave()

    def _rollback(self, rollback: Callable[[], None]) -> None:
        try:
            rollback()
        finally:
            if not self._connection.in_atomic_block:
                self._leave()

    def _savepoint_commit(self, release: Callable[[str], None], sid: str) -> None:
        release(sid)
        if blocks_of_test(self._connection) and not is_in_transaction(self._connection):
            self._mark_committed()
            self._end()

    def _savepoint_rollback(self, rollback: Callable[[str], None], sid: str) -> None:
        number = str(sid).rpartition("_x")[2]
        for work in self._waiting:
            work.is_undone |= not number.isdecimal() or int(number) <= work.savepoint
        rollback(sid)

    def _set_autocommit(self, set_autocommit: Callable[..., None], *args: Any, **kwargs: Any) -> None:
        """The last step of the outermost `atomic()`."""
        try:
            set_autocommit(*args, **kwargs)
        finally:
            if self._connection.autocommit:
                self._end()

    def _close(self, close: Callable[[], None]) -> None:
        try:
            close()
        finally:
            if self._connection.connection is None or self._connection.closed_in_transaction:
                self._end()

    def _mark_committed(self) -> None:
        for work in self._waiting:
            work.is_committed |= not work.is_undone

    def _leave(self) -> None:
        for work in self._waiting:
            work.is_undone = not work.is_committed  # No later transaction can commit it.
        if self._is_manual:
            self._end()

    def _end(self) -> None:
        waiting, self._waiting, self.named = self._waiting, [], {}
        for work in waiting:
            try:
                work.callback(work.is_committed)
            except Exception as error:
                log.warning("could not report an attempt at the end of its transaction: %s", error)
