"""LangGraph's `interrupt()`, which pauses a tool by raising an exception, and later calls it again from its start."""

from __future__ import annotations

import dis
import itertools
from collections.abc import Iterator
from types import TracebackType

UNSAFE_PAUSE = (
    "interrupt() was called after code that may have had an effect, which resuming would repeat; "
    "call it first or outside the protected function, or put each effect in a step"
)

#: The instructions that call a function, enter a block, wait, or change something other than a local variable.
_ACTING = ("CALL", "BEFORE_", "SETUP_WITH", "SETUP_ASYNC", "FOR_ITER", "SEND", "YIELD", "IMPORT", "DELETE_", "INPLACE_")
_STORING = ("STORE_ATTR", "STORE_SUBSCR", "STORE_SLICE", "STORE_GLOBAL", "STORE_DEREF")


def is_pause(error: BaseException) -> bool:
    return (type(error).__module__, type(error).__name__) == ("langgraph.errors", "GraphInterrupt")


def precedes_any_effect(pause: BaseException) -> bool:
    """Whether the handler's code shows that it did nothing but read values and call `interrupt()`."""
    entries = list(itertools.dropwhile(lambda entry: _module(entry).startswith("semel."), _entries(pause)))
    return (
        len(entries) > 1 and _module(entries[-1]) == "langgraph.types" and not any(map(_may_have_acted, entries[:-1]))
    )


def _entries(error: BaseException) -> Iterator[TracebackType]:
    entry = error.__traceback__
    while entry:
        yield entry
        entry = entry.tb_next


def _module(entry: TracebackType) -> str:
    return str(entry.tb_frame.f_globals.get("__name__"))


def _may_have_acted(entry: TracebackType) -> bool:
    instructions = list(dis.get_instructions(entry.tb_frame.f_code))
    # The last of these is the call that raised.
    *before, _ = (one for one in instructions if one.offset <= entry.tb_lasti)
    jumps = (one for one in instructions[len(before) :] if one.opcode in dis.hasjrel or one.opcode in dis.hasjabs)
    return any(jump.argval <= entry.tb_lasti for jump in jumps) or any(
        one.opname.startswith(_ACTING + _STORING) or (one.opname == "BINARY_OP" and one.argrepr.endswith("="))
        for one in before
    )
