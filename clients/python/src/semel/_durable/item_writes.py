"""Claims the items of `steps.each`, renews their leases, and reports how they have ended."""

from __future__ import annotations

import asyncio
import contextlib
import logging
import threading
import time
from collections.abc import Callable
from math import inf
from typing import Any

from .._attempt.batches import send_batch
from .._attempt.driver import Clock
from .._attempt.protocol import Lease
from .._attempt.reports import Report, is_final, log_fields, name_of
from .._attempt.withdrawal import Withdrawal
from .._transport.bridge import run_blocking
from .._transport.telemetry import continuing
from ..errors import SemelError, refused
from ..records import Answer, Commands
from .host import Host

log = logging.getLogger("semel")

#: How long a report waits for a claim to travel with.
CARRY_S = 0.02


class Bell:
    """Wakes a pass from any thread or task."""

    def __init__(self, host: Host) -> None:
        self._loop, self._thread = asyncio.get_running_loop() if host.runner else None, threading.get_ident()
        self._event: asyncio.Event | threading.Event = asyncio.Event() if self._loop else threading.Event()

    def ring(self) -> None:
        if self._loop and threading.get_ident() != self._thread:
            with contextlib.suppress(RuntimeError):  # The loop is closed.
                self._loop.call_soon_threadsafe(self._event.set)
        else:
            self._event.set()

    async def until(self, condition: Callable[[], object]) -> None:
        while not condition():
            if isinstance(self._event, asyncio.Event):
                await self._event.wait()
            else:
                self._event.wait()
            self._event.clear()


class Owned(Lease):
    """A granted item."""

    def __init__(self, record: Answer, grant: Answer, sent_at: float) -> None:
        self.record, self.fence, self.downstream_key = record, grant["fence"], grant["downstream_key"]
        self.extend(sent_at, grant["lease_ms"])


