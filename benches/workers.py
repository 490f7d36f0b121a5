"""How soon a Python worker in another process goes on with a call, and what waiting costs a node (Linux).

    SEMEL_BIN=target/release/semel python3 benches/workers.py [PART...]

wake      the time from a wake to the effect of the next step, against a whole call of one step
loop      the node's CPU time for a call of 20 and of 200 steps, each of which waits for a wake
idle      the requests of a worker that has nothing to do
vanished  the time from a start to its effect, while 40 or 400 workers that have vanished still have open waits
frozen    the time from a SIGSTOP of the leader to the effect of a call that is started at its successor
"""

from __future__ import annotations

import argparse
import functools
import json
import signal
import socket
import subprocess
import sys
import tempfile
import threading
import time
import uuid
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path
from statistics import median
from typing import Any

sys.path[:0] = [str(Path(__file__).resolve().parents[1] / path) for path in ("tests", "clients/python/src")]

import kit  # noqa: E402
import semel  # noqa: E402
from clocks import cpu_s  # noqa: E402

VANISHED, FREEZES = (40, 400), 5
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
    def __init__(self, box: kit.Sandbox, is_cluster: bool) -> None:
        if is_cluster:
            kit.write_tokens(box, "acme", permissions="claim finish")
        self.nodes = kit.form([kit.Node(box, n).start() for n in (1, 2, 3)]) if is_cluster else [kit.start_dev(box)]
        self.box, self.node, self.token = box, self.nodes[0], kit.token("acme") if is_cluster else None
        self.client = box.enter_context(semel.Client(self.node.url, token=self.token))
        self.waits = define(self.client)
        self.start_worker()
        self.call(1)

    def start_worker(self) -> None:
        command = [sys.executable, __file__, "--work", ",".join(node.url for node in self.nodes)]
        self.worker = self.box.spawn("worker", *command, env={"SEMEL_TOKEN": self.token or ""}, stdout=subprocess.PIPE)

    def await_workers(self, node: kit.Node, count: int) -> None:
        kit.until(lambda: node.metric("semel_waiting_workers") == count, f"{count} workers to wait")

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

    def vanished(self) -> None:
        """To the node, such a worker is a connection that has sent its request and stays open."""
        supports = ["calls", "later", "replays"]
        body = json.dumps({"operations": ["waits"], "supports": supports, "limit": 8, "wait_ms": 30_000})
        head = f"POST /v1/due HTTP/1.1\r\nHost: {self.node.client}\r\nContent-Type: application/json\r\n"
        address = self.node.ip, self.node.ports["client"]
        for count in VANISHED:
            self.worker.close()
            self.await_workers(self.node, 0)
            with ExitStack() as stack:
                for _ in range(count):
                    connection = stack.enter_context(socket.create_connection(address))
                    connection.sendall(f"{head}Content-Length: {len(body)}\r\n\r\n{body}".encode())
                self.start_worker()
                self.await_workers(self.node, count + 1)
                started = time.monotonic()
                self.waits.start("order", 0, key=uuid.uuid4().hex, principal=USER)
                print(f"Beside {count} vanished workers, a call begins after {float(self.line()) - started:.1f} s.")

    def frozen(self) -> None:
        times = []
        for _ in range(FREEZES):
            leader = kit.leader_of(self.nodes)
            self.await_workers(leader, 1)
            leader.process.send_signal(signal.SIGSTOP)
            frozen_at = time.monotonic()
            successor = kit.leader_of([node for node in self.nodes if node is not leader])
            elected_s = time.monotonic() - frozen_at
            with semel.Client(successor.url, token=self.token) as client:
                define(client).start("order", 0, key=uuid.uuid4().hex, principal=USER)
            times.append((float(self.line()) - frozen_at, elected_s))
            leader.process.send_signal(signal.SIGCONT)
            kit.until(lambda: sum(node.status()["role"] == "leader" for node in self.nodes) == 1, "one leader")
        began, elected = (median(column) for column in zip(*times, strict=True))
        print(f"After the leader has frozen, a call begins in {began:.1f} s, and at most {max(times)[0]:.1f}.")
        print(f"The election takes {elected:.1f} s of that.")


PARTS: dict[str, Callable[[Bench], None]] = {
    part.__name__: part for part in (Bench.wake, Bench.loop, Bench.idle, Bench.vanished, Bench.frozen)
}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("parts", nargs="*", choices=PARTS, help="default: all")
    parser.add_argument("--work", help=argparse.SUPPRESS)
    options = parser.parse_args()
    if options.work:
        return work(options.work)
    for part in options.parts or PARTS:
        with tempfile.TemporaryDirectory() as directory, kit.Sandbox(Path(directory)) as box:
            PARTS[part](Bench(box, is_cluster=part == "frozen"))


if __name__ == "__main__":
    main()
