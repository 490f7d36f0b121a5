"""One checkout that any driver of conformance/handlers.md can run, and the points at which its calls are cut off."""

from __future__ import annotations

import asyncio
import sys
import uuid
from collections import defaultdict
from collections.abc import Awaitable, Callable, Iterable, Iterator
from dataclasses import asdict, dataclass
from typing import Any

from kit import ROOT, SEMEL

sys.path.append(str(ROOT / "conformance/clients"))

from handlers.fixture import PRINCIPAL, Fixture
from handlers.process import Exited, Lane
from runner.driver import discover
from runner.steps import expect
from runner.waiting import bounded, eventually

Json = dict[str, Any]

PROGRAMS = discover(ROOT, SEMEL, "handlers.json", "handler_driver")
#: More would let leases lapse on a busy machine.
CALLS_AT_ONCE = 6
KINDS = {
    "price": "retry",
    "order": "transaction",
    "charge": "resend",
    "parcel": "once",
    "stock": "retry",
    "mail": "resend",
    "undo": "resend",
    "invoice": "resend",
    "ledger": "transaction",
}
#: `bill` is an inner call, and `mail` is optional. A refusal leads to `undo`.
CHECKOUT = ("price", "order", "charge", "bill", "parcel", "stock", "mail")
BILL = ("invoice", "ledger")
SETTLES_AFTER_MS = 1000
WAIT_MS = 1_800_000


@dataclass(frozen=True)
class Cut:
    """How the first SDK leaves a call.

    `during` and `before` kill it after and before the step's effect, and `after` once the function has the result.
    `unreported` kills it between a commit and its report. `fails` and `waits` end the attempt.
    `started` only records the call, and `finished` runs all of it.
    """

    how: str
    step: str = ""
    declined: str = ""
    #: The words that both drivers must support.
    needs: tuple[str, ...] = ()
    is_checked: bool = False

    def __str__(self) -> str:
        words = (self.step, self.how, self.declined and f"{self.declined}-declined", "checked" * self.is_checked)
        return "-".join(filter(None, (*words, *self.needs)))


def cuts() -> Iterator[Cut]:
    for step in ("price", "order", "charge", "parcel", "stock", "mail"):
        yield Cut("during", step)
        if step not in ("price", "order"):  # Without an effect, a failure frees the key.
            yield Cut("fails", step)
    yield from (Cut("after", step) for step in ("order", "charge", "parcel", "mail"))
    yield from (Cut("during", "undo", declined) for declined in ("price", "order", "charge", "parcel"))
    yield from (Cut("finished"), Cut("finished", declined="charge"), Cut("unreported", "order"))
    yield Cut("unreported", "order", declined="order")
    yield from (Cut(how, "charge", needs=("context",)) for how in ("during", "fails"))
    yield Cut("started", needs=("context", "later"))
    for how, step in [("during", "invoice"), ("fails", "invoice"), ("fails", "ledger"), ("during", "parcel")]:
        yield Cut(how, step, needs=("calls",))
    yield Cut("during", "undo", "invoice", needs=("calls",))
    for step in ("charge", "parcel"):
        yield from (Cut(how, step, needs=("later",), is_checked=True) for how in ("before", "during", "fails", "waits"))
    yield from (Cut("waits", step, needs=("later",)) for step in ("price", "charge", "stock"))
    yield Cut("waits", "invoice", needs=("calls", "later"))


