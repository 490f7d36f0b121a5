"""Deploys a step behind `added` at every place, with calls stopped at every place. See conformance/handlers.md."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from dataclasses import dataclass
from itertools import product
from random import Random

from runner.cluster import Json
from runner.steps import expect
from runner.waiting import WAIT_S, Failure, eventually

from .fixture import Fixture
from .model import END, KINDS, Node
from .process import Lane
from .scenarios import enter
from .script import LATER_MS

STEPS = 3
CALLS_AT_ONCE = 16
NEW = "new"
#: Longer than a call may take. With the default of 5 s, a busy machine could end an attempt at an unplanned place.
LEASE_MS = int(3 * WAIT_S * 1000)
#: The orders that end an attempt in a step, and leave it to the next one without a verdict.
FAILURES = {
    "retry": ("later", "later", "throw"),
    "once": ("no_effect",),
    "resend": ("no_effect", "throw", "later"),
    "transaction": ("throw",),
}

#: Where an attempt ends: a step's name or `END`, and `before` or one of `FAILURES`.
Stop = tuple[str, str]


@dataclass(frozen=True)
class Deploy:
    old: tuple[Node, ...]
    #: The new step comes before the old one with this index, or replaces it.
    place: int
    replaces: bool
    new: Node
    item: str
    #: For each attempt, whether it has the new code, and where it stops. Any further one has it, and doesn't stop.
    attempts: tuple[tuple[bool, Stop | None], ...]

    def code(self, takes_new: bool) -> tuple[Node, ...]:
        return (*self.old[: self.place], self.new, *self.old[self.place + self.replaces :]) if takes_new else self.old

    def __str__(self) -> str:
        steps = [f"{'optional ' * one.is_optional}{one.op} {one.name}" for one in (*self.old, self.new)]
        how = "in place of" if self.replaces else "before"
        return f"{', '.join(steps[:-1])}; {steps[-1]} {how} step {self.place}; new code and stops {self.attempts}"


def generate(seed: int) -> Iterator[Deploy]:
    """Every edit with every stop, and every other one with a rollback. The seed chooses the kinds and failures."""
    random = Random(f"deploys {seed}")

    def step(name: str) -> Node:
        kind = random.choice(KINDS)
        return Node(kind, name, is_optional=kind in ("once", "resend") and random.random() < 0.25)

    def stops(code: tuple[Node, ...]) -> list[Stop]:
        inside = [(one.name, "no_effect" if one.is_optional else random.choice(FAILURES[one.op])) for one in code]
        return [*((one.name, "before") for one in code), *inside, (END, "before")]

    edits = [(place, False) for place in range(STEPS + 1)] + [(place, True) for place in range(STEPS)]
    for number, ((place, replaces), at) in enumerate(product(edits, range(2 * STEPS + 1)), seed):
        old, new = tuple(step(f"s{one}") for one in range(STEPS)), step(NEW)
        rollback = ((True, random.choice(stops((new, *old[place:])))), (False, None)) * (number % 2)
        yield Deploy(old, place, replaces, new, random.choice(("", "7")), ((False, stops(old)[at]), *rollback))


class _Call:
    def __init__(self, fixture: Fixture, deploy: Deploy) -> None:
        self._fixture, self.deploy, self.key = fixture, deploy, fixture.new_key()
        #: The steps that the store knows of, and those that the last attempt has reached.
        self._begun, self._reached = set[str](), list[str]()
        #: The effects by step, in their order. A provider takes each key once.
        self._effects: dict[str, set[str]] = {}
        self._count = 0
        self._failure: Failure | None = None
        self.is_held = False
        #: The kinds of the required steps that ran after an optional one had failed. None until one has.
        self._after_failure: set[str] | None = None

    async def finish(self) -> None:
        is_first = True
        for has_new_code, stop in (*self.deploy.attempts, (True, None)):
            call, lane = await eventually(lambda: enter(self._fixture, self.key))
            await self._attempt(lane, has_new_code, stop, is_first)
            done, record = await call, await self._fixture.record(self.key)
            if record["state"] != "completed":
                must_be_held = not has_new_code and NEW in self._begun
                expect(f"why it is held, after {done}", record.get("held"), "diverged" if must_be_held else None)
                self.is_held |= must_be_held
            if done["result"] == "ok":
                self._fixture.functions[self.key] = self._run_optional_steps
                return await self._continue_if_held(record)
            if not (stop or self.is_held):
                raise Failure(f"an attempt that nothing has stopped ends with {done}")
            if is_first := record["state"] == "absent":
                self._begun.clear()
            else:
                await self._fixture.api("wake", record=record["record"])
        raise Failure("the new code does not finish it")

    async def _continue_if_held(self, record: Json) -> None:
        """R64: a person decides about an optional step that a required one has followed."""
        is_held, later = record.get("held") == "step", self._after_failure or set()
        # The store need not learn of a read that only the result follows.
        if later != {"retry"}:
            expect(f"whether it is held for an optional step before {sorted(later)}", is_held, bool(later))
        if is_held:
            await self._fixture.api("continue", record=record["record"], reason="nothing undoes a step")

    def _run_optional_steps(self, lane: Lane) -> None:
        async def run() -> None:
            try:
                await self._attempt(lane, True, None, False, has_result=True)
            except Failure as failure:
                self._failure = failure
                lane.end("throw", "the test has failed")

        self._task = asyncio.create_task(run())

    async def _attempt(
        self, lane: Lane, has_new_code: bool, stop: Stop | None, is_first: bool, has_result: bool = False
    ) -> None:
        deploy, self._reached, reads = self.deploy, [], set[str]()
        code = [*deploy.old, Node(END, END)]
        for at in range(len(code) + 1):
            if has_new_code and at == deploy.place and await self._ask(lane, has_result):
                code = [*deploy.code(True), code[-1]]
            if stop == ((node := code[at]).name, "before"):
                return lane.end("throw", "the function is stopped")
            if node.op == END:
                return lane.end("return", "done")
            do = stop[1] if stop and stop[0] == node.name else "return"
            result = await self._step(lane, node, do)
            self._reached.append(node.name)
            # In a first attempt, the store learns of a read only with the next write.
            reads.add(node.name)
            if not (is_first and node.op == "retry" and do != "later") and result != "refused":
                self._begun |= reads
            if result != "ok":
                return lane.end("rethrow")

    async def _ask(self, lane: Lane, has_result: bool) -> bool:
        event = await lane.order("added", name=NEW, item=self.deploy.item)
        is_right = NEW in self._begun or (not has_result and self._begun <= set(self._reached))
        answer = "yes" if is_right else "no"
        expect(f"the answer after {self._reached} of {sorted(self._begun)}, in {event}", event.get("value"), answer)
        return is_right

    async def _step(self, lane: Lane, node: Node, do: str) -> str:
        item = self.deploy.item * (node.name == NEW)
        event = await lane.order("step", kind=node.op, name=node.name, item=item, optional=node.is_optional)
        if event["event"] != "act":
            return "ok" if event["result"] == "ok" else "refused"
        if node.is_optional and do == "no_effect":
            self._after_failure = set()
        elif not node.is_optional and self._after_failure is not None:
            self._after_failure.add(node.op)
        self._count += 1
        value = f"{self.key}.{self._count}"
        if (do == "return" and node.op != "retry") or (node.op == "resend" and do != "no_effect"):
            self._effects.setdefault(node.name, set()).add(event.get("key") or value)
        return str((await lane.order(do, value=value, **({"ms": LATER_MS} if do == "later" else {})))["result"])

    async def has_steps_left(self) -> bool:
        steps = (await self._fixture.record(self.key)).get("steps") or ()
        return not self._failure and any(one["state"] != "completed" for one in steps)

    def judge(self) -> None:
        if self._failure:
            raise self._failure
        expect("the steps with two effects", [name for name, keys in self._effects.items() if len(keys) > 1], [])
        path = [one for one in self.deploy.code(NEW in self._reached) if one.op != "retry"]
        expect("the effects", sorted(self._effects), sorted(one.name for one in path))
        required = [one.name for one in path if not one.is_optional]
        expect("their order", [name for name in self._effects if name in required], required)


async def check(fixture: Fixture, seed: int) -> tuple[dict[Deploy, str], int, int]:
    """Returns what is wrong, the number of calls, and how many a rollback has held. No worker may be running."""
    calls, wrong = [_Call(fixture, one) for one in generate(seed)], dict[Deploy, str]()
    slots = asyncio.Semaphore(CALLS_AT_ONCE)

    async def finish(call: _Call) -> None:
        async with slots:
            try:
                await asyncio.wait_for(call.finish(), 2 * WAIT_S)
            except (Failure, TimeoutError) as failure:
                wrong[call.deploy] = str(failure) or "timed out"
                if (record := await fixture.record(call.key)).get("durable"):
                    await fixture.api("stop", record=record["record"], reason="its test is over")

    async def run_optional_steps() -> None:
        await fixture.process.command("pass")
        left[:] = [call for call in left if await call.has_steps_left()]
        expect("the calls with optional steps left", [str(call.deploy) for call in left], [])

    async def set_lease(lease_ms: int | None) -> None:
        answer = await fixture.api("policy/set", policy={"lease_ms_default": lease_ms})
        expect("the policy's error", answer.get("detail"), None)

    await set_lease(LEASE_MS)
    await asyncio.gather(*map(finish, calls))
    left = [call for call in calls if call.deploy not in wrong]
    await eventually(run_optional_steps)
    await set_lease(None)
    for call in calls:
        try:
            call.judge()
        except Failure as failure:
            wrong.setdefault(call.deploy, str(failure))
    return wrong, len(calls), sum(call.is_held for call in calls)
