"""What surrounds one request: its providers, its faults and the types that are deployed."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Coroutine
from random import Random
from typing import Any, Protocol

from runner.cluster import Json

from .history import Act, History, Typed
from .model import END, Case, View
from .process import Lane
from .values import ARGUMENTS, Type, Unreadable, Value, read, sample

Work = Coroutine[Any, Any, None]


class Host(Protocol):
    async def await_kill(self, lane: Lane) -> None:
        """Raises `Exited`, or returns if no kill is left."""

    async def insist(self, op: str, **members: Any) -> Json:
        """Repeats a command until a driver lives to answer it."""

    def spawn(self, work: Work) -> None:
        """Runs a part of an attempt in the background."""

    def serve(self, argument: str, attempt: Callable[[Lane], Work]) -> None:
        """Says who takes the attempts that have this argument."""


class World:
    def __init__(self, case: Case, key: str, host: Host) -> None:
        self.history = History(case)
        self.key = key
        self.host = host
        self.operation = f"typed-{key}" if case.declarations else "durable"
        self.inner_keys: set[str] = set()
        self.faults = list(case.faults)
        self.trace: list[str] = []
        #: The steps that a live driver is calling.
        self.running: Counter[str] = Counter()
        #: Only the database knows which of these are effects.
        self.transactions: list[Act] = []
        self.by_provider_key: dict[str, Act] = {}
        #: The steps that have waited for an outcome which is there by now.
        self.arrived: set[str] = set()

    def next_command(self) -> str:
        """How the caller makes its next request."""
        case = self.history.case
        if not self.history.answers:
            return "start" if case.is_started else "durable"
        return "result" if case.extension == "later" and not case.caller_retries else "durable"

    def take_fault(self, name: str) -> str:
        at = next((at for at, (target, _) in enumerate(self.faults) if target == name), None)
        return "" if at is None else self.faults.pop(at)[1]

    def act(self, kind: str, step: str, key: str, fault: str, inputs: View, attempt: int) -> Act:
        acts = self.history.acts
        parity = Random(f"{self.history.case.seed} {step} {attempt}").choice(("odd", "even"))
        act = Act(step, "ok", f"{self.key}.{len(acts)}.{parity}", False, dict(inputs), attempt)
        if fault in ("no_effect", "throw_before", "kill_before"):
            act.result = "error"
        elif kind == "resend" and (first := self.by_provider_key.setdefault(key, act)) is not act:
            act.result, act.value = first.result, first.value
        elif fault in ("decline", "decline_after"):
            act.result = "declined"
        else:
            act.is_effect = kind in ("once", "resend")
        if kind == "transaction":
            act.result = "error" if fault == "throw_after" else act.result
            self.transactions.append(act)
        acts.append(act)
        return act

    def write(self, name: str, declared: Type, text: str, is_reversed: bool = False) -> Value:
        """A value for the driver to hand to its SDK, with `text` as its `id`."""
        value = sample(declared, f"{self.history.case.seed} {name}", is_reversed)
        value[1]["id"] = ["text", text]
        self.history.written.append(Typed(name, declared, value))
        return value

    @property
    def has_new_types(self) -> bool:
        return bool(self.history.answers) and not self.history.is_rolled_back

    def function(self, is_deployed: bool) -> Json:
        types = self.history.case.types(is_deployed)
        signature = {"parameters": types[ARGUMENTS].to_json(), "result": types[END].to_json()}
        return {"name": self.operation, "version": int(is_deployed), **signature}

    def typed_call(self) -> Json:
        """The members that a `durable` command has for a typed function. Retries send another order of members."""
        history, is_deployed = self.history, self.has_new_types
        if is_deployed:
            first = history.written[0]
            try:
                read(first.value, first.type, history.case.types(True)[ARGUMENTS], may_lose=False)
            except Unreadable:  # The new code would make another request, and rightly get a conflict.
                is_deployed = False
        declared = history.case.types(is_deployed)[ARGUMENTS]
        arguments = self.write(ARGUMENTS, declared, self.key, is_reversed=bool(history.answers))
        return {"function": self.function(is_deployed), "typed": arguments}
