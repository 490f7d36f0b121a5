"""Plays the statements of one row of endings.json through a driver. See conformance/endings.md."""

from __future__ import annotations

import asyncio
import json
import uuid
from dataclasses import dataclass
from typing import Any

from runner.cluster import Json
from runner.steps import expect
from runner.waiting import Failure, eventually

from .fixture import PRINCIPAL, Fixture
from .model import KINDS
from .process import Lane
from .scenarios import enter

#: One byte more than a result may take.
LARGE = "x" * ((1 << 20) + 1)
#: One byte more than an operation may take.
LONG_NAME = "x" * 129
#: One level more than the store takes in the data of `Later`.
DEPTH = 65
#: Within a `resend` step's window, and beyond the end of any test.
LATER_MS = 1_800_000
#: How long a call must stay without an answer while its step runs. A busy machine can only make that pass.
UNANSWERED_S = 0.3
#: The member `cents` of a result that has a shape.
CENTS = 1999


@dataclass(frozen=True)
class Statement:
    words: list[str]
    options: dict[str, str]
    #: The result of the step, as the function must see it.
    gives: str

    @staticmethod
    def parse(text: str) -> Statement:
        head, _, gives = text.partition(" -> ")
        options = dict(word.split("=") for word in head.split() if "=" in word)
        return Statement([word for word in head.split() if "=" not in word], options, gives)


