"""One attempt's way through the items of `steps.each`. The rules are in conformance/durable.md."""

from __future__ import annotations

import logging
import time
import uuid
from collections import deque
from collections.abc import Awaitable, Callable
from typing import Any

from .._attempt.answers import describe, outcome_of_refusal, proves_no_effect
from .._attempt.batches import send_batch
from .._attempt.protocol import Ending
from .._stored.results import result_of
from .._values.item_values import is_lazy
from .._values.labels import VALUE_BYTES_MAX, label_text
from ..errors import (
    WAIT_S_MAX,
    ConfigurationError,
    Declined,
    Later,
    LeaseSpent,
    NeedsPerson,
    NoEffect,
    Pending,
    refused,
)
from ..outcome import Outcome
from ..records import Answer, given, statement
from .attempt import Attempt
from .item_source import Row, Source
from .item_writes import CARRY_S, Bell, ItemWrites, Owned
from .kinds import INNER_WAIT_S
from .lane import Lane
from .side_by_side import Pool

log = logging.getLogger("semel")

#: The longest `Retry-After` that is waited out, by a worker and by a caller. A longer one ends the attempt.
WORKER_PAUSE_S_MAX, CALLER_PAUSE_S_MAX = 300, 5
#: How often a pause looks whether the attempt goes on.
POLL_S = 0.1
#: The shortest wait of the step.
WAIT_S_MIN = 1
#: The lease of an item that is held after a failure. The store chooses that of one which is sent again.
LEASE_MS = 10_000

_UNSTARTED = {"evidence": "the item was never started"}
_DONE = {"outcome": given(**result_of(None).outcome.to_wire())}


