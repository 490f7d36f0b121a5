"""What a provider's outage costs, and the backlog that it leaves.

    SEMEL_BIN=target/release/semel python3 benches/outage.py provider 3600 [--speed 5] [--window 3720]
    SEMEL_BIN=target/release/semel python3 benches/outage.py backlog 10000 100000 [--speed 0.2]

`provider` runs outage_shop.py through an outage of so many seconds. `backlog` leaves so many due calls of 50
functions on a new node, and drains them with 20 workers. docs/performance.md has the method and the results.
"""

import argparse
import json
import os
import shutil
import subprocess
import sys
import tempfile
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from http.client import HTTPConnection
from pathlib import Path
from typing import Any

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "tests"))

import kit

FUNCTIONS = [f"function-{number}" for number in range(50)]
WORKERS = 20
#: How many calls a worker asks for, as in the SDKs.
SLOTS = 8
BATCH = 50
WAIT_S = 3600
#: A node counts as idle once it uses less than this part of a core.
IDLE_LOAD = 0.1
CLAIM = {"request": {}, "steps": True, "durable": True, "lease_ms": 300_000, "supports": ["calls", "later"]}

Figures = dict[str, Any]


def fake_clock(speed: float) -> dict[str, str]:
    """The variables that make a process's clocks run at this speed."""
    if speed == 1:
        return {}
    library = subprocess.check_output(["faketime", "-m", "now", "printenv", "LD_PRELOAD"], text=True).strip()
    return {"LD_PRELOAD": library, "FAKETIME": f"+0 x{speed}"}


def provider(box: kit.Sandbox, outage_s: int, speed: float, window_s: int) -> Figures:
    node = start_node(box, fake_clock(speed))
    env = {"SEMEL_ENDPOINT": node.url, "PYTHONPATH": f"{kit.ROOT}/clients/python/src"}
    script = Path(__file__).with_name("outage_shop.py")
    shop = box.spawn("shop", sys.executable, script, node.admin, outage_s, window_s, speed, env=env)
    if shop.wait():
        sys.exit(shop.log.read_text())
    figures: Figures = {}
    for line in shop.log.read_text().splitlines():
        if line.startswith("{"):
            figures |= json.loads(line)
        else:
            print(line, file=sys.stderr)
    is_right = figures["orders"] == figures["orders charged and mailed once"]
    return figures | {"open records": open_records(node), "each took effect once": is_right}


def start_node(box: kit.Sandbox, env: dict[str, str]) -> kit.Node:
    node = kit.start_dev(box, env=env)
    kit.until(lambda: node.post("due", {"operations": FUNCTIONS}).status == 200, "durable functions")
    node.complete("an-older-record-of-this-tenant")
    return node


def open_records(node: kit.Node) -> int:
    return int(node.metric("semel_indeterminate") + node.metric("semel_in_progress"))


def cpu_ms(node: kit.Node) -> float:
    user, system = Path(f"/proc/{node.process.pid}/stat").read_text().rpartition(")")[2].split()[11:13]
    return (int(user) + int(system)) * 1000 / os.sysconf("SC_CLK_TCK")


class Connection(HTTPConnection):
    """Speaks the protocol without an SDK, whose CPU time would crowd out the node."""

    def post(self, verb: str, body: str, headers: dict[str, str]) -> str:
        self.request("POST", f"/v1/{verb}", body.encode(), headers)
        response = self.getresponse()
        text = response.read().decode()
        if response.status != 200:
            raise RuntimeError(f"{verb} failed: {text:.400}")
        return text

    def due(self) -> list[Any]:
        question = json.dumps({"operations": FUNCTIONS, "limit": SLOTS, "supports": CLAIM["supports"]})
        answer = json.loads(self.post("due", question, {"content-type": "application/json"}))
        return [{name: one["record"][name] for name in ("operation", "key")} for one in answer["records"]]

    def each(self, verb: str, requests: list[dict[str, Any]]) -> list[Any]:
        lines = "".join(f"{verb} - {json.dumps(request)}\n" for request in requests)
        answers = [line.partition(" ") for line in self.post("calls", lines, {}).splitlines()] if requests else []
        if [status for status, _, _ in answers] != ["200"] * len(requests):
            raise RuntimeError(f"{verb} failed: {answers!s:.400}")
        return [json.loads(body) for _, _, body in answers]

    def claim(self, records: list[Any], **fields: Any) -> list[dict[str, Any]]:
        """Returns the record and the fence of each claim that was granted."""
        grants = self.each("claim", [CLAIM | fields | {"record": record} for record in records])
        return [
            {"record": one, "fence": got["fence"]}
            for one, got in zip(records, grants, strict=False)
            if got["answer"] == "new"
        ]


