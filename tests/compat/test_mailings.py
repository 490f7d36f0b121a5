"""Today's SDKs finish the mailings that a release left open, and no item or optional step has a second effect."""

from __future__ import annotations

import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from calls import steer
from checkouts import Call, Checkout, record_of
from databases import Postgres
from harness import HERE, clock, scratch, unix_s
from kit import ROOT, Sandbox, request, start_dev, until
from mailings import DECLINED, LETTERS, POINTS, RESULT, Mailing
from writing import good

# For scripts/test.
QUICK = ("82bc1009-python",)
#: The node's clock is set this long after the recording. Leases have lapsed, and a step's wait for held items is over.
AGE_S = 2 * 3600


def recordings() -> Iterator[object]:
    for archive in sorted(HERE.glob("*/mailings-*.tar.xz")):
        sdk = archive.name.removeprefix("mailings-").removesuffix(".tar.xz")
        name = f"{archive.parent.name}-{sdk}"
        yield pytest.param(archive, sdk, marks=[] if name in QUICK else pytest.mark.slow, id=name)


def in_doubt(case: Mailing) -> set[str]:
    """The points whose effect has happened, without the store knowing."""
    return {*case["failing"], case["point"]} - {""}


class Shop:
    """Today's program and server, on a release's store."""

    def __init__(self, box: Sandbox, sdk: str) -> None:
        made_at = unix_s((box.dir / "keys/made-at").read_text())
        self.node = start_dev(box, name="data", env=clock(made_at + AGE_S), confirms_time=True)
        self.checkout = Checkout(box, sdk, ROOT / "clients", self.node, Postgres(box).url)
        self.cases: list[Mailing] = json.loads((box.dir / "keys/cases.json").read_text())
        self.checkout.declining.update((case["name"], DECLINED) for case in self.cases)

    def ran(self, case: Mailing) -> list[Call]:
        return self.checkout.calls[case["name"]]

    def run_worker(self) -> None:
        assert request(f"{self.checkout.url}/finish-due", {}).status == 200

    def open_records(self) -> list[Any]:
        queries = ({"state": state, "page_size": 1000} for state in ("indeterminate", "in_progress"))
        return [one for query in queries for one in self.node.api("list", query)["records"]]

    def settle(self, operation: str) -> None:
        """As an operator does, who finds the provider's key in its log. Nothing else may need a person."""
        sent = {call["argument"] for case in self.cases for call in case["calls"] if call["point"] in in_doubt(case)}
        for one in self.open_records():
            if one["record"]["operation"] == operation and one.get("waits_for") == "person":
                assert one["downstream_key"] in sent, one
                verdict = {"verdict": "completed", "outcome": {"status": 200, "body_text": '""'}, "evidence": "found"}
                good(self.node.api("resolve", {"record": one["record"], "version": one["version"], **verdict}))

    def assert_no_second_effect(self, case: Mailing) -> None:
        """What was in doubt may be sent again under its key, unless it is a letter."""
        for point in POINTS:
            keys = [call["argument"] for call in case["calls"] + self.ran(case) if call["point"] == point]
            may_resend = point in in_doubt(case) and point not in LETTERS
            assert len(keys) <= 1 + may_resend and len(set(keys)) <= 1, f"{point} RAN AGAIN: {case}, {self.ran(case)}"


def check_what_is_held(shop: Shop) -> None:
    """Before any decision of an operator, the staged items run, and no held one does."""
    for case in shop.cases:
        if case["finisher"] == "retry":
            is_held = bool(in_doubt(case) & {*LETTERS})
            assert shop.checkout.send(case).status == (503 if is_held else 200), case
    shop.run_worker()
    for case in shop.cases:
        shop.assert_no_second_effect(case)
        points = [call["point"] for call in shop.ran(case)]
        if case["stopped"]:
            assert not points, f"RAN WHILE STOPPED: {case}"
        elif case["point"] in LETTERS:
            assert LETTERS[-1] in points, case
        if record_of(shop.node, case)["state"] != "completed":
            assert "notify" not in points, f"AN OPTIONAL STEP RAN AFTER WHAT MAY BE ITS UNDO: {case}"


def finish(shop: Shop) -> None:
    def have_ended() -> bool:
        for case in shop.cases:
            if case["finisher"] == "retry":
                shop.checkout.send(case)
        shop.run_worker()
        shop.settle("notify")
        return not shop.open_records()

    shop.settle("letter")
    for case in shop.cases:
        if case["stopped"]:
            steer(shop.node, "continue", case)
    until(have_ended, "the mailings")


@pytest.mark.parametrize(("archive", "sdk"), list(recordings()))
def test_mailings_finish_with_each_effect_once(archive: Path, sdk: str) -> None:
    with scratch(archive) as root, Sandbox(root) as box:
        shop = Shop(box, sdk)
        check_what_is_held(shop)
        finish(shop)
        for case in shop.cases:
            response = shop.checkout.send(case)
            assert (response.status, response.json()) == (200, RESULT), (case, response)
            shop.assert_no_second_effect(case)
            assert {call["point"] for call in case["calls"] + shop.ran(case)} == {*POINTS}, case
