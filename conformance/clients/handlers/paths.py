"""Enumerates the paths through a handler that fit what its providers did."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass, field, replace
from itertools import product

from .history import History
from .model import KINDS, Block, Node, Version, View, nodes, result_of


@dataclass(frozen=True)
class Path:
    view: View = field(default_factory=dict)
    #: The steps whose effects it explains.
    effects: frozenset[str] = frozenset()
    #: Its optional steps that have no outcome.
    left: frozenset[str] = frozenset()
    #: `ok`, `declined`, or `error` at a step without an outcome.
    result: str = "ok"
    refusal: str = ""

    @property
    def answer(self) -> tuple[str, str]:
        return self.result, result_of(self.view) if self.result == "ok" else self.refusal


def _abandoning(code: Block, beside: frozenset[str] = frozenset()) -> Iterator[tuple[str, frozenset[str]]]:
    """For each `retry` step, those in other lanes whose refusal ends its wait."""
    for node in code:
        if node.op == "retry" and not node.is_optional:
            yield node.name, beside
        for number, block in enumerate(node.blocks):
            lanes = node.blocks[1:] if number and node.how in ("map", "group") else ()
            others = {one.name for lane in lanes if lane is not block for one in nodes(lane)}
            yield from _abandoning(block, frozenset() if node.op == "call" else beside | others)


def paths(history: History, version: Version) -> Iterator[Path]:
    abandoning = dict(_abandoning(version.code))

    def block(code: Block, item: str, path: Path) -> Iterator[Path]:
        if not code or path.result != "ok":
            yield path
        else:
            for after in statement(code[0], item, path):
                yield from block(code[1:], item, after)

    def statement(node: Node, item: str, path: Path) -> Iterator[Path]:
        if node.op in KINDS:
            yield from step(node, item, path)
        elif node.op == "decline":
            yield replace(path, result="declined", refusal=result_of(path.view))
        elif node.op in ("if_result", "if_read"):
            yield from block(version.branch(node, path.view), item, path)
        elif node.op == "loop":
            first, second = version.items(node)
            for after in block(node.blocks[0], item + first, path):
                yield from block(node.blocks[0], item + second, after)
        elif node.op == "together":
            name = version.step(node, item)
            for after in together(node, item, path):
                yield replace(after, view={**after.view, name: after.refusal}) if after.result == "declined" else after
        elif node.op == "call":
            yield from call(node, item, path)
        elif node.op == "fork":
            yield from map(join, product(*(block(lane, item, path) for lane in node.blocks)))
        else:
            for after in block(node.blocks[0], item, path):
                if after.result == "declined":
                    yield from block(node.blocks[1], item, replace(after, result="ok"))
                else:
                    yield after

    def call(node: Node, item: str, path: Path) -> Iterator[Path]:
        outer = Node(node.how, node.name)
        for inner in block(node.blocks[0], item, replace(path, view={})):
            if node.how and inner.result == "ok":
                yield from step(outer, item, replace(inner, view=path.view))
            else:
                yield replace(inner, view={**path.view, version.step(outer, item): inner.answer[1]})

    def together(node: Node, item: str, path: Path) -> Iterator[Path]:
        options = [list(block(lane, item, path)) for lane in node.blocks[1:]]
        if node.how == "race":  # Its lanes only read, so the losers don't matter.
            for number, lanes_of_one in enumerate(options):
                for lane in lanes_of_one:
                    yield from results(node, item, {number: lane}, 0, path) if lane.result == "ok" else [lane]
            return
        for lanes in product(*options):
            joined = replace(join(lanes), view=path.view)
            ended = {number: lane for number, lane in enumerate(lanes) if lane.result == "ok"}
            given = ended if joined.result == "ok" or node.how == "completed" else {}
            refusals = [lane.refusal for lane in lanes if lane.result == "declined"]
            for after in results(node, item, given, 0, replace(joined, result="ok")):
                if joined.result == "error":
                    yield replace(after, result="error")
                elif refusals and after.result == "ok":
                    for refusal in refusals[:1] if node.how == "map" else refusals:
                        yield replace(after, result="declined", refusal=refusal)
                else:
                    yield after

    def results(node: Node, item: str, lanes: dict[int, Path], at: int, path: Path) -> Iterator[Path]:
        """Takes each lane's result once, at a position where an attempt has seen it."""
        if not lanes or path.result != "ok":
            yield path
            return
        position = version.step(node, f"{item}{at}")
        numbers = {at} if node.how == "map" else history.positions.get(position, set()) & lanes.keys()
        if not numbers:
            yield replace(path, result="error")
        for number in numbers:
            view = {**path.view, **lanes[number].view, position: f"lane {number}"}
            others = {other: lane for other, lane in lanes.items() if other != number}
            for after in block(node.blocks[0], f"{item}{at}", replace(path, view=view)):
                yield from results(node, item, others, at + 1, after)

    def join(lanes: tuple[Path, ...]) -> Path:
        failed = [lane for lane in lanes if lane.result == "error"]
        failed += [lane for lane in lanes if lane.result != "ok"]
        return replace(
            (failed or lanes)[0],
            view={name: value for lane in lanes for name, value in lane.view.items()},
            effects=frozenset(name for lane in lanes for name in lane.effects),
            left=frozenset(name for lane in lanes for name in lane.left),
        )

    def step(node: Node, item: str, path: Path) -> Iterator[Path]:
        name = version.step(node, item)
        acts = [act for act in history.acts if act.step == name]
        effect = next((act for act in acts if act.is_effect), None)
        # Without an effect, any refusal or read may be the one that was stored.
        harmless = [act for act in acts if act.result == "declined" or (act.result == "ok" and node.op == "retry")]
        if name in history.waited:
            refusals = (act for act in history.acts if act.result == "declined")
            harmless += [act for act in refusals if act.step.partition("#")[0] in abandoning.get(node.name, ())]
        outcomes = {(act.result, act.value) for act in ([effect] if effect else harmless)}
        if effect and all(path.view.get(source, value) == value for source, value in effect.inputs.items()):
            path = replace(path, effects=path.effects | {name})
        if node.is_optional:
            path = path if outcomes else replace(path, left=path.left | {name})
            # An optional step gives nothing, so its fallback always runs.
            yield from block(node.blocks[0], item, path) if node.blocks else [path]
            return
        for result, value in outcomes:
            yield replace(path, view={**path.view, name: value}, result=result, refusal=value)
        if not effect:
            yield replace(path, result="error")

    return block(version.code, "", Path())
