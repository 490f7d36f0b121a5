#!/usr/bin/env python3
"""Measures what a key table and Semel add to a checkout route, and prints a Markdown table.

    SEMEL_BIN=target/dist/semel benches/with-stores benches/routes/run [LANGUAGE...]

It needs Linux, Go, psql and each language's tools. Python needs the packages in clients/python/requirements-test.txt.
docs/reference/benchmarks.md describes the method.

The applications are in clients/*/bench. Each listens on $PORT, and serves the same checkout at POST /plain, /table,
/claim and /steps. GET /effects returns the number of effects so far.
"""

from __future__ import annotations

import argparse
import ctypes
import json
import os
import signal
import subprocess
import sys
import tempfile
import time
from collections import defaultdict
from dataclasses import dataclass
from pathlib import Path
from statistics import median

sys.path.insert(0, str(Path(__file__).resolve().parents[2] / "tests"))

from kit import ROOT, Sandbox, request  # noqa: E402

CLIENTS = ROOT / "clients"
ROUTES = {"plain": "Unprotected", "table": "Key table", "claim": "Semel", "steps": "Semel, three steps"}
MANY_CALLERS = 64
WARM_UP_ROUNDS = 2
#: The largest ratio of the median round's CPU time to the best round's that passes without a warning.
STEADY_RATIO = 1.3
COLUMNS = (
    "Application",
    "Route",
    "Median (ms)",
    "Added (ms)",
    "Added ÷ key table",
    "Added ÷ one claim",
    "CPU (ms)",
    f"Requests/s at {MANY_CALLERS}",
    f"CPU at {MANY_CALLERS} (ms)",
)


@dataclass(frozen=True)
class Application:
    title: str
    #: Under clients/. Both commands run there.
    directory: str
    build: list[str]
    start: list[str]
    warm_up_s: float
    #: Whether all routes share a process. Otherwise nothing that the SDK switches on can slow the other routes.
    one_process: bool = False


APPLICATIONS = {
    "python": Application("FastAPI", "python", [], [sys.executable, "bench/shop.py"], 3),
    "python-async": Application("FastAPI, async", "python", [], [sys.executable, "bench/shop_async.py"], 3),
    "typescript": Application(
        "Express", "typescript", "npm run --silent bench:build".split(), ["node", "build/bench/shop.js"], 30
    ),
    "go": Application("Go net/http", "go/bench", "go build -o build/ ./shop".split(), ["build/shop"], 3),
    "java": Application(
        "Spring Boot",
        "java",
        "mvn --batch-mode --quiet --activate-profiles bench --projects bench --also-make package".split(),
        ["java", "-cp", "bench/target/classes:bench/target/dependency/*", "dev.semel.bench.Shop"],
        120,
        one_process=True,  # Four JVMs would each have to compile Spring and Tomcat.
    ),
}


@dataclass(frozen=True)
class Round:
    median_ms: float
    per_second: float
    cpu_ms: float


#: By route and number of callers.
Rounds = dict[tuple[str, int], list[Round]]


class Server:
    def __init__(self, box: Sandbox, application: Application) -> None:
        port = str(box.port())
        self.address = f"127.0.0.1:{port}"
        env = {**os.environ, "PORT": port, "PYTHONPATH": str(CLIENTS / "python/src"), "NODE_ENV": "production"}
        self.process = box.spawn(port, *application.start, env=env, cwd=CLIENTS / application.directory)
        self.process.until(lambda: request(f"{self.address}/effects").status == 200, f"{application.title} to start")

    def cpu_s(self) -> float:
        """Reads the CPU clock of the process, because /proc only counts in steps of 10 ms."""
        clock = ctypes.c_int()
        if error := ctypes.CDLL(None).clock_getcpuclockid(self.process.pid, ctypes.byref(clock)):
            raise OSError(error, os.strerror(error))
        return time.clock_gettime(clock.value)

    def load(self, route: str, callers: int, seconds: float) -> Round:
        flags = [f"-address={self.address}", f"-route={route}", f"-callers={callers}", f"-duration={seconds:f}s"]
        before = self.cpu_s()
        done = subprocess.run([CLIENTS / "go/bench/build/load", *flags], stdout=subprocess.PIPE)
        if done.returncode:
            sys.exit(f"/{route} failed. The application's log ends with:\n{self.process.log.read_text()[-3000:]}")
        result = json.loads(done.stdout)
        return Round(result["median_ms"], result["per_second"], 1000 * (self.cpu_s() - before) / result["requests"])


