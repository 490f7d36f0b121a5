#!/usr/bin/env python3
"""Runs generated handlers through the SDKs under failures, and judges their effects. See conformance/handlers.md."""

from __future__ import annotations

import argparse
import asyncio
import logging
import signal
import sys
import tempfile
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2] / "tests"))

from handlers.extensions import EXTENSIONS, generate_extended, supported
from handlers.fixture import Fixture, start_database
from handlers.generator import generate
from handlers.mailings import FORM as EACH
from handlers.mailings import Mailing, generate_mailing
from handlers.model import Case
from handlers.suite import Suite, report, summarize_failures
from kit import ROOT, SEMEL, Sandbox
from runner.driver import STDERR_BYTES_SHOWN, choose, discover
from runner.waiting import Failure


def cases(name: str, supports: frozenset[str], arguments: argparse.Namespace) -> list[Case | Mailing]:
    """Each driver has seeds of its own, which don't depend on the drivers that run beside it."""
    first = arguments.seed + list(discover(ROOT, SEMEL)).index(name) * arguments.count
    extensions = supported(supports)
    chosen: list[Case | Mailing] = []
    for seed in arguments.case or range(first, first + arguments.count):
        chosen.append(generate(seed))
        chosen += [generate_extended(seed, extension, supports) for extension in extensions]
        chosen += [generate_mailing(seed)] if EACH in supports else []
    if lacking := set(arguments.form or ()) - {"durable", *extensions, *supports & {EACH}}:
        report("skipped", f"{', '.join(sorted(lacking))}: {name}", "its driver does not declare support")
    return [case for case in chosen if not arguments.form or case.form in arguments.form]


async def run_driver(
    name: str, box: Sandbox, database: str, arguments: argparse.Namespace, ready: dict[str, asyncio.Event]
) -> bool:
    """`ready` says of each driver whether it has reached the table of endings, or has ended."""

    async def wait_for_others() -> None:
        ready[name].set()
        for other in ready.values():
            await other.wait()

    program = discover(ROOT, SEMEL, "handlers.json", "handler_driver").get(name)
    if program is None:
        report("failed", name, "no clients/*/handlers.json names this driver; see conformance/handlers.md")
        return False
    fixture = Fixture(name, program, box, database)
    try:
        async with fixture:
            await fixture.start()
            suite = Suite(fixture, arguments.wait, arguments.seed)
            if arguments.deploys:
                return await suite.run_deploys()
            if arguments.endings is not None:
                return await suite.run_endings(arguments.endings)
            if arguments.form:
                await fixture.start_worker()
            has_passed = bool(arguments.form) or await suite.run_scenarios(wait_for_others)
            chosen = cases(name, fixture.process.supports, arguments)
            return await suite.run_cases(chosen, arguments.reduce) and has_passed
    except* (Failure, OSError) as errors:
        report("failed", name, f"{errors.exceptions[0]}\n{fixture.stderr.read_text()[-STDERR_BYTES_SHOWN:]}")
    return False


async def run(names: list[str], box: Sandbox, arguments: argparse.Namespace) -> bool:
    database = start_database(box)
    ready = {name: asyncio.Event() for name in names}

    async def run_one(name: str) -> bool:
        try:
            return await run_driver(name, box, database, arguments, ready)
        finally:
            ready[name].set()

    passes = await asyncio.gather(*map(run_one, names))
    summarize_failures()
    return all(passes)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("drivers", nargs="*", metavar="NAME", help="the SDKs or drivers to test (default: all)")
    parser.add_argument("--seed", type=int, default=1, help="the first seed of the first driver (default: 1)")
    parser.add_argument("--count", type=int, default=12, help="the number of handlers for each driver (default: 12)")
    parser.add_argument("--case", type=int, action="append", metavar="SEED", help="run this handler; can be repeated")
    forms = ("durable", *EXTENSIONS, EACH)
    parser.add_argument("--form", choices=forms, action="append", help="run only this form; can be repeated")
    parser.add_argument(
        "--endings",
        nargs="?",
        const="",
        metavar="TEXT",
        help="run only the table of endings, or its rows with this text",
    )
    parser.add_argument("--deploys", action="store_true", help="run only the deploys with `added`")
    parser.add_argument("--wait", type=float, default=180, metavar="S", help="the wait for progress (default: 180)")
    parser.add_argument("--reduce", action="store_true", help="shrink each handler that fails")
    parser.add_argument("-v", action="store_true", help="print every message to and from a driver")
    arguments = parser.parse_args()
    logging.basicConfig(format="%(relativeCreated)8d ms  %(message).300s")
    logging.getLogger("conformance").setLevel(logging.DEBUG if arguments.v else logging.INFO)

    if not SEMEL.is_file():
        parser.error(f"{SEMEL} does not exist: run `cargo build` or set SEMEL_BIN")
    if arguments.count < 0 or arguments.wait <= 0:
        parser.error("--count must be at least 0, and --wait more than 0")
    try:
        names = list(choose(discover(ROOT, SEMEL), arguments.drivers))
    except ValueError as error:
        parser.error(str(error))

    # Stop the nodes and drivers on SIGTERM as on Ctrl-C.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    with tempfile.TemporaryDirectory(prefix="semel-handlers-") as directory, Sandbox(Path(directory)) as box:
        return 0 if asyncio.run(run(names, box, arguments)) else 1


if __name__ == "__main__":
    sys.exit(main())
