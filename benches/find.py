"""The time that `semel find` takes in a large encrypted store.

    python3 benches/find.py --records 10000000 [--dir DIR]

One node completes 3,000 records of one tenant, each with an order number as its label and a charge's id in `Location`.
Copies of these and of their index entries are bulk-loaded under other hashes. After a restart, each original is looked
for once. The copies can't be decrypted, so a search that finds nothing and ends in a scan is not measured.
"""

from __future__ import annotations

import argparse
import os
import subprocess
import sys
import tempfile
import time
import uuid
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "tests"))

import kit
from disk import outcome
from large import BATCH, SEEDS, batch, build, claim, disk_bytes, record

KINDS = ("order number", "id in Location", "downstream key", "idempotency key")


def fill(node: kit.Node) -> list[tuple[str, ...]]:
    """Returns the names of each record, in the order of KINDS."""
    names: list[tuple[str, ...]] = []
    for first in range(0, SEEDS, BATCH):
        orders = {
            str(uuid.uuid4()): (str(100_000 + n), f"ch_7{os.urandom(12).hex()}") for n in range(first, first + BATCH)
        }
        grants = batch(node, "claim", [claim(key) | {"labels": {"order": order}} for key, (order, _) in orders.items()])
        completions = []
        for (key, (order, charge)), grant in zip(orders.items(), grants, strict=True):
            result = outcome() | {"headers": {"location": f"/charges/{charge}"}}
            completions.append(record(key) | {"fence": grant["fence"], "outcome": result})
            names.append((order, charge, grant["downstream_key"], key))
        batch(node, "complete", completions)
    return names


def search_ms(node: kit.Node, text: str, key: str) -> float:
    began = time.monotonic()
    found = node.api("find", {"text": text})["records"]
    assert [one["record"]["key"] for one in found] == [key], (text, found)
    return 1000 * (time.monotonic() - began)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--records", type=int, required=True)
    parser.add_argument("--dir", type=os.path.abspath, help="for the node (default: TMPDIR)")
    parser.add_argument("--binary", type=os.path.abspath, help="semel (default: built with cargo)")
    parser.add_argument("--loader", type=os.path.abspath, help="the `dev` benchmark (default: built with cargo)")
    args = parser.parse_args()
    binary, loader = args.binary or build()["semel"], args.loader or build()["dev"]
    with tempfile.TemporaryDirectory(dir=args.dir) as root, kit.Sandbox(Path(root)) as box:
        box.run("keys", "generate", "--out=seal.keys", binary=binary)
        [node] = kit.start_cluster(box, 1, 'seal.key_file = "seal.keys"', binary=binary, wal_segment_bytes=64 << 20)
        names = fill(node)
        store = node.stop().data / "store"
        subprocess.run([loader, f"preload={args.records}", f"into={store}"], check=True)
        node.start().wait_ready()
        print(f"{int(node.status()['records']):,} records in a store of {disk_bytes(store) / 1e9:.1f} GB.\n")
        print("| Search by | Searches | Median (ms) | Slowest (ms) |\n| --- | --- | --- | --- |")
        for number, kind in enumerate(KINDS):
            ms = sorted(search_ms(node, one[number], one[-1]) for one in names[number :: len(KINDS)])
            print(f"| {kind} | {len(ms)} | {ms[len(ms) // 2]:.1f} | {ms[-1]:.0f} |")


if __name__ == "__main__":
    main()
