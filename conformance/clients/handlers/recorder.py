"""Writes what one attempt does into the history, and answers its steps' functions as their providers."""

from __future__ import annotations

import asyncio
from random import Random

from runner.cluster import Json

from . import later
from .history import Attempt, Typed
from .model import CHECK, TYPED, Node, Version, View
from .process import Lane
from .values import leaves
from .world import World

#: A provider of a step within a block takes one of these times, so that results come in another order in each attempt.
DELAYS_S = (0.0, 0.0, 0.01, 0.05, 0.15, 0.4)


class Recorder:
    def __init__(self, world: World, lane: Lane, inner_key: str = "") -> None:
        history = world.history
        attempts = history.inner_attempts if inner_key else history.attempts
        self.world, self.key, self._number = world, inner_key or world.key, len(attempts)
        # No deploy changes the code of an inner call.
        self.version = Version((), "", 0) if inner_key else history.version(self._number)
        self.attempt = Attempt(acts_before=len(history.acts), key=self.key)
        attempts.append(self.attempt)
        is_deployed = bool(lane.entry.get("version"))
        self._types = {} if inner_key else history.case.types(is_deployed)
        self._title = f"{inner_key} attempt {self._number}{' (new types)' * is_deployed}".lstrip()

    def note(self, text: str) -> None:
        self.world.trace.append(f"{self._title} {text}")

    def order(self, node: Node, step: str) -> Json:
        declared: Json = {"type": self._types[node.name].to_json()} if node.name in self._types else {}
        if node.is_checked:
            declared["settles_after_ms"] = later.SETTLES_AFTER_MS
        item = step.partition("#")[2]
        return {"do": "step", "kind": node.op, "name": node.name, "item": item, "optional": node.is_optional} | declared

    def begin(self, step: str, view: View) -> None:
        self.attempt.called.add(step)
        self.attempt.passed[step] = dict(view)
        self.attempt.ended_before.setdefault(step, set(self.attempt.ended))
        if not self.attempt.has_failed:
            self.attempt.reached.add(step)

    async def delay(self, step: str) -> None:
        await asyncio.sleep(Random(f"{self.world.history.case.seed} {step} {self._number} delay").choice(DELAYS_S))

    async def act(self, node: Node, step: str, lane: Lane, event: Json, view: View) -> tuple[Json, bool]:
        """The order for a step's function, and whether the driver is to be killed after it."""
        if event["event"] == "check":
            return await self._check(node, step, lane, event["key"]), False
        if node.op == "retry" and (wait := await self._wait(node, step)):
            return wait, False
        fault = self.world.take_fault(node.name)
        act = self.world.act(node.op, step, event.get("key") or "", fault, view, self._number)
        self.note(f"runs {step}: {fault or 'no fault'}, {act.result} {act.value}")
        if fault in ("kill_before", "kill_after"):
            await self.world.host.await_kill(lane)
        do = {"ok": "return", "declined": "decline", "error": "no_effect"}[act.result]
        do = "throw" if fault.endswith(("_before", "_after")) else do
        if do in ("return", "decline") and (wait := await self._wait(node, step)):
            return wait, fault == "kill_later"
        typed = self.typed(node.name, act.value) if do == "return" else {}
        return {"do": do, "value": act.value, **typed}, fault == "kill_later"

    async def _wait(self, node: Node, step: str) -> Json | None:
        if order := await later.wait(self.world, node, step, self.key):
            self.note(f"is told that {step} ends later")
        return order

    async def _check(self, node: Node, step: str, lane: Lane, key: str) -> Json:
        fault = self.world.take_fault(node.name + CHECK)
        order: Json = {"do": "throw" if fault == "kill" else fault, "value": step, "ms": later.SHORT_WAIT_MS}
        order = order if fault else await later.look_up(self.world, node, step, self.key, key)
        self.note(f"checks {step}: {fault or 'no fault'}, {order['do']}")
        if fault == "kill":
            await self.world.host.await_kill(lane)
        return order

    def end(self, node: Node, step: str, outcome: Json, view: dict[str, str]) -> None:
        result, value = outcome["result"], outcome.get("value") or ""
        self.note(f"gets from {step}: {result} {value}")
        self.attempt.has_failed |= result not in ("ok", "declined", "cancelled")
        if result in ("ok", "declined"):
            self.attempt.ended.add(step)
        if result in ("ok", "declined") and not node.is_optional:
            view[step] = value
        if result == "ok":
            self.receive(node.name, step, outcome, view)

    def typed(self, name: str, text: str) -> Json:
        """What a `return` order has beside its text."""
        return {"typed": self.world.write(name, self._types[name], text)} if name in self._types else {}

    def receive(self, name: str, source: str, event: Json, view: dict[str, str]) -> None:
        if name in self._types:
            value = event.get("typed") or ["text", event.get("value")]
            self.world.history.received.append(Typed(name, self._types[name], value))
            view.update(leaves(value, TYPED + source))
