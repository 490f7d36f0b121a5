"""Leads a driver through one attempt of a handler, order by order."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable
from contextlib import suppress

from runner.cluster import Json

from .blocks import Blocks, is_sent_whole
from .later import LABEL
from .model import END, KINDS, Block, Node, View, result_of
from .process import Exited, Lane
from .recorder import Recorder
from .values import ARGUMENTS
from .world import World


class Raised(Exception):
    """An error or a refusal within the handler."""

    def __init__(self, result: str, value: str) -> None:
        self.result, self.value = result, value


def serve(world: World) -> None:
    world.host.serve(world.key, lambda lane: _Interpreter(Recorder(world, lane)).run(lane))


class _Interpreter:
    def __init__(self, recorder: Recorder) -> None:
        self._recorder = recorder
        self._world, self._version, self._attempt = recorder.world, recorder.version, recorder.attempt

    async def run(self, lane: Lane) -> None:
        view: dict[str, str] = {}
        self._recorder.receive(ARGUMENTS, ARGUMENTS, lane.entry, view)
        await self._run((*self._version.code, Node(END)), lane, "", view)

    async def _run(self, code: Block, lane: Lane, item: str, view: dict[str, str]) -> None:
        try:
            raised = await self._lane(code, lane, item, view)
            self._attempt.has_ended = True
            self._attempt.is_declined = raised is not None and raised.result == "declined"
            self._recorder.note(f"ends: {raised.result if raised else 'ok'}")
        except Exited:
            self._recorder.note("is killed")

    def _serve_inner(self, key: str, code: Block, item: str) -> None:
        world = self._world
        world.host.serve(key, lambda lane: _Interpreter(Recorder(world, lane, key))._run(code, lane, item, {}))

    async def _lane(self, code: Block, lane: Lane, item: str, view: dict[str, str]) -> Raised | None:
        try:
            await self._block(code, lane, item, view)
        except Raised as raised:
            own = "decline" if raised.result == "declined" else "throw"
            lane.end("rethrow" if raised is lane.last_error else own, raised.value)
            return raised
        result = result_of(view)
        lane.end("return", result, **(self._recorder.typed(END, result) if lane.entry else {}))
        return None

    async def _block(self, code: Block, lane: Lane, item: str, view: dict[str, str]) -> None:
        for node in code:
            if node.op in KINDS:
                await self._step(node, lane, item, view)
            elif is_sent_whole(node):
                orders = Blocks(self._recorder, lane.process, self._serve_inner).orders((node,), item, view)
                _raise_failure(lane, await lane.order("block", orders=orders))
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
                await self._world.host.await_kill(lane)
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
        for own in await asyncio.gather(*map(follow, node.blocks, lanes, starts, strict=False)):
            view.update(own)
        _raise_failure(lane, await joined)

    async def _step(self, node: Node, lane: Lane, item: str, view: dict[str, str]) -> None:
        step, world = self._version.step(node, item), self._world
        recorder = self._recorder
        if node.woken_by == "label":
            _raise_failure(lane, await lane.order("label", name=LABEL, value=recorder.key))
        recorder.begin(step, view)
        world.running[step] += 1
        try:
            event = await lane.order(**recorder.order(node, step))
            while event["event"] in ("act", "check"):
                order, is_killed_later = await recorder.act(node, step, lane, event, view)
                event = await lane.order(**order)
                if is_killed_later:
                    await world.host.await_kill(lane)
        finally:
            world.running[step] -= 1
        recorder.end(node, step, event, view)
        _raise_failure(lane, event)
        if node.blocks and not event.get("value"):
            await self._block(node.blocks[0], lane, item, view)


def _raise_failure(lane: Lane, outcome: Json) -> None:
    if outcome["result"] != "ok":
        lane.last_error = Raised(outcome["result"], outcome.get("value") or "")
        raise lane.last_error
