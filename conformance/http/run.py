#!/usr/bin/env python3
"""Checks that the proxy and every middleware give the same answers and have the same effects."""

from __future__ import annotations

import argparse
import os
import signal
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2] / "tests"))

from differential import planted
from differential.entries import Application, discover, start_reference
from differential.last_release import LastRelease
from differential.suite import PAIRED_PARTS, PARTS, Suite
from kit import SEMEL, Sandbox, start_dev


def run(arguments: argparse.Namespace, applications: list[Application], box: Sandbox) -> bool:
    node = start_dev(box)
    proxy = start_reference(node)
    if arguments.planted:
        applications = [planted.plant(application, box) for application in applications]
    elif arguments.no_build:
        applications = [replace(application, build=()) for application in applications]
    with ThreadPoolExecutor() as pool:
        entries = [entry for started in pool.map(lambda one: one.start(node), applications) for entry in started]
        if arguments.planted:
            caught = list(pool.map(lambda entry: planted.is_caught(node, proxy, entry, arguments.seed), entries))
            return bool(caught) and all(caught)
    if "proxy" in arguments.entries:
        entries.insert(0, proxy)
    suite = Suite(node, proxy, entries, last=LastRelease(node, proxy) if arguments.last_release else None)
    for part in ["random"] if arguments.case else arguments.only or PARTS:
        started = time.monotonic()
        if part != "random":
            suite.run_scenarios(part, arguments.k)
        elif arguments.case:
            for seed in arguments.case:
                suite.run_case(seed)
        elif not arguments.k:
            suite.run_random(arguments.seed, arguments.requests)
        print(f"{part}: {suite.requests[part]} requests in {time.monotonic() - started:.1f} s", flush=True)
    for name, count in sorted(suite.allowed.items()):
        print(f"allowed {count} refusals: {name}")
    print(f"{len(suite.failures)} failures in {', '.join(entry.name for entry in entries)}")
    return any(suite.requests.values()) and not suite.failures


def choose(application: Application, wanted: set[str]) -> Application:
    """A language stands for all its entry points, or in a sample for the first."""
    names = list(application.entries) if application.language in wanted else []
    if os.environ.get("SEMEL_TEST_SAMPLE") == "1":
        names = names[:1]
    entries = {name: entry for name, entry in application.entries.items() if name in wanted or name in names}
    return replace(application, entries=entries)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("entries", nargs="*", metavar="ENTRY", help="entry points or languages (default: all)")
    parser.add_argument("--only", action="append", choices=PARTS, help="run only this part; can be repeated")
    parser.add_argument("-k", default="", metavar="TEXT", help="run only scenarios whose name contains TEXT")
    parser.add_argument("--requests", type=int, default=2000, help="how many random requests to send in all")
    parser.add_argument("--seed", type=int, default=1, help="the number of the first random case")
    parser.add_argument("--case", type=int, action="append", help="run only this random case; can be repeated")
    parser.add_argument("--planted", action="store_true", help="plant a divergence in each SDK, and expect failures")
    parser.add_argument("--last-release", action="store_true", help="pair each entry point with the last release's")
    parser.add_argument("--no-build", action="store_true", help="use the test applications as they were last built")
    parser.add_argument("--logs", type=Path, metavar="DIR", help="keep the logs and the store in this directory")
    arguments = parser.parse_args()
    if not SEMEL.is_file():
        parser.error(f"{SEMEL} does not exist: run `cargo build --workspace` or set SEMEL_BIN")
    if arguments.last_release:
        arguments.only = arguments.only or PAIRED_PARTS
        if arguments.planted or arguments.case or not set(arguments.only) <= set(PAIRED_PARTS):
            parser.error(f"--last-release has only the parts {', '.join(PAIRED_PARTS)}")
    found = discover()
    known = sorted({"proxy", *(name for one in found for name in (one.language, *one.entries))})
    wanted = arguments.entries = set(arguments.entries or ["proxy", *(one.language for one in found)])
    if unknown := wanted.difference(known):
        parser.error(f"unknown entry point {min(unknown)!r}: choose from {', '.join(known)}")
    applications = [chosen for one in found if (chosen := choose(one, wanted)).entries]

    # Stop the servers on SIGTERM as on Ctrl-C.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    with tempfile.TemporaryDirectory(prefix="semel-http-") as directory:
        with Sandbox(Path(arguments.logs or directory).resolve()) as box:
            return 0 if run(arguments, applications, box) else 1


if __name__ == "__main__":
    sys.exit(main())
