"""Disk use of a node in steady state, for several binaries side by side.

    python3 benches/disk.py OLD_BINARY NEW_BINARY [--rate 2000] [--replay 2]

Each binary serves the same fixed rate of claims and completions with 300-byte JSON outcomes, and encrypts them. The
evidence window is 30 times the replay window, and the log's size limits are scaled down too. Two evidence windows fill
the node and its snapshots; sizes are sampled during the third.

The daily cleanup can't be scaled down. To show its effect on the log, the last binary also runs with a snapshot
requested once per replay window. The cleanup's compaction of the store is missing from both rows.
"""

from __future__ import annotations

import argparse
import base64
import contextlib
import http.client
import json
import os
import random
import statistics
import sys
import tempfile
import threading
import time
import uuid
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "tests"))

import kit

PARTS = ("store", "snapshots", "wal")
TENANT = "default"
BATCH = 50
WINDOW_RATIO = 30
OUTCOME_BYTES = 300


class Node:
    def __init__(self, data: Path, port: int, admin: str) -> None:
        self.data, self.admin = data, admin
        self.connection = http.client.HTTPConnection("127.0.0.1", port, timeout=60)

    def headers(self, name: str) -> dict[str, str]:
        return {"content-type": "application/json", "authorization": f"Bearer {kit.token(name)}"}

    def snapshot_every(self, seconds: int, stop: threading.Event) -> None:
        while not stop.wait(seconds - time.monotonic() % seconds):
            with contextlib.closing(http.client.HTTPConnection(self.admin, timeout=120)) as connection:
                connection.request("POST", "/v1/admin/snapshot", "{}", self.headers("admin"))
                if (response := connection.getresponse()).status != 200:
                    sys.exit(f"snapshot failed: {response.read()!r}")

    def batch(self, verb: str, requests: list[dict[str, Any]]) -> list[dict[str, Any]]:
        body = json.dumps({"items": [{verb: request} for request in requests]})
        self.connection.request("POST", "/v1/batch", body, self.headers(TENANT))
        answer = json.load(self.connection.getresponse())
        if not all(verb in item for item in answer.get("items", [{}])):
            sys.exit(f"{verb} failed: {answer!s:.400}")
        return [item[verb] for item in answer["items"]]

    def size(self, part: str) -> int:
        total = 0
        for folder, _, names in os.walk(self.data / part):
            for name in names:
                with contextlib.suppress(FileNotFoundError):
                    total += Path(folder, name).stat().st_size
        return total


def start_node(box: kit.Sandbox, config: str = "", binary: Path = kit.SEMEL, is_encrypted: bool = True) -> kit.Node:
    """A node with the settings of `semel setup` that affect what it stores: the tenant, the token's name and a key."""
    tokens = f"""
        [[token]]
        token = "{kit.token("admin")}"
        permissions = ["cluster"]
        [[token]]
        name = "claim"
        token = "{kit.token(TENANT)}"
        tenant = "{TENANT}"
        permissions = ["claim", "finish"]
    """
    box.file("tokens.toml", tokens)
    if is_encrypted:
        box.run("keys", "generate", "--out=seal.keys", binary=binary)
        config += '\nseal.key_file = "seal.keys"'
    return kit.form([kit.Node(box, config=config, binary=binary).start()])[0]


@contextlib.contextmanager
def serve(binary: str, root: Path) -> Iterator[Node]:
    with kit.Sandbox(root) as box:
        node = start_node(box, f"limits.snapshot_log_bytes = {4 << 20}", Path(binary))
        yield Node(node.data, node.ports["client"], node.admin)


def outcome() -> dict[str, Any]:
    """A payment API's response: fixed field names, random identifiers and amounts."""
    charge = {
        "id": f"ch_{os.urandom(12).hex()}",
        "customer": f"cus_{os.urandom(7).hex()}",
        "order": str(uuid.uuid4()),
        "amount": random.randrange(100, 100_000),
        "currency": random.choice(["usd", "eur", "gbp"]),
        "status": "succeeded",
        "created": int(time.time()),
        "receipt_url": "https://pay.example.com/receipts/",
    }
    start = json.dumps(charge)[:-2] + os.urandom(OUTCOME_BYTES).hex()
    return {"status": 201, "body": base64.b64encode(f'{start[: OUTCOME_BYTES - 2]}"}}'.encode()).decode()}


def measure(node: Node, rate: int, replay_s: int) -> tuple[int, list[list[int]]]:
    """Returns the records completed in the third evidence window, and the sizes of PARTS during it."""
    evidence_s = WINDOW_RATIO * replay_s
    options = {"replay_s": replay_s, "evidence_s": evidence_s, "staged": False}
    start, sent, kept = time.monotonic(), 0, 0
    samples: list[list[int]] = []
    while (elapsed := time.monotonic() - start) < 3 * evidence_s:
        records = [{"operation": "POST /v1/charges", "key": str(uuid.uuid4())} for _ in range(BATCH)]
        grants = node.batch("claim", [{"record": r, "request": {"order": r["key"]}, **options} for r in records])
        owners = zip(records, grants, strict=False)
        node.batch("complete", [{"record": r, "fence": grant["fence"], "outcome": outcome()} for r, grant in owners])
        sent += BATCH
        if elapsed >= 2 * evidence_s:
            kept += BATCH
            if len(samples) <= 4 * (elapsed - 2 * evidence_s):
                samples.append([node.size(part) for part in PARTS])
        time.sleep(max(0, start + sent / rate - time.monotonic()))
    return kept, samples


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binaries", nargs="+", type=os.path.abspath, help="the first is the baseline")
    parser.add_argument("--rate", type=int, default=2000, help="records per second")
    parser.add_argument("--replay", type=int, default=2, help="replay window in seconds; a run takes 90 times as long")
    args = parser.parse_args()
    binaries, stop = [*args.binaries, args.binaries[-1]], threading.Event()
    with ThreadPoolExecutor(len(binaries) + 1) as pool, contextlib.ExitStack() as stack:
        roots = [Path(stack.enter_context(tempfile.TemporaryDirectory())) for _ in binaries]
        nodes = [stack.enter_context(serve(binary, root)) for binary, root in zip(binaries, roots, strict=False)]
        snapshots = pool.submit(nodes[-1].snapshot_every, args.replay, stop)
        stack.callback(snapshots.result)
        stack.callback(stop.set)
        results = list(pool.map(lambda node: measure(node, args.rate, args.replay), nodes))
    binaries[-1] += ", with a snapshot per replay window"
    print("Bytes per record in the evidence window: mean (peak)")
    print("".join(f"{title:>14}" for title in ("records", *PARTS, "total", "ratio")))
    baseline = 0.0
    for binary, (records, samples) in zip(binaries, results, strict=False):
        totals = tuple(sum(sample) for sample in samples)
        cells = [
            f"{statistics.mean(c) / records:.0f} ({max(c) / records:.0f})"
            for c in (*zip(*samples, strict=False), totals)
        ]
        mean = statistics.mean(totals) / records
        baseline = baseline or mean
        print("".join(f"{cell:>14}" for cell in (records, *cells, f"{mean / baseline:.2f}")), binary)
        if abs(records / (args.rate * WINDOW_RATIO * args.replay) - 1) > 0.05:
            print("  This node did not keep the rate, so its state was not steady. Lower --rate.")


if __name__ == "__main__":
    main()