def key(number: int) -> str:
    return f"order-{number:016}"


def start_calls(node: kit.Node, numbers: range) -> None:
    records = [{"operation": FUNCTIONS[number % len(FUNCTIONS)], "key": key(number)} for number in numbers]
    with closing(Connection(node.client, timeout=WAIT_S)) as connection:
        connection.claim(records, start=True, kept_request='{"cart":"cart-1"}')


def work(node: kit.Node) -> tuple[list[str], int]:
    """Finishes calls until none is due. Returns their keys, and the number of its claims."""
    finished, claims = [], 0
    with closing(Connection(node.client, timeout=WAIT_S)) as connection:
        while records := connection.due():
            owners = connection.claim(records, resumes=True)
            connection.each("complete", [owner | {"outcome": {"status": 200, "body_text": "1"}} for owner in owners])
            finished += [owner["record"]["key"] for owner in owners]
            claims += len(records)
    return finished, claims


def wait_until_idle(node: kit.Node) -> None:
    def is_idle() -> bool:
        before = cpu_ms(node)
        time.sleep(1)
        return cpu_ms(node) - before < 1000 * IDLE_LOAD

    kit.until(is_idle, "the node to be idle", wait_s=WAIT_S)


def empty_poll_ms(node: kit.Node, polls: int) -> float:
    wait_until_idle(node)
    before = cpu_ms(node)
    with closing(Connection(node.client, timeout=WAIT_S)) as connection:
        if any(connection.due() for _ in range(polls)):
            raise RuntimeError("a call is due that the workers have missed")
    return round((cpu_ms(node) - before) / polls, 2)


def backlog(box: kit.Sandbox, size: int, speed: float, polls: int) -> Figures:
    node = start_node(box, fake_clock(speed))
    empty = [empty_poll_ms(node, polls)]
    with ThreadPoolExecutor(2) as pool:
        list(pool.map(lambda first: start_calls(node, range(size)[first : first + BATCH]), range(0, size, BATCH)))
    wait_until_idle(node)
    before = cpu_ms(node)
    with ThreadPoolExecutor(WORKERS) as pool:
        done = list(pool.map(work, [node] * WORKERS))
    drain_ms, finished = cpu_ms(node) - before, Counter(key for keys, _ in done for key in keys)
    empty.append(empty_poll_ms(node, polls))
    kit.until(node.stop().launch().is_ready, "the node", wait_s=WAIT_S)
    empty.append(empty_poll_ms(node, polls))
    return {
        "calls": size,
        "CPU ms for a drained call": round(drain_ms / size, 2),
        "claims that lost a race": sum(claims for _, claims in done) - finished.total(),
        "CPU ms for an empty poll before, after and after a restart": empty,
        "open records": open_records(node),
        "each took effect once": finished == Counter(map(key, range(size))),
    }


def positive(text: str) -> int:
    if not text.isdecimal() or not int(text):
        raise argparse.ArgumentTypeError(f"expected a positive whole number, not {text!r}")
    return int(text)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("part", choices=["provider", "backlog"])
    parser.add_argument("sizes", type=positive, nargs="+", help="seconds of outage, or calls")
    parser.add_argument("--speed", type=float, default=1, help="how fast faketime runs the node's clock")
    parser.add_argument("--window", type=positive, default=23 * 3600, help="seconds of the resend window")
    parser.add_argument("--polls", type=positive, default=1000, help="empty polls for each figure in `backlog`")
    args = parser.parse_args()
    if not kit.SEMEL.is_file():
        parser.error("set SEMEL_BIN to a build of semel, such as target/release/semel")
    if not 0.01 <= args.speed <= 100:
        parser.error("--speed must be from 0.01 to 100")
    if args.speed != 1 and not shutil.which("faketime"):
        parser.error("install faketime, or leave out --speed")
    for size in args.sizes:
        with tempfile.TemporaryDirectory() as root, kit.Sandbox(Path(root)) as box:
            if args.part == "backlog":
                figures = backlog(box, size, args.speed, args.polls)
            else:
                figures = provider(box, size, args.speed, args.window)
        print(json.dumps(figures), flush=True)
        if figures["open records"] or not figures["each took effect once"]:
            sys.exit("not every call has finished exactly once")


if __name__ == "__main__":
    main()
