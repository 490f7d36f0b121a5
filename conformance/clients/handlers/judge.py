"""Judges a request's history by the rules in conformance/handlers.md."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from contextlib import suppress
from typing import NamedTuple

from .history import Attempt, History, Typed
from .model import Block, Version, nodes
from .paths import Path, paths
from .values import ARGUMENTS, Type, Unreadable, Value, leaves, read


class Finding(NamedTuple):
    rule: str
    text: str


def judge(history: History) -> Finding | None:
    """The first rule that is broken. Only a finding of `ends` can go away with time."""
    effects = [act for act in history.acts if act.is_effect]
    if twice := [step for step, count in Counter(act.step for act in effects).items() if count > 1]:
        return Finding("once", f"{twice[0]} took effect more than once")
    if undone := [act.step for act in effects if act.result != "ok"]:
        return Finding("once", f"{undone[0]} failed or was declined, but its writes were committed")
    if text := next(_changed_arguments(history), None):
        return Finding("arguments", text)
    if text := next(_misread_values(history), None):
        return Finding("values", text)

    bound = {act.step for act in history.acts[history.continued_at :] if act.is_effect}
    fitting = [path for version in _versions(history) for path in paths(history, version) if path.effects >= bound]
    if not fitting:
        return Finding("path", f"no path has the effects {sorted(bound)} with the inputs that they used")
    if text := next(_effects_after_undo(history), None):
        return Finding("undo", text)

    finals = {(one.result, one.value) for one in history.answers if one.result in ("ok", "declined")}
    fitting = [path for path in fitting if finals <= {path.answer}]
    if not fitting or (finals and history.state != "completed"):
        return Finding("answer", f"{sorted(finals)} is not the recorded end of a path with these effects")
    for answer in history.answers:
        has_acted = any(act.is_effect for act in history.acts[: answer.acts_before_next])
        if answer.result == "error" and has_acted:
            return Finding("answer", f"a step has acted, but the caller was told that the call failed: {answer.value}")
    reason = _why_unfinished(history, fitting, bool(finals))
    return Finding("ends", reason) if reason else None


def _changed_arguments(history: History) -> Iterator[str]:
    for at, act in enumerate(history.acts):
        for attempt in history.attempts + history.inner_attempts:
            passed = attempt.passed.get(act.step, {}) if act.is_effect and attempt.acts_before > at else {}
            for source, value in act.inputs.items():
                if passed.get(source, value) == value:
                    continue
                if value not in _skipped_results(history, attempt, at) | _removed_results(history, attempt, at):
                    yield f"{act.step} acted with {source} = {value}, but a later attempt passes {passed[source]}"


def _removed_results(history: History, attempt: Attempt, at: int) -> set[str]:
    """What a step gave before an act, if a deploy has removed that step, and this attempt only replays the act.

    Such code can't pass it: `map`, for one, raises the next refusal in place of a removed one. It learns only at its
    end that it has diverged, and the rule `answer` keeps it from finishing before an operator continues it.
    """
    how, name = history.case.deploy or ("", "")
    number = next((number for number, one in enumerate(history.attempts) if one is attempt), None)
    if how != "remove" or number is None or history.version(number).code == history.case.code:
        return set()
    if any(act.step == history.acts[at].step and act.attempt == number for act in history.acts):
        return set()
    return {act.value for act in history.acts[:at] if act.step.partition("#")[0] == name}


def _skipped_results(history: History, attempt: Attempt, at: int) -> set[str]:
    """The results and refusals from before an act whose steps the operator has since let this attempt skip."""
    if history.continued_at is None or not at < history.continued_at <= attempt.acts_before:
        return set()
    skipped = {step for one in history.attempts for step in one.called} - attempt.called
    return {act.value for act in history.acts[:at] if act.step in skipped}


def _read(written: Typed, reader: Type) -> Value | None:
    with suppress(Unreadable):
        return read(written.value, written.type, reader, may_lose=written.name != ARGUMENTS)
    return None


def _misread_values(history: History) -> Iterator[str]:
    for received in history.received:
        name, got = received.name, leaves(received.value, received.name, sorts_sets=True).items()
        stored = [_read(one, received.type) for one in history.written if one.name == name]
        right = [leaves(value, name, sorts_sets=True).items() for value in stored if value]
        if not right:
            yield f"the type of {name} does not fit what was stored, but the code got {received.value}"
        elif got not in right:
            nearest = right[min((len(one ^ got), at) for at, one in enumerate(right))[1]]
            yield f"the code got {dict(sorted(got - nearest))} in place of {dict(sorted(nearest - got))}"


def must_roll_back(history: History) -> bool:
    """Whether the call is held for its code, and the deployed types really can't read one of its values."""
    deployed = history.case.types(is_deployed=True)
    is_held = history.held == "code" and not history.is_rolled_back
    return is_held and any(_read(one, deployed[one.name]) is None for one in history.written)