class ItemWrites:
    """No claim overtakes a report, so the store never has more items open than run side by side."""

    #: Why a report has not been recorded. It is then in the background queue, and the pass must end.
    error: SemelError | None = None
    _timer, _timer_at = 0, inf
    _is_sending = _is_closed = False

    def __init__(self, host: Host, bell: Bell) -> None:
        self._host, self._client, self._bell = host, host.blocking, bell
        self._lock, self._clock, self._trace = threading.Lock(), Clock(), host.blocking._telemetry.trace()
        self.owned: set[Owned] = set()
        self._reports: list[Report] = []
        self._client._reports.running[self] = threading.get_ident()

    async def claim(self, claims: list[Answer]) -> list[Owned | Answer]:
        """Sends the waiting reports and these claims. Returns each grant, or else the answer."""
        for claim in claims:
            await self._client._reports.before_claim(claim["record"], self._host.records.call, self._host.sleep)
        await self._bell.until(self._take_turn)
        if self.error and claims:  # A report that went alone has failed meanwhile, so its item is still open.
            self._is_sending = False
            raise self.error
        sent_at, answers = self._now(), list[Answer]()
        try:
            answers = await self._send([{"claim": claim} for claim in claims], self._host.records, self._host.sleep)
        finally:
            for claim, answer in zip(claims, answers or [{}] * len(claims), strict=True):
                if not answer or answer.get("refused", {}).get("effect") == "unknown":
                    self._client._reports.add(Withdrawal(name_of(claim["record"]), "release", claim, self._trace))
        found = [
            Owned(claim["record"], answer["claim"], sent_at)
            if answer.get("claim", {}).get("answer") == "new"
            else answer
            for claim, answer in zip(claims, answers, strict=True)
        ]
        with self._lock:
            self._now(*(granted := [one for one in found if isinstance(one, Owned)]))
            self.owned.update(granted)
            self._wake_by(min((one.renew_at for one in granted), default=inf))
        return found

    def is_live(self, item: Owned) -> bool:
        """Whether enough of its lease is left to start its effect."""
        with self._lock:
            return self._now() < item.last_start_at

    def report(self, item: Owned, verb: str, fields: Answer) -> None:
        report = Report(name_of(item.record), verb, {"record": item.record, "fence": item.fence, **fields}, self._trace)
        with self._lock:
            self.owned.discard(item)
            if not (is_closed := self._is_closed):
                self._reports.append(report)
                self._wake_by((report.queued_at + CARRY_S) * 1000)
        if is_closed:
            self._client._reports.add(report)

    def close(self) -> None:
        """Leaves to the background queue what an interrupted pass has not reported."""
        with self._lock:
            reports, self._reports, self._is_closed = self._reports, [], True
            self._client.renewals.cancel(self._timer)
        for report in reports:
            self._client._reports.add(report)
        self._client._reports.running.pop(self, None)

    def _take_turn(self) -> bool:
        with self._lock:
            was_sending, self._is_sending = self._is_sending, True
            return not was_sending

    async def _send(self, claims: list[Answer], records: Commands[Any], sleep: Callable[[float], Any]) -> list[Answer]:
        """Needs the turn, and gives it back."""
        with self._lock:
            reports, self._reports = self._reports, []
        commands, unsent = [*({one.verb: one.body} for one in reports), *claims], reports
        try:
            answers = await send_batch(records, commands, self._client.deadline_s, sleep) if commands else []
            unsent = []
            for report, answer in zip(reports, answers, strict=False):
                # After a refused release or suspend, the lease ends instead.
                if "refused" in answer and (report.verb == "complete" or not is_final(refused(answer["refused"]))):
                    self.error = self.error or refused(answer["refused"])
                    unsent.append(report)
            return answers[len(reports) :]
        except SemelError as error:
            self.error = self.error or error
            raise
        finally:
            for report in unsent:
                self._client._reports.add(report)
            self._is_sending = False
            self._bell.ring()

    def _now(self, *further: Owned) -> float:
        """The time in milliseconds. A sleep of the machine shortens every lease."""
        now, slept_ms = self._clock.read()
        for item in (*self.owned, *further) if slept_ms else ():
            item.shorten(now, slept_ms)
        return now

    def _wake_by(self, at_ms: float) -> None:
        """Needs the lock."""
        if at_ms < self._timer_at and not self._is_closed:
            self._client.renewals.cancel(self._timer)
            self._timer, self._timer_at = self._client.renewals.at(at_ms / 1000, self._tick), at_ms

    def _tick(self) -> None:
        """Runs in a timer thread, because the pass may be blocked in the application's code."""
        with self._lock:
            now, self._timer_at = self._now(), inf
            is_report_due = bool(self._reports) and now >= (self._reports[0].queued_at + CARRY_S) * 1000
            # Leases that are nearly due share the request.
            due = [one for one in self.owned if now >= one.renew_at - one.lease_ms / 6]
            for item in due:
                item.renew_at = now + item.lease_ms / 3
            next_report_at = now + CARRY_S * 1000 if self._reports else inf
            self._wake_by(min(next_report_at, *(one.renew_at for one in self.owned), inf))
        with continuing(self._trace):
            try:
                if is_report_due and self._take_turn():
                    run_blocking(self._send([], self._client.records, time.sleep))
                if due:
                    self._renew(due, now)
            except SemelError as error:
                log.debug("could not renew or report the items of a step: %s", error)

    def _renew(self, items: list[Owned], sent_at: float) -> None:
        commands = [{"renew": {"record": one.record, "fence": one.fence}} for one in items]
        answers = run_blocking(send_batch(self._client.records, commands, items[0].lease_ms / 3000))
        with self._lock:
            for item, answer in zip(items, answers, strict=True):
                if "renew" in answer:
                    item.extend(sent_at, answer["renew"]["lease_ms"])

    def _log_fields(self) -> list[str]:
        return [log_fields(one.record, one.fence, "running") for one in self.owned.copy()]
