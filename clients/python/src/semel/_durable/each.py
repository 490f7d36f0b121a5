"""`steps.each`: one step that runs an import. The store counts its items. See conformance/durable.md."""

from __future__ import annotations

import asyncio
import concurrent.futures
import contextvars
import itertools
import logging
import threading
import time
import uuid
from collections.abc import AsyncGenerator, AsyncIterable, Callable, Coroutine, Iterable
from datetime import timedelta
from typing import Any, NamedTuple

from .._attempt.ambient import open_connections
from .._attempt.answers import describe, outcome_of_refusal, proves_no_effect
from .._attempt.importer import BATCH_ROWS_MAX, LEASE_S, Batch, Importer, Item, send_batch
from .._attempt.protocol import Ending
from .._stored.step_keys import StepId, step_key, texts_of
from .._transport.bridge import run_blocking
from .._values.labels import VALUE_BYTES_MAX, label_text
from .._values.recovery import resend_seconds
from .._values.signatures import takes
from .._values.unusable import Unusable
from ..errors import ConfigurationError, Declined, Later, LeaseSpent, NeedsPerson, NoEffect, refused
from ..outcome import Outcome
from ..records import Answer, given
from .attempt import Attempt
from .kinds import Kinds
from .lane import Lane

log = logging.getLogger("semel")

#: The longest `Retry-After` that is slept through, because a further attempt reads all items again.
SLEEP_MS_MAX = 5000
#: How long the step waits for items that another attempt still has, and for held ones. A verdict wakes it.
BUSY_WAIT_S, HELD_WAIT_S = 1, 3600
#: The feature level that has items.
LEVEL = 9

_InTask = Callable[[Coroutine[Any, Any, Any]], Any]


class Counts(NamedTuple):
    """The outcomes of the items of `Steps.each`, in all attempts together."""

    done: int
    declined: int


class _Item(Item):
    """The store checks each `begin` against `stop` and the last outcomes, so none is sent ahead."""

    may_begin_ahead = False


class _Pass(Importer):
    """One attempt's way through the items. It blocks, and runs the application's code through `in_task`."""

    def __init__(
        self,
        attempt: Attempt,
        lane: Lane,
        read: Callable[[], Coroutine[Any, Any, list[tuple[Any, StepId]]]],
        call: Callable[[Any, str], Coroutine[Any, Any, object]],
        resend_for_s: int | None,
    ) -> None:
        super().__init__(attempt.host.blocking, lane.record["operation"], str, resend_for_s=resend_for_s)
        self._attempt, self._lane, self._read, self._call = attempt, lane, read, call
        self._is_busy = self._is_held = self._is_refused = self._may_sleep = False
        self._sleep_ms: int | None = None
        #: The first error of an item that the next attempt sends again.
        self._error: Exception | None = None

    def through(self, in_task: _InTask) -> Ending:
        self._in_task = in_task
        while self._goes_on() and (rows := in_task(self._read())):
            self._run_batch([self._new_item(*row) for row in rows])
        if not self._attempt.may_go_on(self._lane):
            return "paused"
        if self._error:
            raise self._error
        counts = self._counts()
        if self._is_busy or self._is_refused:
            self._lane.later = Later(max(counts.get("pause_ms", 0) / 1000, BUSY_WAIT_S))
        elif self._is_held or counts.get("open"):
            self._lane.later = Later(HELD_WAIT_S)
        else:
            self._lane.outcome = Outcome.json(200, {name: counts.get(name, 0) for name in Counts._fields})
        self._lane.error = self._lane.later
        return "later" if self._lane.later else "result"

    def _goes_on(self) -> bool:
        return not self._is_refused and self._attempt.may_go_on(self._lane)

    def _new_item(self, row: Any, id: StepId) -> Item:
        item = _Item(0, row)
        if not (text := ", ".join(texts_of(id))):
            raise ConfigurationError(f"an item of the step {self.operation!r} has the id {id!r}; give each its own")
        item.claimed = {**self._lane.record, "key": step_key(self._lane.grant["downstream_key"], id)}
        item.label = label_text(text, VALUE_BYTES_MAX)
        return item

    def _claim(self, item: Item) -> Answer:
        return given(
            record=item.claimed,
            item_of={"record": self._lane.record, "fence": self._lane.grant["fence"]},
            staged=True,
            never_retake=True,
            attempt_id=str(uuid.uuid4()),
            on_failure="resend" if self.resend_for_s else "hold",
            resend_for_s=self.resend_for_s,
            lease_ms=None if self.resend_for_s else int(LEASE_S * 1000),
            labels={"id": item.label} if item.label else None,
            service=self.client.service,
        )

    def _run_batch(self, items: list[Item]) -> None:
        """Claims them again for as long as that gets some of them further. An id may occur twice, for example."""
        while items and self._goes_on():
            self._round(items, self._apply)
            if invalid := next((item for item in items if item.status == "invalid"), None):
                raise ConfigurationError(f"an item of the step {self.operation!r} was refused: {invalid.detail}")
            self._is_held |= any(item.status == "indeterminate" for item in items)
            count, items = len(items), [item for item in items if item.status == "in_progress"]
            if self._sleep_ms is not None:
                time.sleep(self._sleep_ms / 1000)
                self._sleep_ms = None
            elif len(items) == count:
                self._is_busy = True
                return

    def _apply(self, batch: Batch) -> None:
        for item in batch.items:
            if self._sleep_ms is not None or not self._goes_on():
                return
            if batch.begin(item):
                self._run_item(item)
            else:
                self._is_refused = True

    def _run_item(self, item: Item) -> None:
        started_at = time.monotonic()
        item.in_doubt("the step was interrupted during this item")
        try:
            self._in_task(self._call(item.row, item.downstream_key))
        except Declined as refusal:
            item.complete("imported", outcome_of_refusal(refusal))
        except Exception as error:
            if not proves_no_effect(error, started_at):
                reason = error.reason if isinstance(error, NeedsPerson) else describe(error, self.client)
                item.in_doubt(reason, ended=True)
                log.warning("an item of the step %r has an unknown outcome", self.operation, exc_info=error)
                self._error = self._error or (error if self.resend_for_s else None)
                return
            item.release(describe(error, self.client))
            self._sleep_ms = error.retry_after_ms if isinstance(error, NoEffect) else None
            if not self._may_sleep or self._sleep_ms is None or self._sleep_ms > SLEEP_MS_MAX:
                raise
        else:
            item.complete("imported")
        self._may_sleep = item.status == "imported"

    def _counts(self) -> Answer:
        [answer] = send_batch(self.client, [{"claim": self._lane.claim}], self.client.deadline_s)
        if "refused" in answer:
            raise refused(answer["refused"])
        if answer["claim"].get("fence") != self._lane.grant["fence"]:
            raise LeaseSpent()
        counts: Answer = answer["claim"]["items"]
        return counts


