"""Runs many cases at once through one driver: their callers, the kills, and the wait for each request's end."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from contextlib import suppress
from datetime import UTC, datetime
from typing import Any

from runner.cluster import Json
from runner.steps import expect
from runner.waiting import Failure

from .fixture import Fixture
from .history import Answer, Typed
from .interpreter import serve
from .judge import Finding, judge, must_roll_back
from .mailer import Mailer, open_records
from .mailings import Mailing, judge_mailing
from .model import END, Case
from .process import Exited, Lane
from .resolver import settle_held_steps, step_name
from .world import Work, World

#: More would overload a debug build on a busy machine, until every lease lapses.
CALLS_MAX = 8
#: Restarts are expensive, so a kill waits for more attempts to reach theirs. After the last, they throw instead.
CASES_PER_KILL, MAILINGS_PER_KILL = 20, 4
KILL_DELAY_S = 0.6
#: Kills, lost answers and short leases end this long after every request has had its first call, and every mailing
#: has reached its kills.
FAULTS_LINGER_S = 2.5
LOST_SHARE = 0.03
SHORT_LEASE_MS, LEASE_MS = 1500, 5000
ATTEMPTS_MAX = 40
POLL_S, POLL_S_MAX = 0.4, 3.0
PASS_PAUSE_S = 1.5


class Batch:
    def __init__(self, fixture: Fixture, cases: list[Case], wait_s: float, mailings: Sequence[Mailing] = ()) -> None:
        self._fixture, self._wait_s = fixture, wait_s
        self._worlds = {key: World(case, key, self) for case in cases for key in [fixture.new_key()]}
        self._mailers = [Mailer(fixture, mailing, self) for mailing in mailings]
        #: What has become of each mailing.
        self.mailed: list[tuple[Mailer, Finding | None]] = []
        self._tasks = asyncio.TaskGroup()
        self._attempts: list[asyncio.Task[None]] = []
        self._is_kill_wanted = self._is_over = False
        self._restarting = asyncio.Lock()
        self._calls = asyncio.Semaphore(CALLS_MAX)
        self._kills_max = max(2, len(cases) // CASES_PER_KILL, len(mailings) // MAILINGS_PER_KILL)
        self.kills = 0
        #: Attempts that are left without orders would keep the worker's slots.
        self.needs_restart = False

    async def run(self) -> list[tuple[World, Finding | None]]:
        fixture, worlds = self._fixture, list(self._worlds.values())
        await self._set_lease(SHORT_LEASE_MS)
        fixture.relay.loss = LOST_SHARE
        async with self._tasks:
            start = self._tasks.create_task
            background = [start(self._kill()), start(self._operate()), start(self._end_faults())]
            mailing = asyncio.gather(*(start(mailer.follow(self._wait_s)) for mailer in self._mailers))
            early = await asyncio.gather(*(start(self._follow(world)) for world in worlds))
            mailed = await mailing
            async with self._restarting:
                self._is_over = True
                fixture.functions.clear()
                self.needs_restart = any(not task.done() for task in self._attempts)
                for task in background + self._attempts:
                    task.cancel()
        # An effect may have come after its request had ended.
        for mailer, finding in zip(self._mailers, mailed, strict=True):
            self.mailed.append((mailer, finding or judge_mailing(mailer.sending)))
        late = [found if (found := self._judge(world)) and found.rule != "ends" else None for world in worlds]
        return [(world, second or first) for world, first, second in zip(worlds, early, late, strict=True)]

    async def insist(self, op: str, **members: Any) -> Json:
        while True:
            with suppress(Exited):
                return await self._fixture.process.command(op, **members)
            await asyncio.sleep(POLL_S)

    def spawn(self, work: Work) -> None:
        if self._is_over:
            work.close()
        else:
            self._attempts.append(self._tasks.create_task(work))

    def serve(self, argument: str, attempt: Callable[[Lane], Work]) -> None:
        self._fixture.functions[argument] = lambda lane: self.spawn(attempt(lane))

    async def await_kill(self, lane: Lane) -> None:
        if self.kills < self._kills_max:
            self._is_kill_wanted = True
            await lane.process.exited.wait()
            raise Exited

    async def _kill(self) -> None:
        while not self._fixture.process.exited.is_set():
            await asyncio.sleep(KILL_DELAY_S)
            if self._is_kill_wanted:
                async with self._restarting:
                    self.kills += 1
                    self._is_kill_wanted = False
                    await self._fixture.process.kill()
                    await self._note_open_items()
                    await self._fixture.restart()
        raise Failure("the driver has exited by itself")

    async def _note_open_items(self) -> None:
        killed_at = datetime.now(UTC)
        if self._mailers:
            records = await open_records(self._fixture, "in_progress")
            records += await open_records(self._fixture, "indeterminate")
            for mailer in self._mailers:
                mailer.note_kill(records, killed_at)

    async def _end_faults(self) -> None:
        while not all(world.history.answers for world in self._worlds.values()):
            await asyncio.sleep(POLL_S)
        while self.kills < self._kills_max and any(mailer.awaits_a_kill for mailer in self._mailers):
            await asyncio.sleep(POLL_S)
        await asyncio.sleep(FAULTS_LINGER_S)
        self._fixture.relay.loss = self._kills_max = 0
        await self._set_lease(LEASE_MS)

    async def _set_lease(self, lease_ms: int) -> None:
        # The operator knows whether a step is running, so a verdict need not wait.
        policy = {"lease_ms_default": lease_ms, "lease_ms_max": lease_ms, "effect_ms_max": 0}
        expect("the policy's error", (await self._fixture.api("policy/set", policy=policy)).get("detail"), None)

    async def _operate(self) -> None:
        while True:
            await asyncio.sleep(2 * POLL_S)
            await settle_held_steps(self._fixture, self._worlds)
            held = await open_records(self._fixture, "indeterminate") if self._mailers else []
            for mailer in self._mailers:
                await mailer.settle(held)

    def _judge(self, world: World) -> Finding | None:
        if unknown := [act for act in world.transactions if not act.is_effect]:
            committed = self._fixture.committed([act.value for act in unknown])
            for act in unknown:
                act.is_effect = act.value in committed
        return judge(world.history)

    async def _follow(self, world: World) -> Finding | None:
        serve(world)
        await self._call(world)
        worker = self._tasks.create_task(self._make_passes(world))
        try:
            return await self._await_end(world)
        finally:
            worker.cancel()

    async def _make_passes(self, world: World) -> None:
        """A typed function has no worker, so that the runner decides which version of it takes an attempt."""
        while world.history.case.declarations:
            await asyncio.sleep(PASS_PAUSE_S)
            with suppress(Exited):
                await self._fixture.process.command("pass", function=world.function(world.has_new_types))

    async def _await_end(self, world: World) -> Finding | None:
        history, case = world.history, world.history.case
        progress, waited_s = None, 0.0
        while True:
            record = await self._look(world)
            # Only pauses since the last sign of progress count, so that a slow machine is no failure.
            latest = len(history.acts), history.continued_at, history.state == "completed"
            if self._fixture.relay.loss or progress != latest:
                progress, waited_s = latest, 0.0
            finding = self._judge(world)
            if finding is None and history.state in ("completed", "absent"):
                return await self._check_replay(world) if history.state == "completed" else None
            is_stuck = waited_s > self._wait_s or len(history.attempts) > ATTEMPTS_MAX
            if is_stuck or (finding and finding.rule != "ends"):
                world.trace.append(
                    f"the record: { ({name: record.get(name) for name in ('state', 'held', 'reason')}) }"
                )
                return finding or Finding("ends", "it has diverged, and is not tried again or can't be continued")
            # First let a rollback finish it.
            if finding is None and len(history.attempts) >= len(case.settings):
                if case.changes_a_key:  # To continue it would repeat the inner call's effects.
                    await self._fixture.api("stop", record=record["record"], reason="its inner key changes")
                    return None
                await self._continue(world, record)
            if must_roll_back(history):
                history.is_rolled_back = True
                world.trace.append(f"the operator rolls the deploy back after {record.get('reason')!r}")
            is_answered = any(answer.result in ("ok", "declined") for answer in history.answers)
            # A caller that has left asks again only for the recorded result.
            if is_answered or not (case.caller_retries or history.state == "completed"):
                waited_s += await _await_activity(world)
            else:
                pause_s = POLL_S if history.state == "completed" else min(POLL_S + waited_s / 2, POLL_S_MAX)
                waited_s += await asyncio.sleep(pause_s, pause_s)
                await self._call(world)

    async def _call(self, world: World) -> None:
        async with self._calls:
            await self._call_now(world)

    async def _call_now(self, world: World) -> None:
        history, answer = world.history, Answer("lost", "")
        command = world.next_command()
        if history.answers:
            history.answers[-1].acts_before_next = len(history.acts)
        with suppress(Exited):
            async with self._restarting:
                members = world.typed_call() if history.case.declarations else {}
                call = self._fixture.call(world.key, command, **members)
            if not (await asyncio.wait([call], timeout=self._wait_s))[0]:
                raise Failure("\n".join([f"a call of seed {history.case.seed} does not return", *world.trace]))
            answer = Answer(call.result()["result"], call.result().get("value") or "")
            has_started = command == "start" and answer.result == "ok"
            answer = Answer("pending", "it has started") if has_started else answer
            history.is_accepted |= has_started or call.result().get("accepted", False)
            if members and answer.result == "ok":
                history.received.append(Typed(END, history.case.types(False)[END], call.result()["typed"]))
        history.answers.append(answer)
        world.trace.append(f"the caller gets: {answer.result} {answer.value}")

    async def _check_replay(self, world: World) -> Finding | None:
        await self._call(world)
        if (answer := world.history.answers[-1]).result in ("error", "pending"):
            return Finding("answer", f"a retry of the completed request got {answer.result}")
        if world.history.case.extension == "later":
            if (other := await self.insist("result", key=world.key, principal="bob"))["result"] != "error":
                return Finding("answer", f"another user who asks for the result gets {other}")
        return None

    async def _look(self, world: World) -> Json:
        history, record = world.history, await self._fixture.poll(world.key, world.operation)
        inner = {key: await self._fixture.poll(key) for key in list(world.inner_keys)}
        history.open_calls = {key for key, one in inner.items() if one["state"] not in ("completed", "absent")}
        history.state, history.held, history.reason = record["state"], record.get("held"), record.get("reason") or ""
        open_steps = (step["record"] for step in record.get("steps") or () if step["state"] == "indeterminate")
        history.open_steps = {step_name(world, name) for name in open_steps}
        calls = {world.key: record, **inner}
        history.held_calls = {
            key for key, one in calls.items() if one["state"] == "completed" and one.get("held") == "step"
        }
        for name in [step["record"] for key in history.held_calls for step in calls[key]["steps"]]:
            step = await self._fixture.api("get", record=name, with_outcome=True)
            if "semel-declined" in (step.get("outcome") or {}).get("headers", {}):
                history.stored_refusals.add(step_name(world, name))
        return record

    async def _continue(self, world: World, record: Json) -> None:
        world.faults.clear()
        if world.history.fixed_at is None:
            world.history.fixed_at = len(world.history.attempts) - 1
        world.history.continued_at = len(world.history.acts)
        answer = await self._fixture.api(
            "continue", record=record["record"], reason="the new code is right", skip_steps=True
        )
        world.trace.append(
            f"the operator continues it after {record.get('reason')!r}: {answer.get('detail', 'accepted')}"
        )


async def _await_activity(world: World) -> float:
    """Spares the store a poll while nothing happens. Returns how long it has paused."""
    seen, waited_s = len(world.trace), 0.0
    while len(world.trace) == seen and waited_s < POLL_S_MAX:
        waited_s += await asyncio.sleep(POLL_S, POLL_S)
    return waited_s + await asyncio.sleep(POLL_S, POLL_S)
