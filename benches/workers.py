"""How soon a Python worker in another process goes on with a call, and what waiting costs a node (Linux).

    SEMEL_BIN=target/release/semel python3 benches/workers.py [wake] [loop] [idle]

wake  the time from a wake to the effect of the next step, against a whole call of one step
loop  the node's CPU time for a call of 20 and of 200 steps, each of which waits for a wake
idle  the requests of a worker that has nothing to do
"""

from __future__ import annotations

import argparse
import functools
import subprocess
import sys
import tempfile
import threading
import time
import uuid
from collections.abc import Callable
from pathlib import Path
from statistics import median
from typing import Any

sys.path[:0] = [str(Path(__file__).resolve().parents[1] / path) for path in ("tests", "clients/python/src")]

import kit  # noqa: E402
import semel  # noqa: E402
from clocks import cpu_s  # noqa: E402

WAKES, LOOPS, ROUNDS, IDLE_S = 100, (20, 200), 3, 40
#: Before a timed wake, so that the call is stored as waiting and every process is idle.
PAUSE_S = 0.03
WAIT_S = 600
USER = "anonymous"


def define(client: semel.Client) -> Any:
    """The function prints a line before each wait, and then the time of its effect."""
    looked: set[tuple[str, int]] = set()

    def look(order: str, number: int) -> None:
        if (order, number) not in looked:
            looked.add((order, number))
            print("waiting", flush=True)
            raise semel.Later(WAIT_S)

    @client.durable("waits")
    def waits(steps: semel.Steps, order: str, count: int) -> None:
        for number in range(count):
            steps.retry(f"paid {number}", functools.partial(look, order, number))
        steps.once("ship", lambda: print(time.monotonic(), flush=True))

    return waits


def work(endpoint: str) -> None:
    client = semel.Client(endpoint)
    define(client)
    client.start_worker()
    threading.Event().wait()


class Bench:
    def __init__(self, box: kit.Sandbox) -> None:
        self.node = kit.start_dev(box)
        self.client = box.enter_context(semel.Client(self.node.url))
        self.waits = define(self.client)
        self.worker = box.spawn("worker", sys.executable, __file__, "--work", self.node.url, stdout=subprocess.PIPE)
        self.call(1)

    def line(self) -> str:
        assert self.worker.stdout
        return self.worker.stdout.readline().strip() or sys.exit(self.worker.log.read_text())

    def call(self, count: int, pause_s: float = 0) -> float:
        """Returns the time from the last wake to the effect."""
        key = uuid.uuid4().hex
        self.waits.start(key, count, key=key, principal=USER)
        for _ in range(count):
            assert self.line() == "waiting"
            time.sleep(pause_s)
            woken = time.monotonic()
            self.client.wake("waits", key, principal=USER)
        acted = float(self.line())
        self.waits.result(key=key, principal=USER, wait_s=kit.WAIT_S)
        return acted - woken

    def requests(self) -> int:
        lines = self.node.get("/metrics").text.splitlines()
        return sum(int(line.split()[-1]) for line in lines if line.startswith("semel_requests_total"))

    def wake(self) -> None:
        @self.client.durable("one step")
        def one_step(steps: semel.Steps) -> None:
            steps.once("ship", lambda: None)

        wakes, calls = [], []
        for _ in range(WAKES):
            wakes.append(self.call(1, PAUSE_S))
            time.sleep(PAUSE_S)
            started = time.monotonic()
            one_step(key=uuid.uuid4().hex, principal=USER)
            calls.append(time.monotonic() - started)
        wake_ms, call_ms = 1000 * median(wakes), 1000 * median(calls)
        print(f"From a wake to the next effect: {wake_ms:.1f} ms, and at most {1000 * max(wakes):.1f}.")
        print(f"A call of one step: {call_ms:.1f} ms. The ratio is {wake_ms / call_ms:.1f}.")

    def loop(self) -> None:
        def cost(count: int) -> tuple[float, float, int]:
            requests, started, before = self.requests(), time.monotonic(), cpu_s(self.node.process.pid)
            self.call(count)
            return cpu_s(self.node.process.pid) - before, time.monotonic() - started, self.requests() - requests

        costs = [sorted(cost(count) for _ in range(ROUNDS))[ROUNDS // 2] for count in LOOPS]
        for count, (node_s, took_s, requests) in zip(LOOPS, costs, strict=True):
            print(f"{count} waiting steps: {node_s:.3f} s of the node's CPU time, {requests} requests, {took_s:.2f} s.")
        print(f"The ratio of CPU times is {costs[1][0] / costs[0][0]:.1f}.")

    def idle(self) -> None:
        """Counts from one request to another, because there are few."""
        time.sleep(1)
        seen, end = {self.requests(): 0.0}, time.monotonic() + IDLE_S
        while time.monotonic() < end:
            seen.setdefault(self.requests(), time.monotonic())
            time.sleep(0.2)
        if len(seen) < 3:
            sys.exit(f"The worker sent too few requests in {IDLE_S} s to time them.")
        _, first, *_, last = seen
        print(f"An idle worker sends {(last - first) / (seen[last] - seen[first]):.3f} requests a second.")


PARTS: dict[str, Callable[[Bench], None]] = {"wake": Bench.wake, "loop": Bench.loop, "idle": Bench.idle}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("parts", nargs="*", choices=PARTS, help="default: all")
    parser.add_argument("--work", help=argparse.SUPPRESS)
    options = parser.parse_args()
    if options.work:
        return work(options.work)
    for part in options.parts or PARTS:
        with tempfile.TemporaryDirectory() as directory, kit.Sandbox(Path(directory)) as box:
            PARTS[part](Bench(box))


if __name__ == "__main__":
    main()
