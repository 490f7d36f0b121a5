"""Runs the scenarios and the generated cases with one driver, and prints the results."""

from __future__ import annotations

import asyncio
import textwrap
from collections import Counter
from collections.abc import Awaitable, Callable, Iterator, Sequence
from itertools import batched

from runner.waiting import WAIT_S, Failure

from . import deploys, endings, scenarios, step_scenarios, worker_scenarios
from .batch import Batch
from .fixture import Fixture
from .generator import smaller
from .judge import Finding
from .mailer import Mailer
from .mailings import Mailing
from .model import Case
from .world import World

BATCH_CASES_MAX, BATCH_MAILINGS_MAX = 80, 14
TRACE_LINES_SHOWN = 50
SUMMARY_CHARACTERS = 400

_failures: list[str] = []


def report(status: str, what: str, detail: str = "") -> None:
    print(f"{status:9}{what}\n{textwrap.indent(detail, ' ' * 11)}".rstrip(), flush=True)
    if status == "failed":
        _failures.append(" ".join(f"{what}. {detail}".split())[:SUMMARY_CHARACTERS])


def summarize_failures() -> None:
    """Repeats each failure in one line, so that the end of a log shows it."""
    for failure in _failures:
        print(f"FAILED   {failure}", flush=True)


def _batches(cases: list[Case | Mailing]) -> Iterator[tuple[Case | Mailing, ...]]:
    are_mailings = all(isinstance(one, Mailing) for one in cases)
    return batched(cases, BATCH_MAILINGS_MAX if are_mailings else BATCH_CASES_MAX, strict=False)


