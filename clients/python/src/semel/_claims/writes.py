"""Sees the writes that the current context makes through SQLAlchemy or Django."""

from __future__ import annotations

import functools
import re
import sys
import threading
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from contextvars import ContextVar
from typing import Any

#: Gets the SQLAlchemy or Django connection, before the statement runs. It refuses the write by raising.
Observer = Callable[[Any], None]

_COMMENT = r"--[^\n]*|/\*.*?\*/"
_FIRST_WORD = re.compile(rf"\s*(?:(?:{_COMMENT})|(\w+)|\()", re.DOTALL)
_NOT_CODE = re.compile(rf"'[^']*'|\"[^\"]*\"|`[^`]*`|{_COMMENT}", re.DOTALL)
_INNER_WRITE = re.compile(r"[()]\s*(INSERT|UPDATE|DELETE|MERGE)\s", re.IGNORECASE)
_VERBS = ("INSERT", "UPDATE", "DELETE", "REPLACE", "MERGE")

_observers: ContextVar[tuple[Observer, ...]] = ContextVar("semel.write_observers", default=())
_may_patch = ContextVar("semel.may_patch", default=True)
_hooked: set[str] = set()
_lock = threading.Lock()


def is_write(sql: str) -> bool:
    """Whether a statement changes rows by itself. What a function or procedure does can't be seen."""
    position = 0
    while (match := _FIRST_WORD.match(sql, position)) and not match[1]:
        position = match.end()
    verb = match[1].upper() if match else ""
    return verb in _VERBS or (verb == "WITH" and bool(_INNER_WRITE.search(_NOT_CODE.sub(" ", sql))))


@contextmanager
def observing(observer: Observer) -> Iterator[None]:
    """Has no effect until `hook` has been called."""
    token = _observers.set((*_observers.get(), observer))
    try:
        yield
    finally:
        _observers.reset(token)


@contextmanager
def without_patching() -> Iterator[None]:
    """Within the block, Django is observed through its public API, which covers only this thread's connections."""
    connections, token = getattr(sys.modules.get("django.db"), "connections", None), _may_patch.set(False)
    with ExitStack() as stack:
        stack.callback(_may_patch.reset, token)
        if connections and sys.modules["django.conf"].settings.configured:
            for connection in connections.all():
                stack.enter_context(connection.execute_wrapper(_wrap_execute))
        yield


def _wrap_execute(execute: Callable[..., Any], sql: str, parameters: Any, many: bool, context: Any) -> Any:
    _before_execute(context["connection"], None, sql)
    return execute(sql, parameters, many, context)


def hook() -> None:
    """Hooks the ORMs that the application has imported, once each."""
    with _lock:
        engine = getattr(sys.modules.get("sqlalchemy.engine"), "Engine", None)
        if "sqlalchemy" not in _hooked and engine:
            sys.modules["sqlalchemy.event"].listen(engine, "before_cursor_execute", _before_execute)
            _hooked.add("sqlalchemy")
        cursor: Any = getattr(sys.modules.get("django.db.backends.utils"), "CursorWrapper", None)
        if "django" not in _hooked and cursor and _may_patch.get():
            # `execute_wrapper` would cover one thread's connection, and a view may run on another thread.
            cursor.execute, cursor.executemany = _observed(cursor.execute), _observed(cursor.executemany)
            _hooked.add("django")


def _before_execute(connection: Any, _cursor: object, sql: object, *_: object) -> None:
    if (observers := _observers.get()) and is_write(str(sql)):
        for observer in observers:
            observer(connection)


def _observed(execute: Callable[..., Any]) -> Callable[..., Any]:
    @functools.wraps(execute)
    def call(cursor: Any, sql: object, *args: Any, **kwargs: Any) -> Any:
        _before_execute(cursor.db, cursor, sql)
        return execute(cursor, sql, *args, **kwargs)

    return call
