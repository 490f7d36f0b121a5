"""Measures how a worker finishes calls that nobody retries. docs/performance.md has the command and the results."""

import argparse
import os
import statistics
import sys
import tempfile
import threading
import time
from pathlib import Path
from typing import Any
from uuid import uuid4

from kit import ROOT, Process, Sandbox, start_dev, start_mock, until

CALLS = 16
ROUNDS = 3
OUTAGE_S = 20
IDLE_S = 30
BATCH = 100
#: The length of the line that the worker prints for each call of the backlog.
LINE_BYTES = 10
PROBE_EVERY_S = 1


def memory_mib(process: Process) -> int:
    return int(Path(f"/proc/{process.pid}/statm").read_text().split()[1]) * os.sysconf("SC_PAGE_SIZE") >> 20


def cpu_ms(process: Process) -> float:
    user, system = Path(f"/proc/{process.pid}/stat").read_text().rpartition(")")[2].split()[11:13]
    return (int(user) + int(system)) * 1000 / os.sysconf("SC_CLK_TCK")


class Bench:
    def __init__(self, box: Sandbox) -> None:
        self._box, self._node, self._status, self._ended = box, start_dev(box), 200, threading.Event()
        #: The step whose calls get no answer, and the number of mails that kills have left held.
        self._hangs, self._held = "", 0
        address, self._calls = start_mock(box, self._respond)
        box.callback(self._ended.set)
        box.env.update(
            SEMEL_ENDPOINT=self._node.url, PROVIDER_URL=f"http://{address}", PYTHONPATH=f"{ROOT}/clients/python/src"
        )

    def delays(self) -> None:
        self._start("worker")
        for _ in range(ROUNDS):
            for step in ("charge", "mail"):
                self._hangs = step
                self._start_calls(step).close()
                self._hangs = ""
                self._held += CALLS if step == "mail" else 0
                print(f"finished {self._time_until_finished():.1f} s after a kill during the {step}")
            self._status = 503
            caller = self._start_calls("charge")
            time.sleep(OUTAGE_S)
            self._status = 200
            print(f"finished {self._time_until_finished():.1f} s after an outage of {OUTAGE_S} s")
            caller.close()
        before = int(self._due()["index"])
        time.sleep(IDLE_S)
        print(f"{int(self._due()['index']) - before} log entries in {IDLE_S} s with an idle worker")

    def backlog(self, size: int) -> None:
        for first in range(0, size, BATCH):
            self._abandon(range(first, min(size, first + BATCH)))
        until(lambda: self._node.metric("semel_indeterminate") == size, "the leases to end")
        node, notes = self._node.process, self._box.dir / "notes"
        print(f"{size:,} calls wait; the node has {memory_mib(node)} MiB, and has used {cpu_ms(node) / 1000:.0f} s")
        worker = self._start("worker", stdout=self._box.enter_context(notes.open("a")), stderr=None)
        print("finished  worker MiB  node MiB  worker CPU ms/call  node CPU ms/call  due ms: min  median")
        done = 0
        for tenth in range(1, 11):
            first, worker_ms, node_ms, probes = done, cpu_ms(worker), cpu_ms(node), []
            while done < size * tenth // 10:
                time.sleep(PROBE_EVERY_S)
                done, started = self._progress(worker, notes, done), time.monotonic()
                self._due()
                probes.append((time.monotonic() - started) * 1000)
            if calls := done - first:
                print(
                    f"{done:8} {memory_mib(worker):11} {memory_mib(node):9}",
                    f"{(cpu_ms(worker) - worker_ms) / calls:19.1f}",
                    f"{(cpu_ms(node) - node_ms) / calls:17.1f} {min(probes):12.1f} {statistics.median(probes):7.1f}",
                    flush=True,
                )
        until(self._is_settled, "the last results")
        assert sorted(map(int, notes.read_text().split())) == list(range(size)), "each step must run once"
        node_ms = cpu_ms(node)
        time.sleep(IDLE_S)
        print(f"with the worker idle, the node then uses {(cpu_ms(node) - node_ms) / IDLE_S:.0f} ms of CPU a second")

    def _respond(self, path: str) -> tuple[int, str] | None:
        if path.split("/")[1] != self._hangs:
            return self._status, ""
        self._ended.wait()
        return None

    def _progress(self, worker: Process, notes: Path, done: int) -> int:
        return done + worker.until(lambda: notes.stat().st_size // LINE_BYTES - done, "another call")

    def _abandon(self, orders: range) -> None:
        """Leaves the records of calls whose process has died before their first step."""
        terms = {"request": {}, "steps": True, "durable": True, "staged": False, "lease_ms": 1000}
        claims = [
            {
                "record": {"operation": "backlog", "key": str(uuid4())},
                "attempt_id": str(uuid4()),
                "kept_request": f'{{"order":{order}}}',
            }
            for order in orders
        ]
        answer = self._node.api("batch", {"items": [{"claim": terms | one} for one in claims]})
        for item in answer["items"]:
            assert "claim" in item, item

    def _start(self, name: str, *arguments: object, **options: Any) -> Process:
        return self._box.spawn(
            name, sys.executable, Path(__file__).with_name("measured_shop.py"), *arguments, **options
        )

    def _start_calls(self, step: str) -> Process:
        self._calls.clear()
        caller = self._start("caller", CALLS)
        caller.until(lambda: sum(step in path for path in set(self._calls)) == CALLS, f"every {step}")
        return caller

    def _time_until_finished(self) -> float:
        started = time.monotonic()
        until(lambda: sum("mail" in path for path in self._calls) == CALLS and self._is_settled(), "every result")
        return time.monotonic() - started

    def _is_settled(self) -> bool:
        return self._node.metric("semel_indeterminate") == self._held and not self._node.metric("semel_in_progress")

    def _due(self) -> Any:
        return self._node.api("due", {"operations": ["backlog"]})


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--backlog", type=int, metavar="CALLS", help="drain a backlog, instead of timing faults")
    size = parser.parse_args().backlog
    if size is not None and size < 1:
        parser.error("--backlog must be at least 1")
    with tempfile.TemporaryDirectory() as directory, Sandbox(Path(directory)) as box:
        if size:
            Bench(box).backlog(size)
        else:
            Bench(box).delays()


if __name__ == "__main__":
    main()
