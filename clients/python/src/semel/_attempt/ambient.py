"""Finds the Django connections and transactions that are open on this thread."""

from __future__ import annotations

import sys
from contextvars import ContextVar
from typing import Any

from .._introspection.private import is_in_transaction

#: Set in the threads of `steps.map`, whose connections the SDK looks after.
is_own_thread = ContextVar("semel.is_own_thread", default=False)


def django_connections() -> Any:
    connections = getattr(sys.modules.get("django.db"), "connections", None)
    return connections if connections and sys.modules["django.conf"].settings.configured else None


def used_connections() -> list[Any]:
    if not (connections := django_connections()):
        return []
    return list(
        connections.all(initialized_only=True) if sys.modules["django"].VERSION >= (4, 1) else connections.all()
    )


def open_connections() -> list[Any]:
    return list(filter(is_in_transaction, used_connections()))


def return_to_pool() -> None:
    """Django keeps a thread's connection until its request ends, which starves the threads that this one waits for."""
    for connection in used_connections():
        if getattr(connection, "pool", None) and not (connection.in_atomic_block or is_in_transaction(connection)):
            connection.close()
