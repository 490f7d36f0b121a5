"""Sees the writes that the current context makes through SQLAlchemy or Django, and its receipts."""

from __future__ import annotations

import functools
import re
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Any

from .._introspection.imports import after_import
from .ambient import used_connections

#: Gets the SQLAlchemy or Django connection, before the statement runs. It refuses the write by raising.
Observer = Callable[[Any], None]
#: Likewise for every statement, with its text.
SqlObserver = Callable[[Any, str], None]

CACHED_STATEMENTS_MAX = 256
CACHED_SQL_CHARS_MAX = 4096

_COMMENT = r"/\*.*?(?:\*/|\Z)"
_STANDARD = rf"'[^']*'|\"[^\"]*\"|`[^`]*`|--[^\n]*|{_COMMENT}"
_NOT_CODE = {
    "postgresql": rf"\be'(?:[^'\\]|\\.|'')*'|(\$(?:[a-z_]\w*)?\$).*?\1|{_STANDARD}",
    "mysql": rf"'(?:[^'\\]|\\.)*'|\"(?:[^\"\\]|\\.)*\"|`[^`]*`|(?:--(?=\s)|#)[^\n]*|(?!/\*!){_COMMENT}",
}
_WRITE = re.compile(
    r"^[^a-z]*(?!(select|with|values|table|show|explain|describe|desc|analyze|vacuum|pragma|use|set|reset|discard"
    r"|begin|start|commit|end|rollback|abort|savepoint|release|lock|unlock|declare|fetch|move|close|prepare"
    r"|deallocate|listen|unlisten|notify)\b)[a-z]|\binto\s+[^@\s]|[()]\s*(update|delete)\s"
    r"|^\s*(explain|analyze|set\s+statement)\b.*\b(insert|update|delete|execute)\b",
    re.DOTALL,
)
_ROLLBACK = re.compile(r"\s*(rollback|abort)(\s+(work|transaction))?(\s+and\b|\s*(;|$))", re.IGNORECASE)
#: Statements that never commit. Others may, as MySQL's DDL and procedures do.
_STAYS_OPEN = re.compile(
    r"\s*(select|with|show|insert|update|delete|replace|savepoint|release|rollback"
    r"|set(?!.*\b(autocommit|password|statement)\b))\b",
    re.IGNORECASE | re.DOTALL,
)

_observers: ContextVar[tuple[tuple[Observer, SqlObserver | None], ...]] = ContextVar(
    "semel.write_observers", default=()
)
#: The `Commits` of each enclosing middleware.
watchers: ContextVar[tuple[Any, ...]] = ContextVar("semel.commits", default=())
_lock = threading.Lock()


def is_write(sql: str, dialect: str = "postgresql") -> bool:
    """Whether SQL may change rows by itself. See conformance/receipts/README.md."""
    return (_parse_once if len(sql) <= CACHED_SQL_CHARS_MAX else _parse)(sql, dialect)


def is_rollback(sql: str) -> bool:
    return _ROLLBACK.match(sql) is not None


def may_commit(sql: str) -> bool:
    return _STAYS_OPEN.match(sql) is None


def _parse(sql: str, dialect: str) -> bool:
    not_code = _NOT_CODE.get(dialect.replace("mariadb", "mysql"), _STANDARD)
    return any(map(_WRITE.search, re.sub(not_code, " ", sql.lower(), flags=re.DOTALL).split(";")))


_parse_once = functools.lru_cache(CACHED_STATEMENTS_MAX)(_parse)


@contextmanager
def observing(on_write: Observer, on_statement: SqlObserver | None = None) -> Iterator[None]:
    """Has no effect until `hook` has been called."""
    outer = _observers.get()
    _observers.set((*outer, (on_write, on_statement)))
    try:
        yield
    finally:
        _observers.set(outer)  # A claim's block may end in another context than it began in.


def note_receipt() -> None:
    for watcher in watchers.get():
        watcher.uses_receipts = True


def expect_commit(receipt: str) -> list[Callable[[bool], None]]:
    """A function for each enclosing middleware. Call it after the transaction, with whether the receipt committed."""
    return [watcher._opened(receipt) for watcher in watchers.get()]


def hook() -> None:
    """Hooks each ORM once the application imports it. In Django, that covers this thread and later connections."""
    hook_sqlalchemy()
    after_import("django.db", _hook_connections)


def hook_sqlalchemy() -> None:
    after_import("sqlalchemy", _hook_engines)


def _hook_engines() -> None:
    from sqlalchemy import event
    from sqlalchemy.engine import Engine

    with _lock:
        if not event.contains(Engine, "before_cursor_execute", _before_execute):
            event.listen(Engine, "before_cursor_execute", _before_execute)


def _hook_connections() -> None:
    from django.db.backends.signals import connection_created

    connection_created.connect(_add_wrapper)
    for connection in used_connections():
        _add_wrapper(connection)


def _add_wrapper(connection: Any, **_: object) -> None:
    if _wrap_execute not in connection.execute_wrappers:
        connection.execute_wrappers.insert(0, _wrap_execute)  # An open `execute_wrapper` block removes the last one.


def _wrap_execute(execute: Callable[..., Any], sql: Any, parameters: Any, many: bool, context: Any) -> Any:
    _notify(context["connection"], context["cursor"].cursor, sql, context["connection"].vendor)
    return execute(sql, parameters, many, context)


def _before_execute(connection: Any, cursor: object, sql: Any, *_: object) -> None:
    _notify(connection, cursor, sql, connection.dialect.name)


def _notify(connection: Any, cursor: object, sql: Any, dialect: str) -> None:
    if observers := _observers.get():
        text = sql.as_string(cursor) if hasattr(sql, "as_string") else sql  # Composed with psycopg.
        text = text.decode("latin-1") if isinstance(text, bytes) else str(text)
        for _, on_statement in observers:
            if on_statement:
                on_statement(connection, text)
        if is_write(text, dialect):
            for on_write, _ in observers:
                on_write(connection)
