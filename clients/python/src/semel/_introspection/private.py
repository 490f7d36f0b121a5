"""Uses private attributes of Python, Django, FastAPI, SQLAlchemy and Twilio."""

from __future__ import annotations

import inspect
import io
import sys
from collections.abc import Callable, Mapping
from contextlib import ExitStack
from typing import Any

#: The attributes of an object that are no part of its value.
SQLALCHEMY_PREFIX = "_sa_"
TWILIO_CLIENT = ("_version", "_context")


def is_in_begin_block(session: Any) -> bool:
    return session._trans_context_manager is not None


def has_exit_code(scope: Mapping[str, Any], *stacks: str) -> bool:
    """Whether a FastAPI dependency with `yield` may still have code to run."""
    return any(getattr(scope.get(f"fastapi_{name}_astack"), "_exit_callbacks", True) for name in stacks)


def has_unseen_error(task: Any) -> bool:
    """Whether an asyncio task has ended with an exception that nobody has retrieved."""
    return bool(task._log_traceback)


def is_unread(request: Any) -> bool:
    return not request._read_started


def is_consumed(request: Any) -> bool:
    return bool(request._read_started) and not hasattr(request, "_body")


def restore_body(request: Any, body: bytes) -> None:
    request._body, request._stream = body, io.BytesIO(body)


def take_closers(response: Any) -> ExitStack:
    """What Django would close with a response."""
    resources = ExitStack()
    while response._resource_closers:
        resources.callback(response._resource_closers.pop())
    return resources


def is_in_transaction(connection: Any) -> bool:
    """The blocks that `TestCase` puts around a test don't count: there, a savepoint stands for the transaction."""
    if wrapping := blocks_of_test(connection):
        return any(connection.savepoint_ids[wrapping - 1 :])
    return connection.connection is not None and not connection.autocommit


def is_manual(connection: Any) -> bool:
    """Whether the application ends the open transaction with `commit()` instead of leaving `atomic()`."""
    return not (connection.in_atomic_block and connection.commit_on_exit)


def blocks_of_test(connection: Any) -> int:
    return sum(getattr(block, "_from_testcase", False) for block in connection.atomic_blocks)


def has_own_parameter(function: Callable[..., Any], name: str) -> bool:
    """Unlike `inspect.signature`, this ignores what a decorator declares."""
    code = getattr(function, "__code__", None)
    return code is not None and name in code.co_varnames[: code.co_argcount + code.co_kwonlyargcount]


def is_called_by_celery() -> bool:
    return str(sys._getframe(2).f_globals.get("__name__")).startswith("celery.")


def runs_checks(kind: type) -> bool:
    """False if the view replaces `dispatch` with code that cannot reach `initial`, where the claim would be made."""
    methods = (inspect.unwrap(vars(base)["dispatch"]) for base in kind.__mro__ if "dispatch" in vars(base))
    for method in methods:
        names = getattr(getattr(method, "__code__", None), "co_names", ())
        if "initial" in names or not any("dispatch" in name for name in names):
            return "initial" in names
    return False
