"""Chooses the entry points for each scenario and random case, runs them and collects the failures."""

from __future__ import annotations

import itertools
import textwrap
import threading
from collections import Counter
from collections.abc import Callable, Iterable
from concurrent.futures import ThreadPoolExecutor
from typing import TypeVar

from kit import Node

from .comparison import Comparison
from .entries import Entry, Proxy
from .generator import Generator
from .last_release import LastRelease
from .scenarios import SCENARIOS, Scenario
from .trial import Trial

T = TypeVar("T")
PARTS = ("calls", "cases", "pairs", "mixed", "behind", "random")
#: The parts that pair two entry points.
PAIRED_PARTS = ("pairs", "mixed", "behind")
THREADS = 8
#: An entry point gets no more random cases after this many divergences.
DIVERGENCES_MAX = 8


def in_parallel(work: Callable[[T], None], items: Iterable[T], threads: int = THREADS) -> None:
    pool = ThreadPoolExecutor(threads)
    try:
        list(pool.map(work, items))
    finally:
        pool.shutdown(cancel_futures=True)


def _through(fronts: list[tuple[Proxy, Entry]]) -> list[tuple[Entry, Entry]]:
    """For each proxy and the middleware behind it, the requests of which at least one passes both."""
    return [pair for front, entry in fronts for pair in [(front, front), (front, entry), (entry, front)]]


class Suite:
    def __init__(
        self, node: Node, proxy: Entry, entries: list[Entry], quiet: bool = False, last: LastRelease | None = None
    ) -> None:
        self._node, self._proxy, self._entries, self._quiet = node, proxy, entries, quiet
        self._adapters = [entry for entry in entries if entry is not proxy]
        self._last = last
        self._lock = threading.Lock()
        self._divergences: Counter[str] = Counter()
        self.failures: list[str] = []
        self.requests: Counter[str] = Counter()
        self.allowed: Counter[str] = Counter()

    def _fail(self, title: str, report: str) -> None:
        with self._lock:
            if not self._quiet:
                # A scenario that fails alike for many pairs is written out once.
                reason = report.partition("\n")[0]
                known = any(old.startswith(title.partition(":")[0] + ":") and reason in old for old in self.failures)
                print(f"FAILED {title}\n{textwrap.indent(reason if known else report, '  ')}", flush=True)
            self.failures.append(f"{title}\n{report}")

    def _pairs(self, part: str) -> list[tuple[Entry, Entry]]:
        if self._last:
            return self._pairs_across_releases(part, self._last)
        if part == "pairs":
            return [(a, b) for a in (self._proxy, *self._adapters) for b in (self._proxy, *self._adapters)]
        if part == "mixed":
            return [pair for entry in self._adapters for pair in [(self._proxy, entry), (entry, self._proxy)]]
        if part == "behind":
            fronts = [(Proxy(f"proxy+{entry.name}", self._node, entry), entry) for entry in self._adapters]
            return _through(fronts)
        return [(entry, entry) for entry in self._entries]

    def _pairs_across_releases(self, part: str, last: LastRelease) -> list[tuple[Entry, Entry]]:
        if part != "behind":
            pairs = itertools.product((last.proxy, *last.adapters), (self._proxy, *self._adapters))
            return [pair for old, new in pairs for pair in [(old, new), (new, old)]]
        fronts = [(last.proxy_before(entry), entry) for entry in self._adapters]
        fronts += [(Proxy(f"proxy+{entry.name}", self._node, entry), entry) for entry in last.adapters]
        # While both are upgraded, a retry may take a path on which each has changed its release.
        (old_front, _), (new_front, _) = fronts[0], fronts[-1]
        return [*_through(fronts), (old_front, new_front), (new_front, old_front)]

    def run_scenarios(self, part: str, text: str = "") -> None:
        def run(job: tuple[Scenario, tuple[Entry, Entry]]) -> None:
            scenario, (a, b) = job
            if set(scenario.profiles) <= set(a.profiles) & set(b.profiles):
                trial = Trial(self._node, scenario.profiles[0])
                try:
                    scenario.steps(trial, a, b)
                except AssertionError as error:
                    arguments = "--last-release " * bool(self._last) + f"--only {part} -k {scenario.steps.__name__}"
                    self._fail(f"{arguments}: {a.name}, then {b.name}", str(error))
                with self._lock:
                    self.requests[part] += trial.sent

        chosen = [one for one in SCENARIOS if part in one.parts and text in one.steps.__name__]
        # Calls are counted at the node, so nothing may run beside them.
        in_parallel(run, itertools.product(chosen, self._pairs(part)), 1 if part == "calls" else THREADS)

    def _comparable(self) -> list[Entry]:
        return [entry for entry in self._adapters if self._divergences[entry.name] < DIVERGENCES_MAX]

    def run_case(self, seed: int) -> None:
        generator = Generator(seed)
        profile, requests = generator.case()
        # Sharing a key with the proxy shows that the stored digests and outcomes are equal too.
        through_proxy = generator.choice([(), (0,), (1, 2, 3), (0, 2)])
        trial = Trial(self._node, profile)
        comparison = Comparison(trial, self._proxy)
        shrunk = False
        for entry in (entry for entry in self._comparable() if profile in entry.profiles):
            steps = [(self._proxy if index in through_proxy else entry, one) for index, one in enumerate(requests)]
            if report := comparison.divergence(steps):
                self._divergences[entry.name] += 1
                if not shrunk:
                    report, shrunk = Comparison(Trial(self._node, profile), self._proxy).shrink(steps, report), True
                self._fail(f"--case {seed}: {entry.name}", report)
        with self._lock:
            self.requests["random"] += trial.sent
            self.allowed.update(comparison.allowed)

    def run_random(self, seed: int, requests: int) -> None:
        """Runs the cases from `seed` on, until that many requests are sent."""
        while self.requests["random"] < requests and self._comparable():
            in_parallel(self.run_case, range(seed, seed := seed + 4 * THREADS))
