#!/usr/bin/env python3
"""Leaves calls of each SDK's durable function in each state, once, in COMMIT/calls-SDK.tar.xz. See README.md."""

from __future__ import annotations

import argparse
import json
import sys
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from calls import DurableCase, path_of, steer
from checkouts import EFFECTS, SCHEMES, Case, Checkout, record_of
from databases import Postgres
from harness import HERE, scratch, within
from kit import Node, Sandbox, start_dev, until
from writing import LONGEST, good, pack, released_clients, stamp

#: No lease lapses during the recording, and all have within the hour after which the test starts.
LEASE_MS = 900_000
#: The ending, its point, the point of a refusal, and whether the call is then stopped.
Story = tuple[str, str, str, bool]
#: These end with a result. A failure at `price` or `order` is missing, because it frees the key.
FINISHED: list[Story] = [
    *(("finished", "", declined, False) for declined in ("", "order", "charge", "pallet")),
    ("failed", "mail", "", False),
    ("failed", "notify", "", False),
]
OPEN: list[Story] = [
    *(("failed", point, "", False) for point in ("charge", "parcel", "pallet", "end")),
    *(("crashed", point, "", False) for point in ("price", *EFFECTS, "end", "notify")),
    ("failed", "undo", "charge", False),
    ("crashed", "undo", "charge", False),
    ("crashed", "order", "order", False),
    ("failed", "charge", "", True),
    ("failed", "parcel", "", True),
    ("crashed", "order", "", True),
]


def cases() -> Iterator[DurableCase]:
    for finisher, stories in {"worker": FINISHED + OPEN, "retry": OPEN}.items():
        for ending, point, declined, stopped in stories:
            words = [finisher, declined and f"declined-{declined}", ending, point, "stopped" if stopped else ""]
            yield DurableCase(
                name="-".join(filter(None, words)),
                entry="call",
                ending=ending,
                point=point,
                calls=[],
                finisher=finisher,
                declined=declined,
                stopped=stopped,
            )


def run_to_its_end(checkout: Checkout, case: DurableCase) -> None:
    checkout.failing.add((case["name"], case["point"]))
    response = checkout.send(case)
    has_result = case["point"] in ("", "mail", "notify")
    assert response.status == (503 if not has_result else 422 if case["declined"] else 200), (case, response)


def check_state(checkout: Checkout, node: Node, case: DurableCase) -> None:
    """The call is running, finished, stopped, held or due, as its story says."""
    points = [call["point"] for call in checkout.calls[case["name"]] if call["point"] != "end"]
    assert points == path_of(case)[: len(points)], (case, points)
    expected: dict[str, object]
    if case["ending"] == "crashed":
        expected = {"state": "in_progress", "durable": True}
    elif case["point"] in ("", "mail", "notify"):
        expected = {"state": "completed"}
    elif case["stopped"]:
        expected = {"state": "indeterminate", "held": "stopped"}
    elif case["point"] in ("parcel", "pallet"):
        expected = {"state": "indeterminate", "held": "step"}
    else:
        expected = {"state": "indeterminate", "waits_for": "worker"}
    within(expected, record_of(node, case), case["name"])


def run_until_blocked(checkout: Checkout, pool: ThreadPoolExecutor, case: Case) -> None:
    checkout.blocking.add((case["name"], case["point"]))
    pool.submit(checkout.send, case)
    until(lambda: case["point"] in [call["point"] for call in checkout.calls[case["name"]]], case["name"])


def crash_and_save(node: Node, checkout: Checkout, database: Postgres, cases: Sequence[DurableCase]) -> None:
    """The open transactions commit their receipts, but the store never learns of that."""

    def receipts() -> int:
        """Leaves out fence rows, which have no outcome."""
        return sum(line.startswith("INSERT INTO") and "NULL, NULL" not in line for line in database.dump().splitlines())

    node.kill()
    expected = receipts() + sum(point in ("order", "undo") for _, point in checkout.blocking)
    checkout.unblocked.set()
    until(lambda: receipts() == expected, "the receipts")
    (node.box.dir / "keys").mkdir()
    node.box.file("keys/receipts.sql", database.dump())
    node.box.file("keys/cases.json", json.dumps([{**one, "calls": checkout.calls[one["name"]]} for one in cases]))


def record(root: Path, sdk: str, clients: Path) -> None:
    everything = list(cases())
    crashing = [case for case in everything if case["ending"] == "crashed"]
    with ThreadPoolExecutor(len(crashing)) as pool, Sandbox(root) as box:
        node, database = start_dev(box, name="data"), Postgres(box)
        good(node.api("policy/set", {"tenant": "default", "policy": LONGEST | {"lease_ms_default": LEASE_MS}}))
        checkout = Checkout(box, sdk, clients, node, database.url)
        checkout.declining.update((case["name"], case["declined"]) for case in everything)
        for case in (case for case in everything if case not in crashing):
            run_to_its_end(checkout, case)
        # A step's result is held back for a moment, so those that wait outside a step go first.
        for case in sorted(crashing, key=lambda case: case["point"] != "end"):
            run_until_blocked(checkout, pool, case)
        for case in everything:
            if case["stopped"]:
                steer(node, "stop", case)
            check_state(checkout, node, case)
        crash_and_save(node, checkout, database, everything)
        box.file("keys/made-at", stamp())


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("commit")
    parser.add_argument("sdks", nargs="*", metavar="SDK", help=f"default: all of {', '.join(SCHEMES)}")
    parser.add_argument("--clients", type=Path, help="the release's SDKs, to reuse their builds; default: from Git")
    arguments = parser.parse_args()
    folder = HERE / arguments.commit
    for sdk in arguments.sdks or SCHEMES:
        if (folder / f"calls-{sdk}.tar.xz").exists():
            sys.exit(f"{folder.name} has calls-{sdk}.tar.xz already, and a release's fixtures are never made twice")
        with scratch() as root:
            record(root, sdk, (arguments.clients or released_clients(folder.name, root)).resolve())
            pack(folder, f"calls-{sdk}", root, "data", "keys")


if __name__ == "__main__":
    main()
