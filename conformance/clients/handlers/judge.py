"""Judges a request's history by the rules in conformance/handlers.md."""

from __future__ import annotations

from collections import Counter
from typing import NamedTuple

from .history import History
from .model import Version, nodes
from .paths import Path, paths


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
    if step := _started_after_divergence(history):
        return Finding("diverged", f"{step} started although an earlier attempt was seen to diverge")

    bound = {act.step for act in history.acts[history.continued_at :] if act.is_effect}
    if not history.case.is_durable and _may_diverge(history):
        bound = set()
    fitting = [path for version in _versions(history) for path in paths(history, version) if path.effects >= bound]
    if not fitting:
        return Finding("path", f"no path has the effects {sorted(bound)} with the inputs that they used")

    finals = {(one.result, one.value) for one in history.answers if one.result in ("ok", "declined")}
    fitting = [path for path in fitting if finals <= {path.answer}]
    if not fitting or (finals and history.state != "completed"):
        return Finding("answer", f"{sorted(finals)} is not the recorded end of a path with these effects")
    for answer in history.answers:
        has_acted = any(act.is_effect for act in history.acts[: answer.acts_before_next])
        if history.case.is_durable and answer.result == "error" and has_acted:
            return Finding("answer", f"a step has acted, but the caller was told that the call failed: {answer.value}")
    reason = _why_unfinished(history, fitting, bool(finals))
    return Finding("ends", reason) if reason else None


def _versions(history: History) -> set[Version]:
    return {history.version(number) for number in range(len(history.attempts) or 1)}


def _may_diverge(history: History) -> bool:
    return len(_versions(history)) > 1 or history.has_guessed


def _has_diverged(history: History) -> bool:
    if not _may_diverge(history):
        return False
    *earlier, last = history.attempts
    return last.has_ended and any(attempt.called - last.reached for attempt in earlier)


def _started_after_divergence(history: History) -> str | None:
    if history.continued_at is not None:
        return None
    optional = {node.name for version in _versions(history) for node in nodes(version.code) if node.is_optional}
    effects = [act for act in history.acts if act.is_effect]
    for number, attempt in enumerate(history.attempts):
        required = {act.step for act in effects if act.attempt < number and act.step.partition("#")[0] not in optional}
        skipped = required - attempt.called if attempt.was_rejected else set()
        for act in (act for act in effects if act.attempt > number):
            is_new = not any(act.step in earlier.called for earlier in history.attempts[: act.attempt])
            if is_new and skipped - history.attempts[act.attempt].called:
                return act.step
    return None


def _why_unfinished(history: History, fitting: list[Path], is_answered: bool) -> str | None:
    if history.state == "absent":
        if any(act.is_effect for act in history.acts):
            return "the key is free although a step has acted"
        return "the caller's retries get no result" if history.case.caller_retries else None
    if history.state != "completed":
        if history.held == "diverged":
            return None if _has_diverged(history) else "it is held as diverged, but has not diverged"
        return f"it stays {history.state}, and `held` is {history.held}"
    if not is_answered:
        return "it is completed, but a retry gets no result"
    # Code that no longer calls an optional step can't run it, but the step must stay listed.
    excused = history.queued - history.attempts[-1].reached if _may_diverge(history) else set()
    left = min((path.left - excused for path in fitting), key=len)
    return f"the optional steps {sorted(left)} never ran" if left and history.case.is_durable else None
