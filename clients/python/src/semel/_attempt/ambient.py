"""Finds the Django connections and transactions that are open on this thread, and tells how they end."""

from __future__ import annotations

import sys
from collections.abc import Callable, Sequence
from contextvars import ContextVar
from typing import Any

from .._introspection.atomic import Watch
from .._introspection.private import is_in_transaction

#: How long a lease is renewed while its finished work waits for the application's transaction.
TRANSACTION_S_MAX = 300.0
#: Set in the threads of `steps.map`, whose connections the SDK looks after.
is_own_thread = ContextVar("semel.is_own_thread", default=False)


def django_connections() -> Any:
    connections = getattr(sys.modules.get("django.db"), "connections", None)
    return connections if connections and sys.modules["django.conf"].settings.configured else None


def used_connections() -> list[Any]:
    connections = django_connections()
    return list(connections.all(initialized_only=True)) if connections else []


def open_connections() -> list[Any]:
    return list(filter(is_in_transaction, used_connections()))


def return_to_pool() -> None:
    """Django keeps a thread's connection until its request ends, which starves the threads that this one waits for."""
    for connection in used_connections():
        if getattr(connection, "pool", None) and not (connection.in_atomic_block or is_in_transaction(connection)):
            connection.close()


def after_end(
    connections: list[Any],
    callback: Callable[[bool], object],
    result: tuple[Any, Any] | None = None,
    others: Sequence[Callable[[Callable[[bool], None]], None]] = (),
) -> None:
    """Calls back when all their transactions have ended, with whether the work done so far was committed in each.

    Until then, `uncommitted` finds `result`, which is a name and a value. Each of `others` watches a further one.
    """
    ended: list[bool] = []

    def one_ended(committed: bool) -> None:
        ended.append(committed)
        if len(ended) == len(connections) + len(others):
            callback(all(ended))

    for watch in others:
        watch(one_ended)
    for connection in connections:
        if not hasattr(connection, "_semel_watch"):
            connection._semel_watch = Watch(connection)
        connection._semel_watch.add(one_ended, result)


def uncommitted(name: object) -> Any:
    """The value of work with this name that will commit or roll back together with the caller's."""
    for connection in open_connections():
        work = connection._semel_watch.named.get(name) if hasattr(connection, "_semel_watch") else None
        if work and not work.is_undone:
            return work.result[1]
    return None