class Call:
    """Plays the function and the providers for one key, and notes what they see."""

    def __init__(self, fixture: Fixture, cut: Cut, finisher: str) -> None:
        self._fixture, self.cut, self.finisher = fixture, cut, finisher
        self.key = f"{finisher}-{cut}"
        self.inner_key = f"{self.key}-bill"
        self.context = {"context": "Zoë's tenant"} if "context" in cut.needs else {}
        self.is_handed_over = False
        #: Set when the call stays where it is until the first SDK is killed.
        self.is_stuck = asyncio.Event()
        self.may_commit = asyncio.Event()
        #: By step: the values of its effects, of its uncommitted ones too, and those that the function was given.
        self.effects: defaultdict[str, list[str]] = defaultdict(list)
        self.given: defaultdict[str, set[str]] = defaultdict(set)
        self.provider_keys: defaultdict[str, set[str]] = defaultdict(set)
        self.contexts: list[str | None] = []
        #: The steps whose function or check the second SDK has run.
        self.resumed: list[str] = []
        self.attempts: list[asyncio.Task[None]] = []
        fixture.functions[self.key] = lambda lane: self._start(lane, True)
        fixture.functions[self.inner_key] = lambda lane: self._start(lane, False)

    def save(self) -> Json:
        """What the function and the providers have seen, for a fixture."""
        return {
            "cut": asdict(self.cut),
            "finisher": self.finisher,
            "contexts": self.contexts,
            "effects": self.effects,
            "given": {step: sorted(values) for step, values in self.given.items()},
            "provider_keys": {step: sorted(keys) for step, keys in self.provider_keys.items()},
        }

    @classmethod
    def load(cls, fixture: Fixture, saved: Json) -> Call:
        call = cls(fixture, Cut(**saved["cut"] | {"needs": tuple(saved["cut"]["needs"])}), saved["finisher"])
        call.contexts += saved["contexts"]
        call.effects |= saved["effects"]
        call.given |= {step: set(values) for step, values in saved["given"].items()}
        call.provider_keys |= {step: set(keys) for step, keys in saved["provider_keys"].items()}
        return call

    def path(self) -> list[str]:
        """The steps of the whole call, in their order."""
        inner = BILL if "calls" in self.cut.needs else ()
        steps = [step for one in CHECKOUT for step in (inner if one == "bill" else [one])]
        return [*steps[: steps.index(self.cut.declined) + 1], "undo"] if self.cut.declined else steps

    def _start(self, lane: Lane, is_outer: bool) -> None:
        if is_outer:
            self.contexts.append(lane.entry.get("context"))
        self.attempts.append(asyncio.create_task(self._attempt(lane, is_outer)))

    async def _attempt(self, lane: Lane, is_outer: bool) -> None:
        try:
            values = []
            if is_outer:
                await lane.order("label", name="order", value=self.key)
            for step in CHECKOUT if is_outer else BILL:
                if step == "bill" and "calls" not in self.cut.needs:
                    continue
                event = await (self._bill(lane) if step == "bill" else self._step(lane, step))
                if event["result"] == "declined" and is_outer:
                    is_undone = (await self._step(lane, "undo"))["result"] == "ok"
                    return lane.end("decline", event["value"]) if is_undone else lane.end("rethrow")
                if event["result"] != "ok":
                    return lane.end("rethrow")
                values += [event["value"]] * (step != "mail")
            lane.end("return", " ".join(values))
        except Exited:
            pass

    async def _bill(self, lane: Lane) -> Json:
        events: list[Json] = []
        lane.process.listeners[name := uuid.uuid4().hex] = events.append
        call = {"id": name, "do": "call", "key": self.inner_key, "principal": PRINCIPAL}
        await lane.order("block", orders=[call])
        return events[-1]

    async def _step(self, lane: Lane, step: str) -> Json:
        order: Json = {
            "kind": KINDS[step],
            "name": step,
            "item": "tea" * (step == "parcel"),
            "optional": step == "mail",
        }
        if self.cut.is_checked and step == self.cut.step:
            order["settles_after_ms"] = SETTLES_AFTER_MS
        event = await lane.order("step", **order)
        while event["event"] in ("act", "check"):
            if event.get("key"):
                self.provider_keys[step].add(event["key"])
            if self.is_handed_over:
                self.resumed.append(step if event["event"] == "act" else f"{step} check")
            answer = await self._act(lane, step) if event["event"] == "act" else self._look_up(step)
            event = await lane.order(**answer)
        if event["result"] in ("ok", "declined") and step != "mail":
            self.given[step].add(event["value"])
        if self._cuts_at(step) == "after":
            await self._stay(lane)
        return event

    async def _act(self, lane: Lane, step: str) -> Json:
        how, effects = self._cuts_at(step), self.effects[step]
        if how == "before":
            await self._stay(lane)
        if KINDS[step] != "resend" or not effects:
            effects.append(f"{self.key}/{step}/{len(effects)}/é")
        if how == "during":
            await self._stay(lane)
        if how == "unreported":
            self.is_stuck.set()
            await self.may_commit.wait()
        if how == "waits":
            return {"do": "later", "value": "a redirect", "ms": WAIT_MS}
        do = "throw" if how == "fails" else "decline" if step == self.cut.declined else "return"
        return {"do": do, "value": effects[-1]}

    def _look_up(self, step: str) -> Json:
        return {"do": "found", "value": self.effects[step][0]} if self.effects[step] else {"do": "not_found"}

    def _cuts_at(self, step: str) -> str:
        return self.cut.how if step == self.cut.step and not self.is_handed_over else ""

    async def _stay(self, lane: Lane) -> None:
        self.is_stuck.set()
        await lane.process.exited.wait()
        raise Exited("the first SDK was killed")


async def for_each(calls: Iterable[Call], work: Callable[[Call], Awaitable[object]]) -> None:
    slots = asyncio.Semaphore(CALLS_AT_ONCE)

    async def run(call: Call) -> None:
        async with slots:
            try:
                await work(call)
            except Exception as error:
                error.add_note(f"in the call {call.key}")
                raise

    await asyncio.gather(*map(run, calls))


async def leave(fixture: Fixture, calls: list[Call]) -> None:
    """Brings each call to its cut with the first SDK."""

    async def begin(call: Call) -> object:
        how, step = call.cut.how, call.cut.step
        done = fixture.call(call.key, "start" if how == "started" else "durable", **call.context)
        if how in ("before", "during", "after", "unreported"):
            return await bounded("the cut", call.is_stuck.wait())
        result = "pending" if step not in ("", "mail") else "declined" if call.cut.declined else "ok"
        assert (answer := await bounded("the first answer", done))["result"] == result, answer
        return answer

    async def have_committed() -> None:
        for call in unreported:
            fingerprint = bytes.fromhex(digests[call.key])
            expect(f"the receipts of {call.key}", fixture.count_receipts(fingerprint), 1)

    # A database ends a transaction that is idle for long, so those that stay open come last.
    await for_each(sorted(calls, key=lambda call: call.cut.step == "order"), begin)
    unreported = [call for call in calls if call.cut.how == "unreported"]
    digests = {call.key: (await fixture.record(call.key))["fingerprints"][0]["digest"] for call in unreported}
    fixture.relay.drops_requests = True
    for call in unreported:
        call.may_commit.set()
    await eventually(have_committed)
    await fixture.process.kill()
    fixture.relay.drops_requests = False