def interleave(servers: dict[str, Server], count: int, seconds: float) -> Rounds:
    """Every other round runs in reverse order, so that a drift in the machine's speed favours no route."""
    rounds: Rounds = defaultdict(list)
    for number in range(count):
        for callers in (1, MANY_CALLERS):
            for route in reversed(servers) if number % 2 else servers:
                rounds[route, callers].append(servers[route].load(route, callers, seconds))
    return rounds


def measure(application: Application, options: argparse.Namespace) -> Rounds:
    with tempfile.TemporaryDirectory(prefix="semel-routes-") as directory, Sandbox(Path(directory)) as box:
        shared = Server(box, application) if application.one_process else None
        servers = {route: shared or Server(box, application) for route in ROUTES}
        warm_up_s = options.warm_up or application.warm_up_s
        interleave(servers, WARM_UP_ROUNDS, warm_up_s / (WARM_UP_ROUNDS * 2 * len(ROUTES)))
        return interleave(servers, options.rounds, options.seconds)


def print_row(*cells: str) -> None:
    print("|", " | ".join(cells), "|", flush=True)


def report(application: Application, rounds: Rounds) -> None:
    times = {route: median(one.median_ms for one in rounds[route, 1]) for route in ROUTES}
    added = {route: times[route] - times["plain"] for route in ROUTES}
    for route, title in ROUTES.items():
        print_row(
            application.title if route == "plain" else "",
            title,
            f"{times[route]:.2f}",
            f"{added[route]:.2f}" if route != "plain" else "",
            f"{added[route] / added['table']:.2f}" if route in ("claim", "steps") else "",
            f"{added[route] / added['claim']:.2f}" if route == "steps" else "",
            f"{median(one.cpu_ms for one in rounds[route, 1]):.2f}",
            f"{median(one.per_second for one in rounds[route, MANY_CALLERS]):,.0f}",
            f"{median(one.cpu_ms for one in rounds[route, MANY_CALLERS]):.2f}",
        )


def is_steady(rounds: Rounds) -> bool:
    costs = ([one.cpu_ms for one in series] for series in rounds.values())
    return all(median(series) <= STEADY_RATIO * min(series) for series in costs)


def prepare(command: list[str], directory: Path) -> None:
    try:
        subprocess.run(command, cwd=directory, stdout=sys.stderr, check=True)
    except (OSError, subprocess.CalledProcessError) as error:
        sys.exit(str(error))


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("languages", nargs="*", metavar="LANGUAGE", help=f"{', '.join(APPLICATIONS)} (default: all)")
    parser.add_argument("--rounds", type=int, default=5, help="the number of rounds (default: %(default)s)")
    parser.add_argument("--seconds", type=float, default=0.6, help="the length of each load (default: %(default)s)")
    parser.add_argument("--warm-up", type=float, metavar="SECONDS", help="replaces each language's own warm-up time")
    options = parser.parse_args()
    if unknown := set(options.languages) - set(APPLICATIONS):
        parser.error(f"unknown language {min(unknown)}: choose from {', '.join(APPLICATIONS)}")
    if any(value is not None and value <= 0 for value in (options.rounds, options.seconds, options.warm_up)):
        parser.error("--rounds, --seconds and --warm-up must be positive")
    if not {"SEMEL_ENDPOINT", "POSTGRES_URL"} <= set(os.environ):
        parser.error("SEMEL_ENDPOINT and POSTGRES_URL must be set: run this under benches/with-stores")
    return options


def main() -> None:
    options = parse_options()
    for stop in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        signal.signal(stop, lambda number, _: sys.exit(128 + number))
    applications = [APPLICATIONS[name] for name in options.languages or APPLICATIONS]
    prepare(["psql", "-Xq", "-vON_ERROR_STOP=1", "-fkeys.sql", os.environ["POSTGRES_URL"]], Path(__file__).parent)
    prepare("go build -o build/ ./load".split(), CLIENTS / "go/bench")
    for application in applications:
        if application.build:
            prepare(application.build, CLIENTS / application.directory)
    print_row(*COLUMNS)
    print_row(*("---" for _ in COLUMNS))
    unsteady = []
    for application in applications:
        rounds = measure(application, options)
        report(application, rounds)
        if not is_steady(rounds):
            unsteady.append(application.title)
    for title in unsteady:
        print(f"{title}: CPU time varied between rounds. Use a quiet machine or a longer --warm-up.", file=sys.stderr)


if __name__ == "__main__":
    main()