class Script:
    """Every value and every error of the function is the call's key, followed by a number."""

    def __init__(self, fixture: Fixture) -> None:
        self._fixture, self._process = fixture, fixture.process
        self.key = fixture.new_key()
        self.inner_key = f"{self.key}:inner"
        #: The first value that each order had in the last attempt.
        self.first: dict[str, str] = {}
        #: The last value of each order, apart from the results of steps.
        self.last: dict[str, str] = {}
        #: The values that transactions have inserted, and whether each must be committed.
        self.rows: dict[str, bool] = {}
        self._stored: dict[str, str] = {}
        self._count = 0
        self._beside, self._beside_kind = Lane(self._process), ""

    async def play(self, statements: list[str]) -> Json:
        """Returns what the last caller gets."""
        self._call, self._lane = await enter(self._fixture, self.key)
        for text in statements:
            try:
                await self._perform(Statement.parse(text))
            except Failure as failure:
                raise Failure(f"at `{text}`: {failure}") from None
        return await self._call

    async def _perform(self, statement: Statement) -> None:
        verb, *rest = statement.words
        if verb in KINDS and "inside" not in statement.options:
            for item in range(int(statement.options.get("times", 1))):
                await self._step(self._lane, statement, str(item or ""))
        elif verb == "beside":
            await self._step_beside(Statement(rest, statement.options, statement.gives))
        elif verb == "spawn":
            is_asking = self._process.event(self._beside.id)
            await self._order(self._lane, "spawn", lane=self._beside.id)
            await is_asking
        elif verb == "forget":
            self._acting, self._beside_kind = self._process.event(self._beside.id), rest[0]
            await self._order(self._lane, "forget", lane=self._beside.id, **self._describe(rest[0], statement))
        elif verb in ("map", "call", *KINDS):
            order = self._block_order(verb, rest, statement)
            if kind := statement.options.get("inside"):
                step = {"do": "step", **self._describe(kind, statement), "inside": [order]}
                order = self._in_block(step, self._answer("return", statement, kind))
                self.rows = {value: is_kept and "skipped" not in rest for value, is_kept in self.rows.items()}
            self._check(await self._order(self._lane, "block", orders=[order]), statement)
        elif verb == "added":
            event = await self._order(self._lane, "added", name=rest[0], item="")
            expect(f"in {event}", event["value"] if event["result"] == "ok" else event["result"], statement.gives)
        elif verb == "label":
            await self._order(self._lane, "label", name="stage", value=f"{self.key}.{rest[0]}")
        elif verb == "woken":
            answer = await self._fixture.api("wake", labels={"stage": f"{self.key}.{rest[0]}"})
            expect(f"the calls in {answer}", int(answer.get("woken", 0)), 1)
        elif verb == "taken":
            await self._take_inner_key(rest[0])
        elif verb == "operator":
            await self._operate(rest[0])
        elif verb == "again":
            await self._again(statement)
        elif verb == "answered":
            await asyncio.wait([self._call])
        elif verb == "unanswered":
            await asyncio.sleep(UNANSWERED_S)
            expect("whether the caller has an answer", self._call.done(), False)
        elif not self._call.done():
            self._lane.end(**self._answer(verb, statement))

    async def _order(self, lane: Lane, /, do: str, **members: Any) -> Json:
        """A panic may unwind the whole function, which then has no next event."""
        event = lane.order(do, **members)
        if do == "panic":
            await asyncio.wait([event, self._call], return_when=asyncio.FIRST_COMPLETED)
            return event.result() if event.done() else {"event": "next", "result": "error"}
        return await event

    def _answer(self, do: str, statement: Statement, kind: str = "") -> Json:
        self._count += 1
        value = f"{self.key}.{self._count}."
        if "large" in statement.words:
            value = LARGE
        elif "shape" in statement.options:
            value = json.dumps({"id": value, "cents": CENTS})
        self.first.setdefault(do, value)
        if do != "return" or not kind:
            self.last[do] = value
        if kind == "transaction":
            self.rows[value] = do == "return"
        wrap = {"wrap": statement.options["wrap"]} if "wrap" in statement.options else {}
        delay = {"ms": LATER_MS} if do == "later" or "delayed" in statement.words else {}
        return {"do": do, "value": value, **wrap, **delay, **({"depth": DEPTH} if "deep" in statement.words else {})}

    def _describe(self, kind: str, statement: Statement, item: str = "") -> Json:
        self._count += 1
        name = LONG_NAME if "misnamed" in statement.words else statement.options.get("as", f"step-{self._count}")
        step: Json = {"kind": kind, "name": name, "item": item, "optional": "optional" in statement.words}
        if "checked" in statement.words:
            step["settles_after_ms"] = LATER_MS
        if "shape" in statement.options:
            step["shape"] = statement.options["shape"]
        return step

    async def _step(self, lane: Lane, statement: Statement, item: str = "") -> None:
        kind, do, *_ = statement.words
        step = self._describe(kind, statement, item)
        event = await self._order(lane, "step", **step)
        if do == "skipped" and event["event"] == "act":
            raise Failure("the step's function ran")
        if do != "skipped":
            expect(f"in {event}", event["event"], "check" if "asked" in statement.words else "act")
            if do == "starts":
                self._beside_kind = kind
                return
            event = await self._order(lane, **(answer := self._answer(do, statement, kind)))
            self._stored[step["name"]] = answer["value"]
        self._check(event, statement)
        if event["result"] in ("ok", "declined") and not step["optional"]:
            self._check_value(step, event)

    def _check(self, event: Json, statement: Statement) -> None:
        is_plain = statement.words[1:2] == ["return"] and statement.words[0] in KINDS
        if gives := statement.gives or ("ok" if is_plain else ""):
            expect(f"in {event}", event.get("result"), gives)

    def _check_value(self, step: Json, event: Json) -> None:
        stored = self._stored.get(step["name"])
        if "shape" not in step or stored is None:
            return expect("the step's value", event.get("value"), stored)
        members, got = json.loads(stored), json.loads(event["value"])
        for name in {"id", *(members.keys() & got.keys())}:
            expect(f"the member {name}", got.get(name), members[name])

    async def _step_beside(self, statement: Statement) -> None:
        if statement.words[0] in KINDS:
            return await self._step(self._beside, statement)
        if statement.words[0] == "rethrow":
            return self._beside.end("rethrow")
        own = dict(self.last)
        answer = self._answer(statement.words[1], statement, self._beside_kind)
        self.last |= own  # The function's own ending stands.
        if statement.words[0] == "ends":
            return self._check(await self._order(self._beside, **answer), statement)
        await asyncio.wait([self._acting, self._call], return_when=asyncio.FIRST_COMPLETED)
        if not self._acting.done():
            raise Failure(f"the step has not run, and the caller got {self._call.result()}")
        self._beside.end(**answer)

    def _in_block(self, order: Json, answer: Json | None = None) -> Json:
        def listen(event: Json) -> None:
            if event["event"] == "act" and answer:
                Lane(self._process, event["id"]).end(**answer)

        self._process.listeners[name := uuid.uuid4().hex] = listen
        return {"id": name, **order}

    def _block_order(self, verb: str, rest: list[str], statement: Statement) -> Json:
        if verb in KINDS:
            step = {"do": "step", **self._describe(verb, statement)}
            return self._in_block(step, self._answer("return", statement, verb))
        return self._map(rest) if verb == "map" else self._inner_call(*rest)

    def _map(self, endings: list[str]) -> Json:
        plain = Statement([], {}, "")
        steps = [({"do": "step", **self._describe("resend", plain)}, self._answer(do, plain)) for do in endings]
        self.last = {**self.last, **self.first}
        lanes = [[self._in_block(*step)] for step in steps]
        return self._in_block({"do": "together", "how": "map", "limit": 0, "lanes": lanes, "then": [[]] * len(lanes)})

    def _inner_call(self, kind: str, do: str) -> Json:
        async def run(lane: Lane) -> None:
            await self._step(lane, Statement([kind, do], {}, ""))
            lane.end("return" if do == "return" else "rethrow", "inner")

        def start(lane: Lane) -> None:
            self._inner = asyncio.create_task(run(lane))

        if do != "skipped":
            self._fixture.functions[self.inner_key] = start
        else:  # An attempt then finishes the call, which the row must not expect.
            self._fixture.functions[self.inner_key] = lambda lane: lane.end("return", "inner")
        return self._in_block({"do": "call", "key": self.inner_key, "principal": PRINCIPAL})

    async def _take_inner_key(self, how: str) -> None:
        """Uses the inner call's key beforehand, so that the inner call gets an answer without a result."""
        fixture, argument = self._fixture, f"{self.inner_key}:other" if how == "reused" else self.inner_key
        fixture.functions[argument] = lambda lane: lane.end("return", LARGE if how == "large" else "earlier")
        await fixture.call(self.inner_key, argument=argument)
        if how == "expired":
            record = await fixture.record(self.inner_key)
            answer = await fixture.api("forget", record=record["record"], reason="a test")
            expect(f"the error in {answer}", answer.get("code"), None)

    async def _operate(self, verb: str) -> None:
        async def are_steps_recorded() -> None:
            records = (await self._fixture.api("list", state="in_progress", page_size=1000))["records"]
            expect("the open steps", [one for one in records if one.get("step_of", {}).get("key") == self.key], [])

        await eventually(are_steps_recorded)
        if not (name := (await self._fixture.record(self.key)).get("record")):
            raise Failure("the key is free")
        options: Json = {"stored_principal": True} if verb == "cancel" else {} if verb == "wake" else {"reason": "test"}
        answer = await self._fixture.api(verb, record=name, **options)
        expect(f"the error in {answer}", answer.get("code"), None)

    async def _again(self, statement: Statement) -> None:
        done = await self._call
        expect(f"in {done}", done["result"], "pending")
        self.first, self.last = {}, {do: value for do, value in self.last.items() if do in ("decline", "needs_person")}
        if "skipped" in statement.words:
            self._call = asyncio.ensure_future(self.repeat(**statement.options))
        else:
            self._call, self._lane = await eventually(lambda: enter(self._fixture, self.key))

    async def repeat(self, **members: str) -> Json:
        """Calls again, and fails if the function runs."""
        entered: list[Lane] = []

        def refuse(lane: Lane) -> None:
            entered.append(lane)
            lane.end("throw", "the function must not run")

        self._fixture.functions[members.get("argument", self.key)] = refuse
        done = await self._fixture.call(self.key, **members)
        expect("the attempts of a retry", len(entered), 0)
        return done