def _undos(code: Block, loops: int = 0) -> Iterator[tuple[set[str], set[str], int]]:
    """For each catch: the required steps that it guards, its own, and the number of loops around it."""
    for node in code:
        if node.op in ("on_declined", "on_error"):
            required = ([one for one in nodes(block) if not one.is_optional] for block in node.blocks)
            # A branch has the name of the step whose result it reads.
            guarded, undo = ({one.name for one in block if one.op != "if_result"} for block in required)
            yield guarded, undo, loops
        for number, block in enumerate(node.blocks):
            yield from _undos(block, loops + (node.op in ("loop", "together") and not number))


def _effects_after_undo(history: History) -> Iterator[str]:
    effects = [act.step for act in history.acts[history.continued_at :] if act.is_effect]
    for guarded, undo, loops in (one for version in _versions(history) for one in _undos(version.code)):
        undone: dict[str, str] = {}
        for step in effects:
            name, _, item = step.partition("#")
            if name in undo:
                undone[item[:loops]] = step
            elif name in guarded and item[:loops] in undone:
                yield f"{step} took effect after {undone[item[:loops]]}, which undoes its block"


def _versions(history: History) -> set[Version]:
    return {history.version(number) for number in range(len(history.attempts) or 1)}


def _may_diverge(history: History) -> bool:
    return len(_versions(history)) > 1


def _has_diverged(history: History) -> bool:
    if not _may_diverge(history):
        return False
    *earlier, last = history.attempts
    return last.has_ended and any(attempt.called - last.reached for attempt in earlier)


def _has_diverged_within_a_held_step(history: History) -> bool:
    """An inner call whose key has changed also fails the `once` step around it, and the store names that hold first."""
    around = {node.name for node in nodes(history.case.code) if node.how == "once" and node.is_unstable}
    is_held = any(step.partition("#")[0] in around for step in history.open_steps)
    return is_held and history.reason.startswith("diverged") and _has_diverged(history)


def _optional_names(history: History) -> set[str]:
    return {node.name for version in _versions(history) for node in nodes(version.code) if node.is_optional}


def _may_be_undone(history: History, step: str) -> bool:
    """R64: whether an optional step's own call has a refusal, or a required step has followed it."""
    attempts, optional = history.attempts + history.inner_attempts, _optional_names(history)
    refused = history.stored_refusals | {act.step for act in history.acts if act.result == "declined"}
    refused = {one for one in refused if one.partition("#")[0] not in optional}
    refused |= {_as_step(inner.key) for inner in history.inner_attempts if inner.is_declined}
    for attempt in (one for one in attempts if step in one.called):
        of_its_call = [one for one in attempts if one.key == attempt.key]
        called = {_as_step(name) for one in of_its_call for name in one.called}
        later = called - set(map(_as_step, attempt.ended_before[step])) - {step}
        is_followed = any(one.partition("#")[0] not in optional for one in later)
        if is_followed or called & refused or any(one.is_declined for one in of_its_call):
            return True
    return False


def _as_step(key: str) -> str:
    return key.rpartition(":")[2]


def _why_unfinished(history: History, fitting: list[Path], is_answered: bool) -> str | None:
    if history.open_calls:
        return f"the inner calls {sorted(history.open_calls)} stay open"
    if history.state == "absent":
        if any(act.is_effect for act in history.acts):
            return "the key is free although a step has acted"
        if history.is_accepted:
            return "the key is free although the caller was told that the call goes on"
        return "the caller's retries get no result" if history.case.caller_retries else None
    if history.state != "completed":
        if history.held == "diverged":
            return None if _has_diverged(history) else "it is held as diverged, but has not diverged"
        if history.held == "step" and _has_diverged_within_a_held_step(history):
            return None
        return f"it stays {history.state}, and `held` is {history.held}"
    if not is_answered:
        return "it is completed, but a retry gets no result"
    # Code that no longer calls an optional step can't run it, but the step must stay listed.
    excused = history.queued - history.attempts[-1].reached if _may_diverge(history) else set()
    excused |= {step for step in history.held_steps if _may_be_undone(history, step)}
    left = min((path.left - excused for path in fitting), key=len)
    return f"the optional steps {sorted(left)} never ran" if left else None
