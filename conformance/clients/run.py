#!/usr/bin/env python3
"""Runs the client conformance scenarios against three real nodes behind a fault proxy."""

from __future__ import annotations

import argparse
import asyncio
import json
import logging
import os
import signal
import sys
import tempfile
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2] / "tests"))

from kit import ROOT, SEMEL, Sandbox
from runner import imports, key_status, matrix, older_nodes, outages, sharing
from runner.cluster import Cluster, Json
from runner.driver import Driver, Program, choose, discover
from runner.suite import Suite

HERE = Path(__file__).resolve().parent


async def run(programs: dict[str, Program], required: bool, plan: Json, box: Sandbox) -> bool:
    cluster = Cluster(box)
    drivers = [Driver(name, program, cluster, box.dir) for name, program in programs.items()]
    suite = Suite(cluster, strict=os.environ.get("CI") == "true")
    try:
        await cluster.listen()
        await asyncio.gather(*(suite.add(driver, required) for driver in drivers))
        if stepped := [scenario for scenario in plan["scenarios"] if "steps" in scenario]:
            await cluster.start()
            await suite.prepare(plan["policies"])
            for scenario in stepped:
                await suite.run(scenario)
            await cluster.kill_all()
        if scripted := [scenario for scenario in plan["scenarios"] if "play" in scenario]:
            await suite.run_scripted(scripted, box)
    finally:
        cluster.proxy.close()
        box.close()
        await asyncio.gather(*(driver.kill() for driver in drivers))
    print(", ".join(f"{suite.counts[status]} {status}" for status in ("passed", "failed", "skipped", "repeated")))
    return suite.counts["passed"] > 0 and suite.counts["failed"] == 0


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("drivers", nargs="*", metavar="NAME", help="the SDKs or drivers to test (default: all)")
    parser.add_argument("-k", default="", metavar="TEXT", help="run only scenarios whose name contains TEXT")
    parser.add_argument("--slow", action="store_true", help="run the slow scenarios instead of the others")
    parser.add_argument("-v", action="store_true", help="print every message to and from a driver")
    arguments = parser.parse_args()
    logging.basicConfig(format="%(relativeCreated)8d ms  %(message)s")
    logging.getLogger("conformance").setLevel(logging.DEBUG if arguments.v else logging.INFO)

    if not SEMEL.is_file():
        parser.error(f"{SEMEL} does not exist: run `cargo build` or set SEMEL_BIN")
    try:
        programs = choose(discover(ROOT, SEMEL), arguments.drivers)
    except ValueError as error:
        parser.error(str(error))
    plan = json.loads((HERE / "scenarios.json").read_bytes())
    plan["scenarios"] = [*matrix.scenarios(), *plan["scenarios"], *sharing.scenarios, *outages.scenarios]
    plan["scenarios"] += [*key_status.scenarios, *imports.scenarios, *older_nodes.scenarios]
    plan["scenarios"] = [scenario for scenario in plan["scenarios"] if scenario.get("slow", False) == arguments.slow]
    plan["scenarios"] = [scenario for scenario in plan["scenarios"] if arguments.k in scenario["name"]]
    if not plan["scenarios"]:
        parser.error(
            f"no scenario has {arguments.k!r} in its name; try {'without' if arguments.slow else 'with'} --slow"
        )

    # Stop the nodes and drivers on SIGTERM as on Ctrl-C.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    with tempfile.TemporaryDirectory(prefix="semel-conformance-") as directory:
        return 0 if asyncio.run(run(programs, bool(arguments.drivers), plan, Sandbox(Path(directory)))) else 1


if __name__ == "__main__":
    sys.exit(main())
