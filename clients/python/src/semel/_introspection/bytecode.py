"""Reads what a function's compiled code does."""

from __future__ import annotations

import dis
import inspect
import itertools
import sys
from collections.abc import Callable, Iterator
from types import TracebackType
from typing import Any

from .frames import module_of

UNSAFE_PAUSE = (
    "interrupt() was called after code that may have had an effect, which resuming would repeat; "
    "call it first or outside the protected function, or put each effect in a step"
)

#: A later Python may act through an instruction that is not listed here.
VERSION_MAX = (3, 14)
#: The instructions that call a function, enter a block, wait, or change something other than a local variable.
_ACTING = ("CALL", "BEFORE_", "SETUP_WITH", "SETUP_ASYNC", "FOR_ITER", "SEND", "YIELD", "IMPORT", "DELETE_", "INPLACE_")
_STORING = ("STORE_ATTR", "STORE_SUBSCR", "STORE_SLICE", "STORE_GLOBAL", "STORE_DEREF")


def is_pause(error: BaseException) -> bool:
    """LangGraph's `interrupt()` pauses a tool by raising this, and later calls it again from its start."""
    return (type(error).__module__, type(error).__name__) == ("langgraph.errors", "GraphInterrupt")


def precedes_any_effect(pause: BaseException) -> bool:
    """Whether the handler's code shows that it did nothing but read values and call `interrupt()`."""
    if sys.implementation.name != "cpython" or sys.version_info[:2] > VERSION_MAX:
        return False
    entries = list(itertools.dropwhile(lambda entry: module_of(entry.tb_frame).startswith("semel."), _entries(pause)))
    return (
        len(entries) > 1
        and module_of(entries[-1].tb_frame) == "langgraph.types"
        and not any(map(_may_have_acted, entries[:-1]))
    )


def _entries(error: BaseException) -> Iterator[TracebackType]:
    entry = error.__traceback__
    while entry:
        yield entry
        entry = entry.tb_next


def _may_have_acted(entry: TracebackType) -> bool:
    instructions = list(dis.get_instructions(entry.tb_frame.f_code))
    # The last of these is the call that raised.
    *before, _ = (one for one in instructions if one.offset <= entry.tb_lasti)
    jumps = (one for one in instructions[len(before) :] if one.opcode in dis.hasjrel or one.opcode in dis.hasjabs)
    return any(jump.argval <= entry.tb_lasti for jump in jumps) or any(
        one.opname.startswith(_ACTING + _STORING) or (one.opname == "BINARY_OP" and one.argrepr.endswith("="))
        for one in before
    )


def runs_checks(kind: type) -> bool:
    """False if the view replaces `dispatch` with code that cannot reach `initial`, where the claim would be made."""
    methods = (inspect.unwrap(vars(base)["dispatch"]) for base in kind.__mro__ if "dispatch" in vars(base))
    for method in methods:
        names = getattr(getattr(method, "__code__", None), "co_names", ())
        if "initial" in names or not any("dispatch" in name for name in names):
            return "initial" in names
    return False


def reads_flask_request(function: Callable[..., Any]) -> bool:
    function = inspect.unwrap(function)
    if not inspect.isfunction(function) or "request" not in function.__code__.co_names:
        return False
    return "flask" in function.__code__.co_names or type(function.__globals__.get("request")).__name__ == "LocalProxy"
