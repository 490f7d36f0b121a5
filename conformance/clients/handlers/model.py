"""A handler, its deploy and its faults as data."""

from __future__ import annotations

import json
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, replace

from .values import Type

KINDS = ("retry", "once", "resend", "transaction")
#: The ways to run lanes side by side.
WAYS = ("map", "gather", "group", "completed", "race")
#: The name under which a fault hits the handler's own code, after its last step.
END = "end"
#: After a step's name, it makes a fault hit the step's check.
CHECK = " check"

#: The results and refusals of required steps that a lane has seen, in order. A step is written `name` or `name#item`.
View = Mapping[str, str]
#: A view also has the parts of typed values, under names with this prefix. Steps depend on them, but paths don't.
TYPED = "$"


@dataclass(frozen=True)
class Node:
    """One statement. `op` is a kind of step, or one of the following.

    if_result    the first block if the result of the step `name` is odd, and otherwise the second
    if_read      the same for `name`, a flag that is read outside steps
    on_declined  the first block, and the second if that is declined
    on_error     the first block, and the second if that fails in any way
    loop         its block for two items, in reverse if the flag `name` is set
    fork         its blocks side by side
    decline      raises a refusal
    together     all blocks but the first side by side, and the first block for each result, with its position as the id
    call         its block as another durable call
    """

    op: str
    name: str = ""
    #: An optional step may have one block, which runs if the step returns nothing.
    blocks: tuple[Block, ...] = ()
    is_optional: bool = False
    #: The step has another id in each attempt, or the call another key.
    is_unstable: bool = False
    #: For `together`, one of `WAYS`. For `call`, the kind of the step whose function makes the call, if any.
    how: str = ""
    #: How many lanes run at once, unless it is 0.
    limit: int = 0
    is_checked: bool = False
    #: If the step's outcome arrives later: a webhook that names the `key` or a `label`, or only the `timer`.
    woken_by: str = ""


Block = tuple[Node, ...]


@dataclass(frozen=True)
class Setting:
    """What an attempt finds outside its steps."""

    is_deployed: bool = False
    flags: str = ""


@dataclass(frozen=True)
class Declaration:
    """The type of the arguments, of a step's result, or of the handler's (`END`), before and after the deploy."""

    name: str
    old: Type
    new: Type

    def __str__(self) -> str:
        return f"{self.name}: {self.old}" + f"\n    becomes {self.new}" * (self.new != self.old)


@dataclass(frozen=True)
class Case:
    seed: int
    code: Block
    #: The kind of edit, and the name of the step that it applies to.
    deploy: tuple[str, str] | None = None
    #: For each attempt. The last one stays.
    settings: tuple[Setting, ...] = (Setting(),)
    #: Pairs of a step's name and a fault. Each run of a step uses up its first one.
    faults: tuple[tuple[str, str], ...] = ()
    caller_retries: bool = True
    #: What a driver must support to run it: `lanes`, `calls`, `types`, `later`, or nothing.
    extension: str = ""
    declarations: tuple[Declaration, ...] = ()
    #: The caller only starts the call.
    is_started: bool = False

    @property
    def form(self) -> str:
        return self.extension or "durable"

    @property
    def changes_a_key(self) -> bool:
        return any(node.op == "call" and node.is_unstable for node in nodes(self.code))

    def types(self, is_deployed: bool) -> dict[str, Type]:
        return {one.name: one.new if is_deployed else one.old for one in self.declarations}

    def version(self, attempt: int) -> Version:
        setting = self.settings[min(attempt, len(self.settings) - 1)]
        code = edit(self.code, *self.deploy) if self.deploy and setting.is_deployed else self.code
        flags = "".join(flag for flag in setting.flags if any(node.name == flag for node in nodes(code)))
        return Version(code, flags, attempt if any(node.is_unstable for node in nodes(code)) else 0)

    def __str__(self) -> str:
        settings = [("new" if one.is_deployed else "old", one.flags) for one in self.settings]
        facts = f"faults {self.faults}; deploy {self.deploy}; code and flags {settings}; retried {self.caller_retries}"
        return "\n".join([*_render(self.code, ""), *map(str, self.declarations), facts + "; started" * self.is_started])


@dataclass(frozen=True)
class Version:
    """Everything but the results of steps that decides an attempt's path."""

    code: Block
    flags: str
    nonce: int

    def step(self, node: Node, item: str) -> str:
        return f"{node.name}#{item}{self.nonce if node.is_unstable else ''}".removesuffix("#")

    def items(self, loop: Node) -> tuple[str, str]:
        return ("b", "a") if loop.name and loop.name in self.flags else ("a", "b")

    def branch(self, node: Node, view: View) -> Block:
        if node.op == "if_read":
            return node.blocks[node.name not in self.flags]
        values = [value for step, value in view.items() if step.partition("#")[0] == node.name]
        return node.blocks[not (values and values[-1].endswith("odd"))]


def result_of(view: View) -> str:
    """A handler returns, or declines with, all that it has seen."""
    return json.dumps({name: value for name, value in view.items() if not name.startswith(TYPED)}, sort_keys=True)


def nodes(block: Block) -> Iterator[Node]:
    for node in block:
        yield node
        for inner in node.blocks:
            yield from nodes(inner)


def edit(block: Block, how: str, name: str) -> Block:
    """The code after a deploy. `reorder` swaps the step with the statement before it, or else the one after it."""
    edits: dict[str, Callable[[Node], list[Node]]] = {
        "rename": lambda node: [replace(node, name=f"{name}-renamed")],
        "remove": lambda node: [],
        "add": lambda node: [Node("resend", "added"), node],
        "unstable": lambda node: [replace(node, is_unstable=True)],
    }
    code = [replace(node, blocks=tuple(edit(inner, how, name) for inner in node.blocks)) for node in block]
    for at in [at for at, node in enumerate(code) if node.name == name and (node.op in KINDS or how == "rename")]:
        if how == "reorder":
            code.insert(at - 1 if at else 1, code.pop(at))
        else:
            code[at : at + 1] = edits[how](code[at])
    return tuple(code)


def _render(block: Block, indent: str) -> Iterator[str]:
    for node in block:
        words = ["optional" * node.is_optional, "unstable" * node.is_unstable, node.op, node.name, node.how]
        words += ["checked" * node.is_checked, node.woken_by and f"woken by {node.woken_by}"]
        yield indent + " ".join(filter(None, words)) + f", {node.limit} at once" * bool(node.limit)
        for number, inner in enumerate(node.blocks):
            if node.op == "together":
                yield indent + (f"lane {number - 1}" if number else "for each result")
            elif number:
                yield indent + {"fork": "beside", "on_error": "catch", "on_declined": "catch"}.get(node.op, "else")
            yield from _render(inner, indent + "    ")
