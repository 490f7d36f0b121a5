"""Measures `semel reconcile` against one node and a resolver that answers at once. Linux only.

    SEMEL_BIN=target/release/semel python3 benches/reconcile.py [--backlog 100000] [--samples 300]

Latency: the resolver answers `unknown` until a random moment after each record became indeterminate. The time runs from
that moment to the record's completion.

Backlog: the rate and peak memory of a reconciler that starts with many indeterminate records.
"""

from __future__ import annotations

import argparse
import asyncio
import json
import math
import os
import random
import re
import sys
import tempfile
import threading
import time
from contextlib import closing, suppress
from datetime import datetime
from pathlib import Path
from typing import Any

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "tests"))

from kit import Sandbox, request, start_dev, until

BINARY = os.path.abspath(os.environ.get("SEMEL_BIN", "target/release/semel"))
BATCH_ITEMS = 256
PATIENCE_S = 900
COMPLETED = b'{"verdict":"completed","evidence":"in the ledger","outcome":{"status":201,"body_text":"paid"}}'
UNKNOWN = b'{"verdict":"unknown"}'


class Resolver:
    """An HTTP resolver on a background thread."""

    def __init__(self) -> None:
        self.known_at: dict[str, float] = {}
        loop = asyncio.new_event_loop()
        server = loop.run_until_complete(asyncio.start_server(self.serve, "127.0.0.1", 0, backlog=1024))
        self.url = f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}/"
        threading.Thread(target=loop.run_forever, daemon=True).start()

    async def serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with suppress(asyncio.IncompleteReadError, ConnectionError):
            while length := re.search(rb"content-length: (\d+)", await reader.readuntil(b"\r\n\r\n")):
                key = json.loads(await reader.readexactly(int(length[1])))["record"]["key"]
                body = COMPLETED if time.time() >= self.known_at.get(key, 0) else UNKNOWN
                writer.write(b"HTTP/1.1 200 OK\r\ncontent-length: %d\r\n\r\n%s" % (len(body), body))
        writer.close()


def call(endpoint: str, method: str, body: object) -> Any:
    response = request(f"{endpoint}/v1/{method}", body)
    assert response.status == 200, response.text
    return response.json()


def record(key: str) -> dict[str, str]:
    return {"operation": "charge", "key": key}


def make_indeterminate(endpoint: str, keys: list[str]) -> None:
    claims = call(endpoint, "batch", {"items": [{"claim": {"record": record(key), "request": 1}} for key in keys]})
    suspends = [
        {"suspend": {"record": record(key), "fence": item["claim"]["fence"], "in_flight": True}}
        for key, item in zip(keys, claims["items"], strict=True)
    ]
    assert all("suspend" in item for item in call(endpoint, "batch", {"items": suspends})["items"])


def is_settled(endpoint: str) -> bool:
    query = {"state": "indeterminate", "page_size": 1}
    page = call(endpoint, "list", query)
    while not page["records"] and page["cursor"]:
        page = call(endpoint, "list", {**query, "cursor": page["cursor"]})
    return not page["records"]


def has_completed(metrics: str, count: int) -> bool:
    return f'{{result="completed"}} {count}\n' in request(f"{metrics}/metrics").text


def measure_latency(endpoint: str, resolver: Resolver, samples: int, unknown_s: float) -> None:
    for number in range(samples):
        key = f"sample-{number}"
        resolver.known_at[key] = time.time() + random.uniform(0, unknown_s)
        make_indeterminate(endpoint, [key])
        time.sleep(0.01)
    until(lambda: is_settled(endpoint), wait_s=PATIENCE_S)
    delays = []
    for key, known_at in resolver.known_at.items():
        completed_at = call(endpoint, "get", {"record": record(key)})["completed_at"]
        delays.append(datetime.fromisoformat(completed_at.replace("Z", "+00:00")).timestamp() - known_at)
    p50, p99 = (sorted(delays)[math.ceil(samples * share) - 1] for share in (0.5, 0.99))
    print(f"latency: p50 {p50:.2f} s, p99 {p99:.2f} s ({samples} records, unknown for up to {unknown_s:g} s)")


def measure_backlog(box: Sandbox, endpoint: str, reconcile: list[str], backlog: int) -> None:
    for first in range(0, backlog, BATCH_ITEMS):
        make_indeterminate(endpoint, [f"backlog-{n}" for n in range(first, min(first + BATCH_ITEMS, backlog))])
    metrics = box.address()
    started = time.monotonic()
    with closing(box.spawn("reconcile", *reconcile, "--metrics-listen", metrics)) as process:
        until(lambda: has_completed(metrics, backlog), wait_s=PATIENCE_S)
        rate = backlog / (time.monotonic() - started)
        peak_kib = int(Path(f"/proc/{process.pid}/status").read_text().split("VmHWM:")[1].split()[0])
    assert is_settled(endpoint)
    print(f"backlog: {rate:.0f} records/s, peak memory {peak_kib * 1024 / 1e6:.0f} MB ({backlog} records)")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--backlog", type=int, default=100_000)
    parser.add_argument("--samples", type=int, default=300)
    parser.add_argument("--unknown-s", type=float, default=15, help="longest time for which the resolver does not know")
    parser.add_argument("--concurrency", help="passed to semel reconcile")
    options = parser.parse_args()
    resolver = Resolver()
    with tempfile.TemporaryDirectory() as directory, Sandbox(Path(directory)) as box:
        box.env["SEMEL_LOG"] = "error"
        endpoint = start_dev(box, binary=BINARY).url
        reconcile = [BINARY, "reconcile", "--endpoint", endpoint, "--url", resolver.url, "--secret", "benchmark"]
        reconcile.append("--service=*")
        if options.concurrency:
            reconcile += ["--concurrency", options.concurrency]
        with closing(box.spawn("reconcile", *reconcile)):
            measure_latency(endpoint, resolver, options.samples, options.unknown_s)
        measure_backlog(box, endpoint, reconcile, options.backlog)


if __name__ == "__main__":
    main()