class Suite:
    def __init__(self, fixture: Fixture, wait_s: float, seed: int) -> None:
        self._fixture, self._wait_s, self._seed = fixture, wait_s, seed
        self._counts: Counter[str] = Counter()
        self._needs_restart = False

    async def run_scenarios(self, wait_for_others: Callable[[], Awaitable[None]]) -> bool:
        fixture, has_passed = self._fixture, True
        for play in (*scenarios.WITHOUT_A_WORKER, *step_scenarios.SCENARIOS, *worker_scenarios.SCENARIOS):
            if play is worker_scenarios.SCENARIOS[0]:
                # The endings keep a node busy, which would starve a late driver while its writes are counted.
                await wait_for_others()
                has_passed &= await self.run_endings()
                has_passed &= await self.run_deploys()
            name = f"{play.__name__.replace('_', ' ')}: {fixture.name}"
            if reason := self._why_skipped(play):
                report("skipped", name, reason)
                continue
            try:
                await asyncio.wait_for(play(fixture), 2 * WAIT_S)
                report("passed", name)
            except (Failure, TimeoutError) as failure:
                report("failed", name, str(failure) or "timed out")
                has_passed = False
        return has_passed

    def _why_skipped(self, play: Callable[[Fixture], Awaitable[None]]) -> str | None:
        fixture = self._fixture
        if play is scenarios.a_caller_that_hangs_up_does_not_stop_the_function and not fixture.process.can_hang_up:
            return "its calls can't be cancelled"
        if play in (*scenarios.WITH_LATER, *worker_scenarios.WITH_LATER) and "later" not in fixture.process.supports:
            return "its driver does not declare support"
        if play is step_scenarios.a_step_that_is_resolved_without_a_body_gives_no_value and fixture.sdk == "rust":
            return "its steps return a `String`, which can't be without a value"
        if play in (*step_scenarios.OVER_HTTP, *worker_scenarios.OVER_HTTP) and fixture.relay.has_seen_grpc:
            return "its client speaks gRPC"
        return None

    async def run_endings(self, named: str = "") -> bool:
        """Runs the rows whose names contain `named`."""
        fixture, supports = self._fixture, self._fixture.process.supports
        if "endings" not in supports:
            report("skipped", f"the table of endings: {fixture.name}", "its driver does not declare support")
            return True
        if not (rows := [row for row in endings.rows_for(fixture.sdk, supports) if named in row["name"]]):
            raise Failure(f"no row of endings.json for this driver has {named!r} in its name")
        wrong = await endings.check_rows(fixture, rows)
        for name, detail in wrong.items():
            report("failed", f"{name}: {fixture.name}", detail)
        summary = f"{len(rows) - len(wrong)} of {len(rows)} endings are as the table says: {fixture.name}"
        report("failed" if wrong else "passed", summary)
        return not wrong

    async def run_deploys(self) -> bool:
        name = self._fixture.name
        if "added" not in self._fixture.process.supports:
            report("skipped", f"deploys with `added`: {name}", "its driver does not declare support")
            return True
        wrong, count, held = await deploys.check(self._fixture, self._seed)
        command = f"python3 conformance/clients/run_handlers.py {name} --deploys --seed {self._seed}"
        for deploy, detail in wrong.items():
            report("failed", f"{deploy}: {name}", f"{detail}\nRepeat it: {command}")
        summary = f"{count - len(wrong)} of {count} deploys with `added` are right: {name}"
        report("failed" if wrong else "passed", summary, f"{held} held by a rollback")
        return not wrong

    async def run_cases(self, cases: list[Case | Mailing], reduces: bool) -> bool:
        failed = 0
        for some in _batches(cases):
            mailings = [one for one in some if isinstance(one, Mailing)]
            worlds, mailers = await self._failures([one for one in some if isinstance(one, Case)], mailings)
            failed += len(worlds) + len(mailers)
            for mailer, finding in mailers:
                self._report(mailer.mailing, mailer.trace, finding)
            for world, finding in worlds:
                self._show(*(await self._reduce(world, finding) if reduces else (world, finding)))
        self._counts["lost answers"] = self._fixture.relay.lost
        counts = ", ".join(f"{count} {what}" for what, count in self._counts.items())
        summary = f"{len(cases) - failed} of {len(cases)} generated requests are right: {self._fixture.name}"
        report("failed" if failed else "passed", summary, counts)
        return not failed

    async def _failures(
        self, cases: list[Case], mailings: Sequence[Mailing] = ()
    ) -> tuple[list[tuple[World, Finding]], list[tuple[Mailer, Finding]]]:
        if self._needs_restart:
            await self._fixture.restart()
        results = await (batch := Batch(self._fixture, cases, self._wait_s, mailings)).run()
        self._needs_restart = batch.needs_restart
        for history in (world.history for world, _ in results):
            self._counts["attempts"] += len(history.attempts)
            self._counts["effects"] += sum(act.is_effect for act in history.acts)
            is_diverged = history.held == "diverged" or history.reason.startswith("diverged")
            self._counts["diverged"] += history.continued_at is not None or is_diverged
            self._counts["held after a refusal"] += bool(history.held_steps)
            self._counts["held for their types"] += history.is_rolled_back
            self._counts["waits"] += len(history.waited)
            is_abandoned = not history.case.caller_retries and history.answers[0].result in ("pending", "lost")
            self._counts["finished without a caller"] += is_abandoned and history.state == "completed"
        self._counts["kills"] += batch.kills
        for mailer, _ in batch.mailed:
            self._counts["tries of items"] += len(mailer.sending.tries)
            self._counts["items left open by kills"] += sum(len(ids) for _, ids in mailer.sending.kills)
            self._counts["verdicts on items"] += mailer.verdicts
        worlds = [(world, finding) for world, finding in results if finding]
        return worlds, [(mailer, finding) for mailer, finding in batch.mailed if finding]

    async def _reduce(self, world: World, finding: Finding) -> tuple[World, Finding]:
        while True:
            failures, _ = await self._failures(list(dict.fromkeys(smaller(world.history.case))))
            if not (alike := [one for one in failures if one[1].rule == finding.rule]):
                return world, finding
            world, finding = min(alike, key=lambda one: len(repr(one[0].history.case)))

    def _show(self, world: World, finding: Finding) -> None:
        self._report(world.history.case, world.trace, finding)

    def _report(self, case: Case | Mailing, trace: list[str], finding: Finding) -> None:
        if len(trace) > TRACE_LINES_SHOWN:
            trace = [*trace[: TRACE_LINES_SHOWN - 5], "…", *trace[-5:]]
        driver, form = self._fixture.name, case.form
        command = f"python3 conformance/clients/run_handlers.py {driver} --case {case.seed} --form {form}"
        lines = [f"{finding.rule}: {finding.text}", str(case), *trace, f"Repeat it: {command}"]
        report("failed", f"seed {case.seed}, {form}: {driver}", "\n".join(lines))
