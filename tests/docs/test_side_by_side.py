"""The guide's `steps.map` example cancels the parcels that were booked before it refunds."""

from __future__ import annotations

import re
import textwrap
import unittest
from datetime import timedelta
from types import SimpleNamespace

import console
import semel

GUIDE = (console.ROOT / "docs/guides/concurrent-steps.md").read_text("utf-8")


class SideBySide(unittest.TestCase):
    def setUp(self) -> None:
        node = console.Node()
        self.addCleanup(node.stop)
        client = semel.Client(node.endpoint)
        self.addCleanup(client.close)
        self.effects: list[str] = []
        (example,) = [code for code in re.findall(r"^```py\n(.*?)^```$", GUIDE, re.M | re.S) if "steps.map" in code]
        names = {
            "semel": semel,
            "timedelta": timedelta,
            "book_parcel": self.book_parcel,
            "cancel_parcel": lambda parcel: self.effects.append(f"cancel {parcel}"),
            "refund": lambda charge, key: self.effects.append(f"refund {charge}"),
        }
        exec(f"def send(steps, cart, charge):\n{textwrap.indent(example, '    ')}", names)

        @client.durable("checkout")
        def checkout(steps: semel.Steps, ids: list[str]) -> None:
            names["send"](steps, SimpleNamespace(items=[SimpleNamespace(id=one) for one in ids]), "ch_1")

        self.checkout = checkout

    def book_parcel(self, item: SimpleNamespace) -> str:
        if item.id == "piano":
            raise semel.Declined("too_heavy")
        self.effects.append(f"book {item.id}")
        return item.id

    def test_a_refusal_cancels_the_other_parcels_and_then_refunds(self) -> None:
        for _ in range(2):
            with self.assertRaises(semel.Declined) as refusal:
                self.checkout(["tea", "piano", "cup"], key="cart-7", principal="ann")
            self.assertEqual(refusal.exception.data, "cannot_ship")
        self.assertCountEqual(self.effects[:2], ["book tea", "book cup"])
        self.assertEqual(self.effects[2:], ["cancel tea", "cancel cup", "refund ch_1"])

    def test_without_a_refusal_nothing_is_undone(self) -> None:
        self.checkout(["tea", "cup"], key="cart-7", principal="ann")
        self.assertCountEqual(self.effects, ["book tea", "book cup"])


if __name__ == "__main__":
    unittest.main()
