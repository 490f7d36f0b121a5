#!/usr/bin/env python3
"""Stops each SDK's checkout at each of its steps, once, and writes COMMIT/steps-SDK.tar.xz. See README.md."""

from __future__ import annotations

import argparse
import json
import sys
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from checkouts import EFFECTS, SCHEMES, Case, Checkout, about
from databases import Postgres
from harness import HERE, scratch
from kit import Node, Sandbox, start_dev, until
from writing import LONGEST, good, pack, released_clients

#: No lease lapses during a recording, even on a busy machine.
LEASE_MS = 100_000


def cases_of(sdk: str) -> Iterator[Case]:
    stops = [(ending, point) for ending in ("failed", "crashed") for point in [*EFFECTS, "end"]]
    for entry in SCHEMES[sdk]:
        abandoned = [] if entry in ("decorator", "path") else [("abandoned", "end")]
        for ending, point in [("finished", ""), ("cancelled", ""), *stops, *abandoned]:
            yield Case(name=f"{entry}-{ending}-{point}".rstrip("-"), entry=entry, ending=ending, point=point, calls=[])


def run_to_its_end(checkout: Checkout, node: Node, case: Case) -> None:
    if case["ending"] == "cancelled":
        assert about(node, "cancel", case)["state"] == "cancelled"
        return
    checkout.failing.add((case["name"], case["point"]))
    response = checkout.send(case)
    assert (response.status == 200) == (case["point"] in ("", "mail")), (case, response)
    assert "order" in [call["point"] for call in checkout.calls[case["name"]]], (case, response)
    status = until(lambda: (found := about(node, "key-status", case))["state"] != "in_progress" and found, "the report")
    assert (status["state"] == "completed") == (response.status == 200), (case, status)


def run_until_blocked(checkout: Checkout, pool: ThreadPoolExecutor, case: Case) -> None:
    checkout.blocking.add((case["name"], case["point"]))
    pool.submit(checkout.send, case)
    until(lambda: case["point"] in [call["point"] for call in checkout.calls[case["name"]]], case["name"])


def crash_and_save(node: Node, checkout: Checkout, database: Postgres, cases: Sequence[Case]) -> None:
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
    cases = list(cases_of(sdk))
    crashing = [case for case in cases if case["ending"] == "crashed"]
    with ThreadPoolExecutor(len(crashing)) as pool, Sandbox(root) as box:
        node, database = start_dev(box, name="data"), Postgres(box)
        good(node.api("policy/set", {"tenant": "default", "policy": LONGEST | {"lease_ms_default": LEASE_MS}}))
        checkout = Checkout(box, sdk, clients, node, database.url)
        for case in (case for case in cases if case not in crashing):
            run_to_its_end(checkout, node, case)
        for case in crashing:
            run_until_blocked(checkout, pool, case)
        crash_and_save(node, checkout, database, cases)


def main(kind: str, record: Callable[[Path, str, Path], None], description: str | None) -> None:
    parser = argparse.ArgumentParser(description=description)
    parser.add_argument("commit")
    parser.add_argument("sdks", nargs="*", metavar="SDK", help=f"default: all of {', '.join(SCHEMES)}")
    parser.add_argument("--clients", type=Path, help="the release's SDKs, to reuse their builds; default: from Git")
    arguments = parser.parse_args()
    folder = HERE / arguments.commit
    for sdk in arguments.sdks or SCHEMES:
        if (folder / f"{kind}-{sdk}.tar.xz").exists():
            sys.exit(f"{folder.name} has {kind}-{sdk}.tar.xz already, and a release's fixtures are never made twice")
        with scratch() as root:
            record(root, sdk, (arguments.clients or released_clients(folder.name, root)).resolve())
            pack(folder, f"{kind}-{sdk}", root, "data", "keys")


if __name__ == "__main__":
    main("steps", record, __doc__)