async def _beside_loop(work: Callable[[_InTask], Ending]) -> Ending:
    """Runs a pass in a thread of its own, and the application's code on this event loop."""
    loop, ended = asyncio.get_running_loop(), concurrent.futures.Future[Ending]()
    running: set[asyncio.Task[Any] | None] = set()
    is_cancelled = False

    async def guarded(job: Coroutine[Any, Any, Any]) -> Any:
        if is_cancelled:
            job.close()
            raise asyncio.CancelledError
        running.add(asyncio.current_task())
        try:
            return await job
        finally:
            running.clear()

    def in_task(job: Coroutine[Any, Any, Any]) -> Any:
        try:
            return asyncio.run_coroutine_threadsafe(guarded(job), loop).result()
        except concurrent.futures.CancelledError:
            raise asyncio.CancelledError from None  # It is no `Exception`, so the item doesn't count as ended.

    def run() -> None:
        try:
            ended.set_result(work(in_task))
        except BaseException as error:
            ended.set_exception(error)

    ended.set_running_or_notify_cancel()
    threading.Thread(target=contextvars.copy_context().run, args=[run], name="semel-each", daemon=True).start()
    try:
        return await asyncio.wrap_future(ended)
    finally:
        is_cancelled = True
        for task in filter(None, running):
            task.cancel()


async def _batches(items: Iterable[Any] | AsyncIterable[Any], is_async: bool) -> AsyncGenerator[list[Any], None]:
    if is_async and isinstance(items, AsyncIterable):
        rows = []
        async for row in items:
            rows.append(row)
            if len(rows) == BATCH_ROWS_MAX:
                yield rows
                rows = []
        yield rows
    elif isinstance(items, Iterable):
        source = iter(items)
        while rows := list(itertools.islice(source, BATCH_ROWS_MAX)):
            yield rows
    else:
        raise ConfigurationError(f"items: expected an iterable, not {type(items).__name__}")
    yield []


class Each(Kinds):
    async def _each(
        self,
        name: str,
        function: Callable[[Any, str], Any],
        items: Iterable[Any] | AsyncIterable[Any],
        id: Callable[[Any], StepId],
        within: float | timedelta | None,
    ) -> Any:
        batches = _batches(items, self._is_async)

        async def read() -> list[tuple[Any, StepId]]:
            return [(row, id(row)) for row in await batches.__anext__()]

        async def call(row: Any, key: str) -> object:
            return await self._awaited(name, function(row, key))

        async def work(lane: Lane) -> Ending:
            through = _Pass(self._attempt, lane, read, call, resend_for_s).through
            return await _beside_loop(through) if self._is_async else through(run_blocking)

        try:
            _check_arguments(function, id)
            if open_connections():
                raise ConfigurationError(
                    f"a rollback would not undo the step {name!r}; call it outside any transaction"
                )
            resend_for_s = None if within is None else resend_seconds(within)
            lane = self._new_step(name, None, function, "retry", False)
            lane.work, lane.claim["step_of"]["each"], lane.claim["needs_level"] = work, True, LEVEL
            outcome = await self._attempt.step(lane, "each")
            assert outcome, "a step with items is never optional"
            counts = self._value(name, outcome, None)
        except Exception as error:
            self._note(error, name)
            raise
        if isinstance(counts, dict) and all(type(counts.get(one)) is int for one in Counts._fields):
            return Counts(counts["done"], counts["declined"])
        unusable = Unusable(name, 'was resolved without its counts, such as {"done": 1, "declined": 0}')
        unusable._on_use = lambda error: self._attempt.fail(error, name)
        return unusable


def _check_arguments(function: Callable[..., Any], id: object) -> None:
    """A wrong call of the function would look like an item's unknown outcome."""
    if not (callable(function) and callable(id)):
        raise ConfigurationError('pass two functions, as in steps.each("mail", send, users, id=lambda user: user.id)')
    if not takes(function, 2):
        raise ConfigurationError("the function of steps.each takes an item and its key, as in send(user, key)")
