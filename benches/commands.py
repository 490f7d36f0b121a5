"""The time of an operator's commands and of the console's pages, on a usual store and on ten times that (Linux).

    SEMEL_BIN=target/release/semel python3 benches/commands.py [--rounds N] [NAME...]

The usual store is an encrypted node with 2,000 completed keys of 100 operations, 200 held keys, 20 calls that are
held at their second step, and one that is held at its 20th. `resolve --file` completes every held key from an export.
A NAME chooses the rows that begin with it.
"""

from __future__ import annotations

import argparse
import html
import logging
import re
import sys
import tempfile
import time
import uuid
from collections.abc import Callable
from contextlib import suppress
from itertools import batched
from pathlib import Path
from statistics import median

sys.path[:0] = [str(Path(__file__).resolve().parents[1] / path) for path in ("tests", "clients/python/src")]

import kit  # noqa: E402
import semel  # noqa: E402
from clocks import cpu_s  # noqa: E402
from disk import outcome  # noqa: E402
from large import batch  # noqa: E402

COMPLETED, OPERATIONS, HELD, HELD_CALLS, STEPS = 2000, 100, 200, 20, 20
SCALES = (1, 10)
BATCH = 250
#: It changes the store, so it runs once and last.
APPLY = "resolve --apply"


def time_out() -> None:
    raise TimeoutError


def fill(node: kit.Node, scale: int) -> None:
    def claim_and(verb: str, keys: list[tuple[str, str]], **fields: object) -> None:
        for some in batched(keys, BATCH, strict=False):
            names = [{"record": {"operation": operation, "key": key}} for operation, key in some]
            claims = [
                name | {"request": {}, "attempt_id": str(uuid.uuid4()), "labels": {"order": name["record"]["key"]}}
                for name in names
            ]
            grants = zip(names, batch(node, "claim", claims), strict=True)
            batch(node, verb, [name | {"fence": grant["fence"], **fields} for name, grant in grants])

    completed = [(f"pay {number % (OPERATIONS * scale)}", f"paid-{number}") for number in range(COMPLETED * scale)]
    claim_and("complete", completed, outcome=outcome())
    claim_and("suspend", [("payout", f"held-{number}") for number in range(HELD * scale)])
    with semel.Client(node.url) as client:

        @client.durable("checkout")
        def checkout(steps: semel.Steps, order: str, count: int) -> None:
            steps.label("order", order)
            for number in range(count - 1):
                steps.once(f"step {number}", lambda: None)
            steps.once("mail", time_out)

        for order, count in {"long": STEPS * scale, **{f"call-{n}": 2 for n in range(HELD_CALLS * scale)}}.items():
            with suppress(semel.Pending):
                checkout(order, count, key=order, principal="ann")


def actions(box: kit.Sandbox, node: kit.Node, scale: int) -> dict[str, Callable[[], None]]:
    """Each fails unless its output has the text that it expects."""

    def command(expected: str, *arguments: str) -> Callable[[], None]:
        def run() -> None:
            output = box.run(*(one.replace("NEW", uuid.uuid4().hex) for one in arguments), SEMEL_ENDPOINT=node.url)
            assert expected in output.stdout + output.stderr, output

        return run

    def page(expected: str, path: str) -> Callable[[], None]:
        def load() -> None:
            response = node.get(path)
            assert response.status == 200 and expected in response.text, response

        return load

    held, search = HELD * scale, "/console/records?q=long"
    link = re.findall(r'href="(/console/record\?[^"]*)"', node.get(search).text)[0]
    box.file("ran.csv", "id,reference\n" + "".join(f"po_{number},held-{number}\n" for number in range(held)))
    box.file("body.json", '{"payout":"{{id}}"}')
    plan = "resolve --file=ran.csv --operation=payout --match=key=reference --ran=all --completed=body.json"
    return {
        "get, a key": command("completed", "get", "pay 7", "paid-7"),
        "get, the long call": command("mail", "get", "order=long"),
        "list": command("paid-", "list", "--state=completed"),
        "list --needs-person": command("held-", "list", "--needs-person"),
        "find": command("paid-7", "find", "order", "paid-7"),
        "status, a used key": command("completed", "status", "pay 7", "paid-7"),
        "status, an unused key": command("not_started", "status", "pay 7", "NEW"),
        "run": command("done", "run", "job", "NEW", "--", "echo", "done"),
        "console, overview": page("Overview", "/console/overview"),
        "console, queue": page("held-", "/console/queue"),
        "console, search": page("checkout", search),
        "console, the long call": page("step 18", html.unescape(link)),
        "resolve --file": command("ran.csv.plan", *plan.split(), "--status=201", "--evidence=the bank"),
        APPLY: command(f"Completed: {held}.", "resolve", "--apply=ran.csv.plan"),
    }


def measure(scale: int, names: tuple[str, ...], rounds: int) -> dict[str, tuple[float, float]]:
    """Returns the median time of each action and the node's CPU time, in ms."""
    results = {}
    with tempfile.TemporaryDirectory() as directory, kit.Sandbox(Path(directory)) as box:
        node = kit.start_dev(box, "--sealed")
        fill(node, scale)
        all_actions = actions(box, node, scale)
        all_actions["resolve --file"]()
        for name, action in all_actions.items():
            if name.startswith(names):
                times, before = [], cpu_s(node.process.pid)
                for _ in range(1 if name == APPLY else rounds):
                    started = time.monotonic()
                    action()
                    times.append(time.monotonic() - started)
                results[name] = 1000 * median(times), 1000 * (cpu_s(node.process.pid) - before) / len(times)
    return results


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("names", nargs="*", metavar="NAME", help="default: all")
    parser.add_argument("--rounds", type=int, default=9, help="default: %(default)s")
    options = parser.parse_args()
    if options.rounds < 1:
        parser.error("--rounds must be positive")
    logging.getLogger("semel").setLevel(logging.CRITICAL)  # Each held call is logged.
    usual, large = (measure(scale, tuple(options.names or [""]), options.rounds) for scale in SCALES)
    if not usual:
        parser.error("no row begins with such a NAME")
    print("| Action | Time (ms) | Growth | The node's CPU (ms) |\n| --- | --- | --- | --- |")
    for name in usual:
        (ms, cpu_ms), (large_ms, large_cpu_ms) = usual[name], large[name]
        print(f"| {name} | {ms:.1f} / {large_ms:.1f} | {large_ms / ms:.1f} | {cpu_ms:.1f} / {large_cpu_ms:.1f} |")


if __name__ == "__main__":
    main()
