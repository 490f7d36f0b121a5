"""Runs scenarios one after the other, each with all drivers at once."""

from __future__ import annotations

import asyncio
import textwrap
import time
from collections import Counter
from collections.abc import Sequence
from itertools import groupby

import kit

from .cluster import Cluster, Json
from .driver import Driver
from .session import Session
from .steps import Trial
from .waiting import Failure, Unsafe

#: How much longer leases and deadlines are in the second run of a timing-sensitive scenario.
SLOWDOWN = 4
#: Lets a client find the leader, so that redirects neither count as round trips nor absorb a fault.
WARM_UP = [{"do": "enter", "run": "warm-up"}, {"do": "complete", "run": "warm-up"}]


class Suite:
    def __init__(self, cluster: Cluster, strict: bool) -> None:
        self.counts: Counter[str] = Counter()
        self._cluster = cluster
        self._strict = strict
        self._drivers: list[Driver] = []
        self._node: kit.Node | None = None

    async def prepare(self, policies: Json) -> None:
        for operation, policy in policies.items():
            answer = await self._cluster.call("policy/set", {"operation": operation, "policy": policy})
            if "code" in answer:
                raise Failure(f"could not set the policy of {operation}: {answer}")

    async def add(self, driver: Driver, required: bool) -> None:
        try:
            await driver.start()
            self._drivers.append(driver)
        except Failure as failure:
            status = "failed" if required or self._strict else "skipped"
            self._report(status, "start", [driver], f"{failure}; is the driver built?\n{driver.stderr()}")

    async def run(self, scenario: Json) -> None:
        name, needs = scenario["name"], scenario.get("needs", [])
        drivers = [driver for driver in self._drivers if driver.capabilities >= set(needs)]
        self._report("skipped", name, [driver for driver in self._drivers if driver not in drivers])
        for slowdown in (1, SLOWDOWN):
            if not drivers:
                return
            started = time.monotonic()
            trials = await self._attempt(scenario, drivers, slowdown)
            passed = [trial.driver for trial in trials if trial.failure is None]
            self._report("passed", f"{name} ({time.monotonic() - started:.1f} s)", passed)
            drivers = []
            for trial in (trial for trial in trials if trial.failure is not None):
                again = scenario.get("timing") and slowdown == 1 and not isinstance(trial.failure, Unsafe)
                detail = f"{trial.failure}\n{trial.driver.stderr()}"
                self._report("repeated" if again else "failed", name, [trial.driver], detail)
                await trial.driver.kill()
                if again:
                    drivers.append(trial.driver)

    async def run_scripted(self, scenarios: list[Json], box: kit.Sandbox) -> None:
        """These come last, because they replace each driver's client. One node spares them elections."""
        self._node = await asyncio.to_thread(kit.start_dev, box, name="single")
        for scenario in scenarios:
            await self.run(scenario)

    async def _attempt(self, scenario: Json, drivers: list[Driver], slowdown: int) -> Sequence[Trial | Session]:
        await asyncio.gather(*(driver.start() for driver in self._drivers))
        if self._node is not None:
            sessions = [Session(driver, self._node, slowdown) for driver in drivers]
            await asyncio.gather(*(session.perform(scenario["play"]) for session in sessions))
            return sessions
        await self._cluster.recover()
        trials = [Trial(scenario, driver, self._drivers, self._cluster, slowdown) for driver in drivers]
        await asyncio.gather(*map(self._warm_up, trials))
        # A step on the cluster happens once, when every driver has reached it.
        for on_cluster, group in groupby(scenario["steps"], key=lambda step: "cluster" in step):
            steps = list(group)
            if on_cluster:
                for step in steps:
                    await getattr(self._cluster, step["cluster"])()
            else:
                await asyncio.gather(*(trial.perform(steps) for trial in trials))
        for trial in trials:
            trial.finish()
        return trials

    async def _warm_up(self, trial: Trial) -> None:
        warm_up = Trial({}, trial.driver, [], self._cluster, 1)
        await warm_up.perform(WARM_UP)
        trial.failure = warm_up.failure

    def _report(self, status: str, name: str, drivers: list[Driver], detail: str = "") -> None:
        if drivers:
            self.counts[status] += len(drivers)
            names = ", ".join(sorted(driver.name for driver in drivers))
            print(f"{status:9}{name}: {names}\n{textwrap.indent(detail, ' ' * 11)}".rstrip(), flush=True)
