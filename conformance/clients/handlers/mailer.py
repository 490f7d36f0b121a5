"""Plays the code, the provider, the caller and the operator of one mailing."""

from __future__ import annotations

import asyncio
import time
from collections import Counter
from contextlib import suppress
from dataclasses import dataclass, field
from datetime import datetime
from random import Random

from runner.cluster import Json

from .fixture import PRINCIPAL, Fixture
from .judge import Finding
from .later import ARRIVALS_S, LONG_WAIT_MS
from .mailings import Mailing, Sending, Try, judge_mailing
from .process import Exited, Lane
from .world import Host

STEP = "letter"
#: The provider takes one of these times, so that items overlap and overtake each other.
DELAYS_S = (0.0, 0.005, 0.03, 0.08)
RETRY_AFTER_MS = 200
#: The longest that a try waits for the verdict on another item.
VERDICT_WAIT_S = 3.0
#: The reason of a record whose owner has reported nothing.
LAPSED = "lease_lapsed"
POLL_S = 0.4
ATTEMPTS_MAX = 40
#: The faults of a batch don't wait for a mailing's later attempts.
FAULTY_ATTEMPTS = 3


async def open_records(fixture: Fixture, state: str) -> list[Json]:
    """The steps and items of all mailings."""
    return list((await fixture.api("list", state=state, operation=STEP, page_size=1000))["records"])


@dataclass
class _Attempt:
    number: int
    limit: int
    running: int = 0
    has_tried: bool = False
    has_ended: bool = False
    #: The items that it has left to the operator, and whose verdicts its further tries wait for.
    awaited: set[str] = field(default_factory=set)


