#!/usr/bin/env python3
"""Leaves each SDK's mailings with items in each state, once, in COMMIT/mailings-SDK.tar.xz. See README.md."""

from __future__ import annotations

import argparse
import json
import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from calls import steer
from checkouts import SCHEMES, Checkout
from databases import Postgres
from harness import HERE, scratch
from kit import Sandbox, start_dev
from mailings import DECLINED, POINTS, TEXTS, Mailing
from make_calls import LEASE_MS, run_until_blocked
from writing import LONGEST, good, pack, released_clients, stamp

#: The points that fail, and the item in which the node is killed. The items after that one are staged.
STORIES = {
    "finished": ([], ""),
    "followed": (["notify"], ""),
    "held": (["notify", "letter-3"], ""),
    "killed": (["notify", "letter-3"], "letter-4"),
    "stopped": (["letter-3"], "letter-4"),
    "resent": (["text-2"], "text-4"),
}


def cases() -> Iterator[Mailing]:
    for finisher in ("retry", "worker"):
        for story, (failing, point) in STORIES.items():
            yield Mailing(
                name=f"{finisher}-{story}",
                entry="mailing",
                ending="crashed" if point else "failed" if story == "held" else "finished",
                point=point,
                calls=[],
                finisher=finisher,
                failing=failing,
                stopped=story == "stopped",
            )


def record(root: Path, sdk: str, clients: Path) -> None:
    everything = list(cases())
    with ThreadPoolExecutor(len(everything)) as pool, Sandbox(root) as box:
        node = start_dev(box, name="data")
        good(node.api("policy/set", {"tenant": "default", "policy": LONGEST | {"lease_ms_default": LEASE_MS}}))
        checkout = Checkout(box, sdk, clients, node, Postgres(box).url)
        for case in everything:
            checkout.declining.add((case["name"], DECLINED))
            checkout.failing.update((case["name"], point) for point in case["failing"])
            if case["point"]:
                run_until_blocked(checkout, pool, case)
            else:
                response = checkout.send(case)
                assert response.status == (200 if case["ending"] == "finished" else 503), (case, response)
            if case["stopped"]:
                steer(node, "stop", case)
        staged = [one for one in node.api("list", {"state": "in_progress"})["records"] if one["phase"] == "staged"]
        assert len(staged) >= sum(bool(case["point"]) for case in everything), staged
        node.kill()
        for case in everything:
            case["calls"] = list(checkout.calls[case["name"]])
            end = POINTS.index(case["point"]) + 1 if case["point"] else None
            expected = [one for one in POINTS[:end] if case["ending"] != "failed" or one not in TEXTS]
            assert [call["point"] for call in case["calls"]] == expected, case
        (root / "keys").mkdir()
        box.file("keys/cases.json", json.dumps(everything))
        box.file("keys/made-at", stamp())


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("commit")
    parser.add_argument("sdks", nargs="*", metavar="SDK", help=f"default: all of {', '.join(SCHEMES)}")
    parser.add_argument("--clients", type=Path, help="the release's SDKs, to reuse their builds; default: from Git")
    arguments = parser.parse_args()
    folder = HERE / arguments.commit
    for sdk in arguments.sdks or SCHEMES:
        if (folder / f"mailings-{sdk}.tar.xz").exists():
            sys.exit(f"{folder.name} has mailings-{sdk}.tar.xz already, and a release's fixtures are never made twice")
        with scratch() as root:
            record(root, sdk, (arguments.clients or released_clients(folder.name, root)).resolve())
            pack(folder, f"mailings-{sdk}", root, "data", "keys")


if __name__ == "__main__":
    main()
