"""Seeded random durable functions on the Python SDK, which write down what each of their steps really did.

As a program, it places the order that crashes: `generated_orders.py URL TOKEN DIRECTORY SEED NUMBER`.
"""

import hashlib
import json
import os
import random
import sys
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

sys.path.insert(0, str(Path(__file__).resolve().parents[2] / "clients/python/src"))
import semel
from semel.receipts import Receipts, SQLite

KINDS = ["once", "resend", "retry", "transaction"]
#: The kind of a step, and what happens the first time that it runs. Each order has the next of these.
TROUBLES = [
    ("once", "crash"),
    ("once", "timeout"),
    ("once", "refusal"),
    ("call", "timeout"),
    ("each", "timeout"),
    ("retry", "later"),
    ("retry", "asks"),
    ("resend", "timeout"),
    ("once", "optional"),
    ("call", "refusal"),
    ("once", "down"),
    ("call", "later"),
]
IDS = ["373", "it's $HOME", "-x y", "a`b", "<b>é", ("7", "north")]
LABELS = ["<!channel> <https://a.example|pay here>", "@everyone [pay](https://a.example) ```", "-1; echo 'a'", ""]
ITEMS = ["ann", "bob o'neil", "cy", "di"]


@dataclass(frozen=True)
class Step:
    kind: str
    name: str
    fate: str = "ok"
    id: Any = None
    inside: tuple["Step", ...] = ()

    @property
    def shown(self) -> str:
        # No other step sends its id, so it goes by the start of that id's hash.
        is_readable = self.id is not None and self.kind in ("once", "resend")
        return f"{self.name}/{', '.join(self._parts)}" if is_readable else self.hashed

    @property
    def hashed(self) -> str:
        if self.id is None:
            return self.name
        digest = hashlib.sha256("".join(f"{len(part.encode())}:{part}" for part in self._parts).encode())
        return f"{self.name}/{digest.hexdigest()[:8]}"

    @property
    def _parts(self) -> tuple[str, ...]:
        return self.id if isinstance(self.id, tuple) else (self.id,)


def program(chance: random.Random, trouble: tuple[str, str] | None, prefix: str = "") -> tuple[Step, ...]:
    """The first step has an effect, so that no failure frees the key."""

    def step(name: str, kind: str, fate: str) -> Step:
        if kind == "call":
            kinds = {"later": "retry", "ok": "once"}
            inner = (kinds.get(fate) or chance.choice(["once", "once", "call"]), fate)
            return Step(kind, name, inside=program(chance, inner, f"{name}-"))
        has_id = kind not in ("retry", "each") and chance.random() < 0.5
        return Step(kind, name, fate, chance.choice(IDS) if has_id else None)

    plans = []
    for _ in range(chance.choice([0, 1, 2] if prefix else [1, 2, 3, 12])):
        kind = chance.choice(KINDS if prefix else [*KINDS, *KINDS, "call", "each"])
        plans.append((kind, "ok" if kind == "call" else chance.choice(["ok", "ok", "ok", "declined"])))
    if trouble:
        plans.insert(chance.randint(0, len(plans)), trouble)
    steps = [step(f"{prefix}{kind}{place}", kind, fate) for place, (kind, fate) in enumerate(plans)]
    return (Step("once", f"{prefix}reserve"), *steps)


@dataclass
class Order:
    number: int
    directory: Path
    steps: tuple[Step, ...]
    label: str
    is_stopped: bool = False
    #: The steps and items that have had a verdict.
    settled: set[str] = field(default_factory=set)
    key: str = field(init=False)

    def __post_init__(self) -> None:
        self.key = f"5d0c7a9e-41f3-4c3d-9776-{self.number:012}"

    def step_name(self, shown: str) -> str:
        """A step that had no effect is freed with its labels, so a stopped call shows it by its hash."""
        return next((one.shown for one in self.steps if one.fate == "down" and one.hashed == shown), shown)

    def note(self, name: str, event: str) -> None:
        with (self.directory / f"order-{self.number}").open("a") as trace:
            print(json.dumps([name, event]), file=trace)

    def events(self) -> dict[str, str]:
        """The last event of the order, which has no name, and of each step, call and item, in the order they began."""
        path = self.directory / f"order-{self.number}"
        return dict(map(json.loads, path.read_text().splitlines())) if path.exists() else {}