class Mailer:
    def __init__(self, fixture: Fixture, mailing: Mailing, host: Host) -> None:
        self._fixture, self._host, self.mailing = fixture, host, mailing
        self.key, self.sending, self.trace = fixture.new_key(), Sending(mailing), list[str]()
        self.attempts, self.verdicts = list[_Attempt](), 0
        self._faults, self._running = list(mailing.faults), Counter[str]()
        self._random = Random(f"{mailing.seed} provider")
        self._pause_at, self._has_webhook, self._is_over = mailing.pause_at, False, False

    @property
    def awaits_a_kill(self) -> bool:
        is_early = len(self.attempts) <= FAULTY_ATTEMPTS and not self._is_over
        return is_early and any("kill" in fault for _, fault in self._faults)

    async def follow(self, wait_s: float) -> Finding | None:
        """No caller makes a second attempt, because that would make up for a lost wake."""
        self._host.serve(self.key, self._attempt)
        try:
            await self._call()
            return await self._await_end(wait_s)
        finally:
            self._is_over = True

    async def _call(self) -> None:
        command = "start" if self.mailing.is_started else "durable"
        while True:
            with suppress(Exited):
                done = await self._fixture.call(self.key, command)
                self.trace.append(f"the caller gets: {done['result']} {done.get('value')}")
                if done["result"] == "ok" and command == "durable":
                    self.sending.results.append(done["value"])
                if done["result"] == "ok" or done.get("accepted"):
                    return
            command = await asyncio.sleep(POLL_S, "start")

    async def _await_end(self, wait_s: float) -> Finding | None:
        progress, since = None, time.monotonic()
        while (record := await self._fixture.poll(self.key))["state"] != "completed":
            if progress != (latest := (len(self.sending.tries), self.verdicts)):
                progress, since = latest, time.monotonic()
            finding = judge_mailing(self.sending)
            is_stuck = time.monotonic() > since + wait_s or len(self.attempts) > ATTEMPTS_MAX
            if is_stuck or (finding and finding.rule != "ends"):
                facts = {name: record.get(name) for name in ("state", "held", "reason", "waiting")}
                self.trace.append(f"the record: {facts}")
                return finding
            if self.mailing.has_conflict and record.get("held") == "step":
                self.sending.is_continued = True
                answer = await self._fixture.api("continue", record=record["record"], reason="they are one item")
                self.trace.append(f"the operator continues it: {answer.get('detail', 'accepted')}")
            await asyncio.sleep(2 * POLL_S)
        self.sending.is_completed = True
        for state in ("in_progress", "indeterminate"):
            self.sending.left_open += self._items(await open_records(self._fixture, state))
        while (done := await self._host.insist("result", key=self.key, principal=PRINCIPAL))["result"] != "ok":
            if time.monotonic() > since + wait_s:
                return Finding("counts", f"the result of the completed call is {done}")
            await asyncio.sleep(POLL_S)
        self.sending.results.append(done["value"])
        return judge_mailing(self.sending)

    async def _attempt(self, lane: Lane) -> None:
        version = self.mailing.version(len(self.attempts))
        self.attempts.append(attempt := _Attempt(len(self.attempts), version.limit))
        events, pause_at = asyncio.Queue[Json](), self._pause_at
        items, pause_ms = version.items[:pause_at], 0 if pause_at is None else LONG_WAIT_MS
        self.trace.append(f"attempt {attempt.number}: {items}{'|' * bool(pause_ms)} with the limit {version.limit}")
        lane.process.listeners[lane.id] = events.put_nowait
        is_resent = self.mailing.is_resent
        lane.end("each", name=STEP, items=list(items), limit=version.limit, resend=is_resent, pause_ms=pause_ms)
        if lane.process.exited.is_set():
            events.put_nowait({"event": "exit"})
        elif pause_ms and not self._has_webhook:
            self._has_webhook = True
            self._host.spawn(self._end_pause())
        while (event := await events.get())["event"] == "act":
            self._act(attempt, Lane(lane.process, event["id"], event))
        attempt.has_ended = True
        self.trace.append(f"attempt {attempt.number} ends: {event.get('result', 'killed')} {event.get('value', '')}")
        if event.get("result") == "ok":
            self.sending.results.append(event["value"])
            lane.end("return", event["value"])
        else:
            lane.end("rethrow")
        # An item that outlives its step must be judged too.
        lane.process.listeners[lane.id] = lambda late: self._act_late(attempt, lane, late)

    def _act_late(self, attempt: _Attempt, lane: Lane, event: Json) -> None:
        if event["event"] == "act":
            self._act(attempt, Lane(lane.process, event["id"], event))

    def _act(self, attempt: _Attempt, lane: Lane) -> None:
        id = lane.entry["item"].lower()
        fault = next((fault for its, fault in self._faults if its == id), "")
        if fault:
            self._faults.remove((id, fault))
        outcome: str | None = None
        if fault not in ("kill_before", "throw_before", "no_effect", "retry_after"):
            outcome = self.sending.outcome(id) or ("declined" if "decline" in fault else "done")
        elif self.sending.outcome(id) and fault in ("no_effect", "retry_after"):
            fault = "throw_before"  # An earlier try has had the effect.
        attempt.running, attempt.has_tried = attempt.running + 1, True
        self._running[id] += 1
        self.sending.tries.append(Try(id, lane.entry["key"], outcome, attempt.limit, attempt.running))
        self.trace.append(f"attempt {attempt.number} tries {lane.entry['item']}: {fault or outcome}")
        self._host.spawn(self._answer(attempt, lane, id, fault, outcome))

    async def _answer(self, attempt: _Attempt, lane: Lane, id: str, fault: str, outcome: str | None) -> None:
        with suppress(Exited):
            await (self._host.await_kill(lane) if "kill" in fault else asyncio.sleep(self._random.choice(DELAYS_S)))
            if "kill" in fault:
                self.trace.append(f"no kill is left, so {id} fails instead")
        until = time.monotonic() + VERDICT_WAIT_S
        while attempt.awaited and not attempt.has_ended and time.monotonic() < until:
            await asyncio.sleep(DELAYS_S[-1])
        attempt.awaited.clear()
        attempt.running -= 1
        self._running[id] -= 1
        if "kill" in fault or "throw" in fault:
            lane.end("throw", "the provider has failed")
            if self.mailing.is_settled_early and not self.mailing.is_resent:
                attempt.awaited.add(id)
        elif outcome:
            lane.end("return" if outcome == "done" else "decline", id)
        elif fault == "retry_after":
            lane.end("no_effect", "the provider is busy", ms=RETRY_AFTER_MS)
        else:
            lane.end("no_effect", "the provider is down")

    async def _end_pause(self) -> None:
        await asyncio.sleep(self._random.choice(ARRIVALS_S))
        self._pause_at = None
        while (done := await self._host.insist("wake", key=self.key, principal=PRINCIPAL))["result"] != "ok":
            await asyncio.sleep(POLL_S)
        self.trace.append(f"a webhook ends the pause, and wakes {done['value']}")

    def _own(self, records: list[Json]) -> list[Json]:
        return [one for one in records if one["step_of"]["key"] == self.key]

    def _items(self, records: list[Json]) -> dict[str, Json]:
        return {one["labels"]["id"]: one for one in self._own(records) if "id" in one["labels"]}

    async def settle(self, records: list[Json]) -> None:
        """Gives each held item among these records the verdict that the provider's log has."""
        for id, record in self._items(records).items():
            outcome = self.sending.outcome(id)
            # An attempt may be about to start an item whose lease has lapsed.
            may_start = record["reason"] == LAPSED and not outcome and not all(one.has_ended for one in self.attempts)
            if record.get("next") != "resolve" or self._running[id] or may_start:
                continue
            verdict: Json = {"verdict": "no_effect"}
            if outcome:
                stored: Json = {"status": 200, "content_type": "application/json", "body_text": "null"}
                if outcome == "declined":
                    stored |= {"status": 422, "headers": {"semel-declined": "true"}}
                verdict = {"verdict": "completed", "outcome": stored}
            name = {"record": record["record"], "version": record["version"]}
            answer = await self._fixture.api("resolve", **name, evidence="log", **verdict)
            if "code" not in answer:
                self.verdicts += 1
                self.attempts[-1].awaited.discard(id)
            self.trace.append(f"the operator settles {id} as {outcome}: {answer.get('detail', 'accepted')}")

    def note_kill(self, records: list[Json], killed_at: datetime) -> None:
        """Notes the items of the step's last attempt that were running by the store's account."""
        step = next((one for one in self._own(records) if "id" not in one["labels"]), None)
        ids = [
            id
            for id, one in self._items(records).items()
            if step and int(one["fence"]) > int(step["fence"])
            if one["state"] == "in_progress" or one["reason"] == LAPSED
            if datetime.fromisoformat(one["lease_deadline"]) > killed_at
        ]
        if ids:
            # A later attempt than the last that tried an item may have claimed some.
            first = max((one.number for one in self.attempts if one.has_tried), default=0)
            self.sending.kills.append((max(one.limit for one in self.attempts[first:]), sorted(ids)))
            self.trace.append(f"a kill leaves {sorted(ids)} open")
