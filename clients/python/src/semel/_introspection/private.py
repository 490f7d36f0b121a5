"""Uses private attributes of Django, FastAPI, SQLAlchemy and Twilio."""

from __future__ import annotations

import io
from collections.abc import Mapping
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
