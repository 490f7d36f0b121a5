"""What happened to one request: the judge's input."""

from __future__ import annotations

import time
from dataclasses import dataclass, field

from .model import Case, Version, View
from .values import Type, Value


@dataclass
class Act:
    """One run of a step's function."""

    step: str
    #: What the provider answered, even if the answer was lost: `ok`, `declined`, or `error` if it did nothing.
    result: str
    value: str
    is_effect: bool
    inputs: View = field(default_factory=dict)
    attempt: int = 0
    time: float = field(default_factory=time.monotonic)


@dataclass
class Attempt:
    #: The steps that it has called, and those of them that it called before any had failed.
    called: set[str] = field(default_factory=set)
    reached: set[str] = field(default_factory=set)
    has_failed: bool = False
    has_ended: bool = False
    #: How many acts preceded it.
    acts_before: int = 0
    #: The arguments of each step that it has called.
    passed: dict[str, View] = field(default_factory=dict)
    #: The steps whose result or refusal it has got, and for each step those that it had got before it called that one.
    ended: set[str] = field(default_factory=set)
    ended_before: dict[str, set[str]] = field(default_factory=dict)
    #: The key of its call. That of an inner call is the outer key, a colon, and its name as a step.
    key: str = ""
    #: It has ended with a refusal.
    is_declined: bool = False


@dataclass
class Typed:
    """A value of a generated type, with the name of its declaration."""

    name: str
    type: Type
    value: Value


@dataclass
class Answer:
    result: str
    value: str
    #: How many acts preceded the next call, if there was one.
    acts_before_next: int | None = None


@dataclass
class History:
    case: Case
    acts: list[Act] = field(default_factory=list)
    attempts: list[Attempt] = field(default_factory=list)
    answers: list[Answer] = field(default_factory=list)
    #: The request's `state`, `held` and `reason` in the store, and the steps that its record shows as indeterminate.
    state: str = "absent"
    held: str | None = None
    reason: str = ""
    open_steps: set[str] = field(default_factory=set)
    #: Its steps that are listed as indeterminate, and those of them whose own call is one of `held_calls`.
    queued: set[str] = field(default_factory=set)
    held_steps: set[str] = field(default_factory=set)
    #: The keys of the completed calls, its own and inner ones, that are held for a step.
    held_calls: set[str] = field(default_factory=set)
    #: How many acts preceded an operator's last `continue`.
    continued_at: int | None = None
    #: The last attempt before the first `continue`. The operator has fixed the code, so its ids no longer change.
    fixed_at: int | None = None
    #: The attempts of the calls that it makes, and the keys of those calls that are open in the store.
    inner_attempts: list[Attempt] = field(default_factory=list)
    open_calls: set[str] = field(default_factory=set)
    #: For each position among the results of a `together`, the lanes that some attempt has seen there.
    positions: dict[str, set[int]] = field(default_factory=dict)
    #: What the code has handed to the SDK, and what it has got from it.
    written: list[Typed] = field(default_factory=list)
    received: list[Typed] = field(default_factory=list)
    #: The old types are back, because the call was held.
    is_rolled_back: bool = False
    #: The steps that were told to wait for their outcome.
    waited: set[str] = field(default_factory=set)
    #: The steps of `held_calls` that are stored as refused. So is a waiting read that has lost a race.
    stored_refusals: set[str] = field(default_factory=set)
    #: A caller was told that the call goes on without it.
    is_accepted: bool = False

    def version(self, attempt: int) -> Version:
        return self.case.version(attempt if self.fixed_at is None else min(attempt, self.fixed_at))
