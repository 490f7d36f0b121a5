"""Tells when and how the Django transactions of this thread end."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from .._introspection.atomic import Watch
from .ambient import open_connections

#: How long a lease is renewed while its finished work waits for the application's transaction.
TRANSACTION_S_MAX = 300.0


def after_end(
    connections: list[Any], callback: Callable[[bool], object], result: tuple[Any, Any] | None = None
) -> None:
    """Calls back when all their transactions have ended, with whether the work done so far was committed in each.

    Until then, `uncommitted` finds `result`, which is a name and a value.
    """
    ended: list[bool] = []

    def one_ended(committed: bool) -> None:
        ended.append(committed)
        if len(ended) == len(connections):
            callback(all(ended))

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