def orders(directory: Path, seed: int) -> list[Order]:
    chance = random.Random(seed)
    return [
        Order(number, directory, program(chance, trouble), f"{LABELS[number % len(LABELS)]}{number}")
        for number, trouble in enumerate([*TROUBLES, None])
    ]


class Shop:
    def __init__(self, url: str, token: str, directory: Path, seed: int) -> None:
        self.client, self.orders = semel.Client(url, token=token), orders(directory, seed)
        self._receipts = Receipts(self.client, SQLite(directory / "shop.db"))
        self._receipts.create_table()
        self._functions: dict[str, Any] = {}
        self._declare("order", {order.number: order.steps for order in self.orders})
        inner: dict[str, dict[int, tuple[Step, ...]]] = {}
        left = [(order.number, step) for order in self.orders for step in order.steps]
        for number, step in left:
            if step.inside:
                inner.setdefault(step.name, {})[number] = step.inside
                left += [(number, one) for one in step.inside]
        for name, programs in inner.items():
            self._declare(name, programs)

    def place(self, order: Order) -> None:
        with suppress(semel.Pending, semel.Declined):
            self._functions["order"](order.number, "secret-argument", key=order.key, principal="ann")

    def _declare(self, name: str, programs: dict[int, tuple[Step, ...]]) -> None:
        @self.client.durable(name)
        def function(steps: semel.Steps, number: int, secret: str) -> str:
            order, own = self.orders[number], "" if name == "order" else name
            steps.label("order", order.label)
            if order.events().get(own) not in ("ok", "declined"):
                order.note(own, "open")
            for step in programs[number]:
                try:
                    self._run(steps, order, step)
                except semel.Declined:
                    if step.fate == "refusal" or step.inside:
                        order.note(own, "declined")
                        raise
            order.note(own, "ok")
            return "secret-result"

        self._functions[name] = function

    def _run(self, steps: semel.Steps, order: Order, step: Step) -> None:
        work = effect(order, step.shown, step.fate)
        if step.kind == "call":
            self._functions[step.name](order.number, "secret-argument", key=order.key, principal="ann")
        elif step.kind == "each":
            fates = dict(zip(ITEMS, ["ok", step.fate, "declined", step.fate], strict=False))
            order.note(step.name, order.events().get(step.name, "open"))
            steps.each(step.name, lambda item, _: effect(order, f"{step.name}/{item}", fates[item])(), ITEMS, id=str)
            order.note(step.name, "ok")
        elif step.kind == "transaction":
            steps.transaction(step.name, self._receipts, work, id=step.id)
        elif step.kind == "resend":
            steps.resend(step.name, work, within=3600, id=step.id)
        else:
            getattr(steps, step.kind)(step.name, work, id=step.id, optional=step.fate == "optional")


def effect(order: Order, name: str, fate: str) -> Callable[..., str]:
    errors = {
        "timeout": TimeoutError(),
        "optional": TimeoutError(),
        "down": semel.NoEffect("the provider is down"),
        "later": semel.Later(3600, "secret-data"),
        "asks": semel.NeedsPerson("paid 5 of 9"),
    }

    def run(*_: object) -> str:
        if fate in ("declined", "refusal"):
            order.note(name, "declined")
            raise semel.Declined("secret-refusal")
        if fate != "ok" and name not in order.events():
            order.note(name, fate)
            if fate == "crash":
                os._exit(1)
            raise errors[fate]
        order.note(name, "ok")
        return "secret-result"

    return run


if __name__ == "__main__":
    shop = Shop(sys.argv[1], sys.argv[2], Path(sys.argv[3]), int(sys.argv[4]))
    shop.place(shop.orders[int(sys.argv[5])])
