"""Runs a case's attempts through a driver, plays its providers, and writes its history."""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Awaitable, Callable
from contextlib import suppress
from random import Random

from runner.cluster import Json

from .history import Act, Attempt, History
from .model import END, KINDS, Block, Case, Node, View, result_of
from .process import Exited, Lane


class Raised(Exception):
    """An error or a refusal within the handler."""

    def __init__(self, result: str, value: str) -> None:
        self.result, self.value = result, value


class World:
    """The providers and the remaining faults of one request."""

    def __init__(self, case: Case, key: str, kill: Callable[[Lane], Awaitable[None]]) -> None:
        self.history = History(case)
        self.key = key
        #: Raises `Exited`, or returns if no kill is left.
        self.kill = kill
        self.faults = list(case.faults)
        self.trace: list[str] = []
        #: The steps that a live driver is calling.
        self.running: Counter[str] = Counter()
        #: Only the database knows which of these are effects.
        self.transactions: list[Act] = []
        #: The steps whose function has ended in another way than with `NoEffect` or a refusal.
        self.may_have_acted: set[str] = set()
        self._by_provider_key: dict[str, Act] = {}

    def take_fault(self, name: str) -> str:
        at = next((at for at, (target, _) in enumerate(self.faults) if target == name), None)
        return "" if at is None else self.faults.pop(at)[1]

    def act(self, kind: str, step: str, key: str, fault: str, inputs: View, attempt: int) -> Act:
        acts = self.history.acts
        parity = Random(f"{self.history.case.seed} {step} {attempt}").choice(("odd", "even"))
        act = Act(step, "ok", f"{self.key}.{len(acts)}.{parity}", False, dict(inputs), attempt)
        if fault in ("no_effect", "throw_before", "kill_before"):
            act.result = "error"
        elif kind == "resend" and (first := self._by_provider_key.setdefault(key, act)) is not act:
            act.result, act.value = first.result, first.value
        elif fault == "decline":
            act.result = "declined"
        else:
            act.is_effect = kind in ("once", "resend")
        if kind == "transaction":
            act.result = "error" if fault == "throw_after" else act.result
            self.transactions.append(act)
        if fault not in ("no_effect", "decline"):
            self.may_have_acted.add(step)
        acts.append(act)
        return act


class Interpreter:
    """One attempt."""

    def __init__(self, world: World) -> None:
        self._world = world
        self._number = len(world.history.attempts)
        self._version = world.history.version(self._number)
        self._attempt = Attempt()
        world.history.attempts.append(self._attempt)

    async def run(self, lane: Lane) -> None:
        try:
            raised = await self._lane((*self._version.code, Node(END)), lane, "", {})
            self._attempt.has_ended = True
            self._note(f"ends: {raised.result if raised else 'ok'}")
        except Exited:
            self._note("is killed")

    def _note(self, text: str) -> None:
        self._world.trace.append(f"attempt {self._number} {text}")

    async def _lane(self, code: Block, lane: Lane, item: str, view: dict[str, str]) -> Raised | None:
        try:
            await self._block(code, lane, item, view)
        except Raised as raised:
            own = "decline" if raised.result == "declined" else "throw"
            lane.end("rethrow" if raised is lane.last_error else own, raised.value)
            return raised
        lane.end("return", result_of(view))
        return None

    async def _block(self, code: Block, lane: Lane, item: str, view: dict[str, str]) -> None:
        for node in code:
            if node.op in KINDS:
                await self._step(node, lane, item, view)
            elif node.op in ("if_result", "if_read"):
                await self._block(self._version.branch(node, view), lane, item, view)
            elif node.op == "loop":
                for one in self._version.items(node):
                    await self._block(node.blocks[0], lane, item + one, view)
            elif node.op == "fork":
                await self._fork(node, lane, item, view)
            elif node.op == "decline":
                raise Raised("declined", result_of(view))
            elif node.op == END:
                await self._end(lane)
            else:
                try:
                    await self._block(node.blocks[0], lane, item, view)
                except Raised as raised:
                    if node.op == "on_declined" and raised.result != "declined":
                        raise
                    await self._block(node.blocks[1], lane, item, view)

    async def _end(self, lane: Lane) -> None:
        if fault := self._world.take_fault(END):
            self._attempt.has_failed = True
            if fault == "kill_before":
                await self._world.kill(lane)
            raise Raised("error", "the handler failed outside its steps")

    async def _fork(self, node: Node, lane: Lane, item: str, view: dict[str, str]) -> None:
        async def follow(code: Block, inner: Lane, started: Awaitable[Json]) -> View:
            own = dict(view)
            with suppress(Exited):
                await started
                await self._lane(code, inner, item, own)
            return own

        lanes = [Lane(lane.process) for _ in node.blocks]
        starts = [lane.process.event(inner.id) for inner in lanes]
        joined = lane.order("fork", lanes=[inner.id for inner in lanes])
        for own in await asyncio.gather(*map(follow, node.blocks, lanes, starts)):
            view.update(own)
        _raise_failure(lane, await joined)

    async def _step(self, node: Node, lane: Lane, item: str, view: dict[str, str]) -> None:
        step, world = self._version.step(node, item), self._world
        self._attempt.called.add(step)
        if not self._attempt.has_failed:
            self._attempt.reached.add(step)
        world.running[step] += 1
        try:
            outcome = await self._call(node, step, lane, view)
        finally:
            world.running[step] -= 1
        value = outcome.get("value") or ""
        self._note(f"gets from {step}: {outcome['result']} {value}")
        if outcome["result"] not in ("ok", "declined"):
            self._attempt.has_failed = True
        elif not node.is_optional:
            view[step] = value
        _raise_failure(lane, outcome)
        if node.blocks and not value:
            world.history.has_guessed |= not world.history.case.is_durable and step in world.may_have_acted
            await self._block(node.blocks[0], lane, item, view)

    async def _call(self, node: Node, step: str, lane: Lane, view: View) -> Json:
        item = step.partition("#")[2]
        event = await lane.order("step", kind=node.op, name=node.name, item=item, optional=node.is_optional)
        while event["event"] == "act":
            fault = self._world.take_fault(node.name)
            act = self._world.act(node.op, step, event.get("key") or "", fault, view, self._number)
            self._note(f"runs {step}: {fault or 'no fault'}, {act.result} {act.value}")
            do = {"ok": "return", "declined": "decline", "error": "no_effect"}[act.result]
            if fault in ("kill_before", "kill_after"):
                await self._world.kill(lane)
            event = await lane.order("throw" if fault.endswith(("_before", "_after")) else do, value=act.value)
            if fault == "kill_later":
                await self._world.kill(lane)
        return event


def _raise_failure(lane: Lane, outcome: Json) -> None:
    if outcome["result"] != "ok":
        lane.last_error = Raised(outcome["result"], outcome.get("value") or "")
        raise lane.last_error