class Pass:
    """The function's own thread or task reads and claims the items. With a limit of 1, it runs them too."""

    #: Whether no further item starts. That is final, because the items that were read by then are dropped.
    _has_stopped = False
    #: Whether it has met or left a held item. A verdict may free that before the pass ends, so the counts don't tell.
    _is_held = False
    #: The first error of an item that the next attempt runs again.
    _error: Exception | None = None
    #: What has interrupted an item, such as a cancellation.
    _interrupt: BaseException | None = None
    #: The provider's request for a pause that ends last, and its end.
    _pause: tuple[NoEffect, float] | None = None
    #: The first time at which an item that is neither finished nor held can go on.
    _look_at: float | None = None
    #: How many items have ended.
    _ended = 0

    def __init__(
        self,
        attempt: Attempt,
        lane: Lane,
        source: Source,
        call: Callable[[Any, str], Awaitable[object]],
        limit: int,
        resend_for_s: int | None,
    ) -> None:
        self._attempt, self._lane, self._source, self._call = attempt, lane, source, call
        self._pool, self._limit, self._resend_for_s = Pool(bool(attempt.host.runner), limit), limit, resend_for_s
        self._host, self._step, self._bell = attempt.host, lane.record["operation"], Bell(attempt.host)
        self._pause_s_max = WORKER_PAUSE_S_MAX if attempt.is_worker else CALLER_PAUSE_S_MAX
        self._running: set[Owned] = set()
        #: The items to claim before any further one.
        self._again: deque[Row] = deque()

    async def run(self) -> Ending:
        self._source.open(self._lane.grant["downstream_key"], self._yield)
        await self._skip_finished()
        self._writes = ItemWrites(self._host, self._bell)
        try:
            try:
                await self._start_items()
            except Exception as error:
                self._source.error = error
            await self._bell.until(lambda: not self._running)
            if self._interrupt:
                raise self._interrupt
            await self._writes.claim([])
        finally:
            self._pool.close()
            self._writes.close()
        return await self._ending()

    async def _skip_finished(self) -> None:
        counts = self._lane.grant["items"]
        cursor = "" if counts.get("done") or counts.get("declined") else None
        while cursor is not None:
            page = await self._counts(finished_after=cursor)
            self._source.skip(page.get("finished", ()))
            cursor = page.get("cursor")

    async def _start_items(self) -> None:
        while True:
            await self._bell.until(lambda: len(self._running) < self._limit)
            if not self._goes_on():
                return
            if rows := await self._next_rows():
                while self._pause_left_s() and self._goes_on():
                    await self._host.sleep(min(self._pause_left_s(), POLL_S))
                if self._goes_on():
                    await self._claim(rows)
            else:
                await self._bell.until(lambda: self._again or not self._running)
                if not self._again:
                    return

    async def _next_rows(self) -> list[Row]:
        """One for each free lane, unless the source is slow."""
        room, until = self._limit - len(self._running), time.monotonic() + CARRY_S
        rows = [self._again.popleft() for _ in range(min(room, len(self._again)))]
        read, known = self._source.read if self._limit == 1 else self._source.read_behind, len(rows)
        while len(rows) < room and (not rows or time.monotonic() < until) and (row := await read()):
            rows.append(row)
        if self._limit > 1:
            self._source.check(rows[known:])
        return rows

    async def _claim(self, rows: list[Row]) -> None:
        ended, paused = self._ended, list[tuple[Row, int]]()
        for row, found in zip(rows, await self._writes.claim([*map(self._claim_of, rows)]), strict=True):
            if isinstance(found, Owned):
                await self._start(row, found)
            elif "claim" in found:
                if found["claim"]["answer"] == "indeterminate":
                    self._is_held = True
                elif found["claim"]["answer"] == "in_progress":
                    self._look_again(found["claim"].get("retry_after_ms"))
            elif (error := refused(found["refused"])).code == "invalid_argument":
                self._source.error = ConfigurationError(f"an item of the step {self._step!r} was refused: {error}")
                self._has_stopped = True
            elif error.code != "wrong_state":
                self._writes.error = self._writes.error or error
            elif error.retry_after_ms:
                paused.append((row, error.retry_after_ms))
            else:
                self._has_stopped = True
        if paused:
            # The outcome of a running item ends the store's pause.
            await self._bell.until(lambda: self._ended != ended or not self._running)
            self._again.extend(row for row, _ in paused)
            if self._ended == ended:
                self._has_stopped, self._look_at = True, time.monotonic() + paused[0][1] / 1000

    def _claim_of(self, row: Row) -> Answer:
        lane, client, label = self._lane, self._host.blocking, label_text(row.name, VALUE_BYTES_MAX)
        return given(
            record={**lane.record, "key": row.key},
            item_of={"record": lane.record, "fence": lane.grant["fence"], "limit": self._limit},
            attempt_id=str(uuid.uuid4()),
            on_failure="resend" if self._resend_for_s else "hold",
            resend_for_s=self._resend_for_s,
            lease_ms=None if self._resend_for_s else LEASE_MS,
            labels={"id": label} if label else None,
            service=client.service,
            ttl_ms=int(client.attempt_s * 1000),
        )

    async def _start(self, row: Row, item: Owned) -> None:
        self._running.add(item)
        if self._limit == 1:
            return await self._run_item(row, item)
        try:
            self._pool.start(lambda: self._run_item(row, item))
        except RuntimeError as error:  # The process can start no further thread.
            self._writes.report(item, "release", _UNSTARTED)
            self._running.discard(item)
            self._source.error, self._has_stopped = error, True

    async def _run_item(self, row: Row, item: Owned) -> None:
        started_at, was_retried, is_unstarted = time.monotonic(), row.is_retried, False
        try:
            if self._goes_on() and not self._pause_left_s() and self._writes.is_live(item):
                await self._call(row.value, item.downstream_key)
                self._writes.report(item, "complete", _DONE)
            else:
                self._writes.report(item, "release", _UNSTARTED)
                is_unstarted = True
        except Declined as refusal:
            self._writes.report(item, "complete", {"outcome": outcome_of_refusal(refusal).to_wire()})
        except Exception as error:
            self._writes.report(item, *self._failed(row, error, started_at))
        except BaseException as error:
            reason = "the step was interrupted during this item"
            self._writes.report(item, "suspend", {"reason": reason, "in_flight": True})
            self._interrupt = self._interrupt or error
            if self._limit == 1:
                raise
        finally:
            # Its next claim must follow its report, and the pass must not see it gone before it is back.
            if is_unstarted or row.is_retried != was_retried:
                self._again.append(row)
            self._ended += 1
            self._running.discard(item)
            self._bell.ring()

    def _failed(self, row: Row, error: Exception, started_at: float) -> tuple[str, Answer]:
        """Takes note of an item's error, and returns its report."""
        why = statement(describe(error, self._host.blocking))
        if isinstance(error, NoEffect) and proves_no_effect(error, started_at):
            self._note_no_effect(row, error)
            return "release", {"evidence": why}
        report: Answer = {"reason": why, "in_flight": True, "ended": True}
        waits_for_call = isinstance(error, Pending) and error.waits_until
        later_ms = error.retry_after_ms if isinstance(error, Later) else INNER_WAIT_S * 1000 if waits_for_call else None
        if isinstance(error, NeedsPerson):
            report = {"reason": statement(error.reason), "in_flight": True, "needs_person": True}
        elif later_ms is not None and later_ms < (self._resend_for_s or 0) * 1000:
            self._look_again(later_ms)
            return "suspend", {**report, "later_ms": later_ms}
        elif later_ms is not None:
            reason = "the item waits, but can't be sent again by then; give the step a longer within=, or use steps.map"
            report = {"reason": reason, "in_flight": True, "needs_person": True}
        elif self._resend_for_s:
            self._error = self._error or error
        if is_held := not self._resend_for_s or "needs_person" in report:
            self._is_held = True
        fate = "is held" if is_held else "is sent again"
        log.warning("the item %r of the step %r %s: %s", row.name, self._step, fate, report["reason"], exc_info=error)
        return "suspend", report

    def _note_no_effect(self, row: Row, error: NoEffect) -> None:
        if error.retry_after_ms is not None:
            until = time.monotonic() + error.retry_after_ms / 1000
            self._pause = max((error, until), self._pause or (error, until), key=lambda pause: pause[1])
            if not row.is_retried and not is_lazy(row.value):
                row.is_retried = True
                return
        log.warning("the item %r of the step %r had no effect: %s", row.name, self._step, error)
        self._error = self._error or NoEffect(f"the item {row.name!r}: {error.evidence}")

    def _look_again(self, ms: int | None) -> None:
        at = time.monotonic() + (ms or 0) / 1000
        self._look_at = min(at, self._look_at or at)

    def _pause_left_s(self) -> float:
        return max(self._pause[1] - time.monotonic(), 0) if self._pause else 0

    def _goes_on(self) -> bool:
        has_failed = self._interrupt or self._writes.error or self._pause_left_s() > self._pause_s_max
        if has_failed or not self._attempt.may_go_on(self._lane):
            self._has_stopped = True
        return not self._has_stopped

    async def _yield(self) -> bool:
        await self._host.sleep(0)
        return self._goes_on()

    async def _ending(self) -> Ending:
        lane, source = self._lane, self._source
        if self._pause and (left_s := self._pause_left_s()) and (self._error or self._has_stopped):
            raise NoEffect(str(self._pause[0].evidence), retry_after=left_s)
        if not self._attempt.may_go_on(lane):
            return "paused"
        if self._writes.error:
            raise self._writes.error
        if isinstance(source.error, NeedsPerson):
            raise ConfigurationError(f"the items of the step {self._step!r} raised NeedsPerson: {source.error}")
        if isinstance(source.error, Later):
            lane.error = lane.later = source.error
            return "later"
        if source.error:
            raise source.error
        counts = await self._counts()
        if source.conflict is not None and not (self._has_stopped or counts.get("accepted")):
            raise NeedsPerson(
                f"different items have the id {source.conflict!r}, and only the first has run; give the others ids "
                "of their own, or leave them out, and then continue the call"
            )
        if isinstance(self._error, NoEffect) and self._has_stopped and self._look_at:
            # An earlier attempt would only be refused, and its wait would hide this failure.
            raise NoEffect(str(self._error.evidence), retry_after=max(self._look_at - time.monotonic(), 0))
        if self._error:
            raise self._error
        if self._look_at is not None or self._has_stopped:
            lane.later = Later(max((self._look_at or 0) - time.monotonic(), WAIT_S_MIN))
        elif self._is_held or counts.get("open"):
            lane.later = Later(WAIT_S_MAX)  # A verdict wakes it.
        else:
            lane.outcome = Outcome.json(200, {name: counts.get(name, 0) for name in ("done", "declined")})
        lane.error = lane.later
        return "later" if lane.later else "result"

    async def _counts(self, **more: str) -> Answer:
        """Repeats the step's claim, which writes nothing."""
        claim, host = {**self._lane.claim, "step_of": {**self._lane.claim["step_of"], **more}}, self._host
        [answer] = await send_batch(host.records, [{"claim": claim}], host.blocking.deadline_s, host.sleep)
        if "refused" in answer:
            raise refused(answer["refused"])
        if answer["claim"].get("fence") != self._lane.grant["fence"]:
            raise LeaseSpent()
        counts: Answer = answer["claim"]["items"]
        return counts
