"""Measures what continuous backup costs, and what a restore misses, with three nodes and SeaweedFS (`weed`).

    SEMEL_BIN=target/dist/semel python3 benches/backup.py [--seconds 5] [--rounds 3] [--directory]

Cost: `semel bench` against new clusters, alternately without and with backup. The S3 server shares the machine.

Loss: under the same load, one more caller notes when each of its writes is acknowledged. All nodes are killed and the
backup is restored. The loss runs from the oldest acknowledged write that is missing to the kill.
"""

from __future__ import annotations

import argparse
import json
import random
import shutil
import statistics
import sys
import tempfile
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

sys.path[:0] = [str(Path(__file__).resolve().parents[1] / path) for path in ("tests", "tests/recovery/backup")]

from backup_harness import Node, Site, backed_up, backup_config  # noqa: E402
from kit import Sandbox, leader_of, start_s3, token  # noqa: E402


def start(site: Site, url: str | None) -> Node:
    nodes = site.cluster(backup_config(url) if url else "", size=3)
    if url:
        backed_up(site, url)
    return leader_of(nodes)


def load(node: Node, seconds: int, callers: int) -> str:
    endpoint = f"--endpoint {node.url} --token {token('acme')} --tenant acme"
    return f"bench --json --timeout 5s --duration {seconds}s --callers {callers} {endpoint}"


def loss(site: Site, url: str, seconds: int, callers: int) -> None:
    node = start(site, url)
    acknowledged: dict[str, float] = {}
    with ThreadPoolExecutor() as pool:
        pool.submit(site.run, load(node, seconds + 2, callers), None)
        end = time.monotonic() + seconds + random.random()
        while time.monotonic() < end:
            node.complete(key := f"probe-{len(acknowledged)}")
            acknowledged[key] = time.monotonic()
            time.sleep(0.01)
        killed = time.monotonic()
        node.kill()
        site.close()
        restored = site.restore(url)
        seconds_taken, records = time.monotonic() - killed, restored.metric("semel_records")
        print(f"restore, until ready: {seconds_taken:.1f} s for {records:.0f} records")
    answers = restored.answers(acknowledged)
    missing = [at for at, answer in zip(acknowledged.values(), answers, strict=False) if answer != "completed"]
    print(f"lost: {killed - min(missing, default=killed):.2f} s of acknowledged writes; {dict(Counter(answers))}")
    if set(answers) - {"completed", "indeterminate"}:
        sys.exit("an acknowledged write is neither completed nor indeterminate")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--seconds", type=int, default=5)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--callers", type=int, default=256)
    parser.add_argument("--directory", action="store_true", help="back up to a directory instead of S3")
    args = parser.parse_args()
    prefix = "" if args.directory else "s3://backups/"
    with tempfile.TemporaryDirectory(prefix="semel-bench-") as root, Sandbox(Path(root)) as services:
        port, ratios = start_s3(services), []
        for number in range(args.rounds):
            rates = {}
            for is_on in (True, False) if number % 2 else (False, True):
                with Sandbox(Path(root, "site")) as box:
                    node = start(site := Site(box, port), f"{prefix}round-{number}" if is_on else None)
                    rates[is_on] = float(
                        json.loads(site.run(load(node, args.seconds, args.callers)).stdout)["cycles_per_s"]
                    )
                    if node.metric("semel_backup_failures_total"):
                        sys.exit(node.log.read_text())
                shutil.rmtree(site.root)
            ratios.append(rates[True] / rates[False])
            print(f"round {number + 1}: {rates[False]:.0f}/s without backup, {rates[True]:.0f}/s with", flush=True)
        print(f"rate with backup: {statistics.median(ratios):.2f} of the rate without (median)")
        with Sandbox(Path(root, "site")) as box:
            loss(Site(box, port), f"{prefix}loss", args.seconds, args.callers)


if __name__ == "__main__":
    main()
