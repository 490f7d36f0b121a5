"""Knows a client's durable functions, and finishes the calls that the store says are due."""

from __future__ import annotations

import asyncio
import atexit
import logging
import math
import os
import threading
import time
import weakref
from collections.abc import Callable, Coroutine, Sequence
from concurrent.futures import Future
from contextvars import Context
from typing import Any, NamedTuple

from .._attempt.reports import name_of
from .._transport.bridge import resolved, run_blocking, running_loop
from .._transport.cancellation import Cancellation
from .._transport.telemetry import start_detached
from .._values.former import former_names
from ..errors import ConfigurationError, Pending, SemelError
from ..records import Answer, given
from . import calls, names, process
from .function import Function
from .host import Host
from .slots import SLOTS, Call, Slots, step_aside

log = logging.getLogger("semel")

FUNCTIONS_MAX = 256
IDLE_S = 1.0
#: After a request that has started no call, the next one comes no sooner than this, unless a slot is freed.
REST_S = 0.5
#: A function at its share of slots gets this long to free one, before a request waits without it.
SHARE_PAUSE_S = 0.05
POLL_S = 0.01
#: How often a worker without calls looks whether its server is shutting down.
WATCH_S = 0.1
#: Callers' attempts go on for this part of a drain. The rest is for their last step.
CALLERS_PART = 2 / 3
#: A pass ends after this many answers in a row of which it could claim nothing.
FRUITLESS_MAX = 3
CLEAN_UP_FIRST_S = 60.0
CLEAN_UP_EVERY_S = 3600.0
#: Operations with a longer evidence window than their tenant's may share the table.
RECEIPT_AGE_S_MIN = 30 * 86_400

Job = Coroutine[Any, Any, Any]

#: The workers of blocking clients that have functions or have been started.
_blocking: weakref.WeakSet[Worker] = weakref.WeakSet()
#: Keeps a started worker alive in a master, where it has no thread.
_threaded: set[Worker] = set()


class Taken(NamedTuple):
    """What became of the calls in an answer."""

    has_started: bool
    #: Whether one of them got no slot.
    has_left: bool


class Worker:
    def __init__(self, host: Host) -> None:
        self._host = host
        self._functions: dict[str, Function] = {}
        self._slots = Slots()
        #: Identifies the loop that should be running, if any.
        self._turn: object = None
        self._task: asyncio.Task[None] | None = None
        self._is_inherited = self._is_cleaning = False
        self._paused_until = -math.inf
        self._hand_overs = 0
        self._stopping_since: float | None = None

    def decorator(self, name: str, formerly: Sequence[str]) -> Any:
        operations = names.operations(name, formerly)

        def register(body: Callable[..., Any]) -> Any:
            if taken := [one for one in operations if one in self._functions]:
                raise ConfigurationError(f"the client already has a durable function {taken[0]!r}; choose another name")
            if len(self._functions) + len(operations) > FUNCTIONS_MAX:
                raise ConfigurationError(f"a client has at most {FUNCTIONS_MAX} function names; use a second client")
            function = Function(self._host, operations, body)
            self._functions.update(dict.fromkeys(operations, function))  # Open calls keep their former name.
            self._follow_process()
            return function.for_callers()

        return register

    def other_names(self, operation: str | None, formerly: Sequence[str]) -> list[str]:
        """`formerly`, and the other names of this client's function. A call may be recorded under any of them.

        A function with one name lists that, which tells the store that it is not misspelled.
        """
        function = self._functions.get(operation or "")
        own = [name for name, one in self._functions.items() if one is function and name != operation]
        names = list(dict.fromkeys([*former_names(formerly), *own]))
        return names or ([operation] if operation and function else [])

    def start(self) -> None:
        self._host.blocking.check_open()
        if self._host.runner and running_loop() is None:
            raise ConfigurationError("call start_worker() in the running event loop, such as in the lifespan function")
        self._is_inherited = process.is_importing_main()
        if self._turn and not (self._task and (self._task.done() or self._task.get_loop().is_closed())):
            return
        if not self._host.runner:
            process.prepare_for_worker()
            process.at_celery_child_exit(_drain_all)
        self._follow_process()
        self._paused_until = -math.inf
        if self._host.runner:
            self._turn = object()
            self._task = Context().run(asyncio.create_task, self._work(self._turn))
        else:
            _threaded.add(self)
            self._start_thread(IDLE_S if process.may_become_master() else 0)

    def stop(self) -> None:
        self._turn = None
        self._host.waiting.cancel()  # Or the store could still give it a call, and hide that from other workers.
        _threaded.discard(self)
        _blocking.discard(self)  # Whoever stops it drains it, so the exit need not wait again.
        if self._host.runner and self._task and self._task.get_loop() is running_loop():
            if self._slots.running:  # A claim may be under way, so `aclose` waits for its answer.
                self._host.runner._spawn(asyncio.wait([self._task]))
            else:
                self._task.cancel()

    def hand_over(self, since: float, timeout_s: float = math.inf) -> None:
        """Call it throughout a drain. A worker's attempts start no further step, and near its end neither do others."""
        now, timeout_s = time.monotonic(), min(timeout_s, self._host.blocking._reports.drain_timeout_s)
        self._paused_until, self._hand_overs = now + IDLE_S, self._hand_overs + 1
        for attempt in self._host.attempts.copy():
            if attempt.is_worker or now >= since + timeout_s * CALLERS_PART:
                attempt.hand_over()

    def drain(self, since: float, *, callers: bool = True) -> None:
        """Waits for the attempts of other threads, until `drain_timeout_s` after `since`."""
        while True:
            self.hand_over(since)
            others = callers and any(one.thread != threading.get_ident() for one in self._host.attempts.copy())
            is_late = time.monotonic() >= since + self._host.blocking._reports.drain_timeout_s
            if is_late or not (others or self._slots.running or self._is_cleaning):
                return
            time.sleep(POLL_S)

    async def finish_due(self, deadline_s: float | None = None) -> int:
        if not self._functions:
            raise ConfigurationError("the client has no durable function; import the modules that define them first")
        if deadline_s is not None and (type(deadline_s) not in (int, float) or math.isnan(deadline_s)):
            raise ConfigurationError(f"deadline_s: expected a number of seconds from now, not {deadline_s!r}")
        deadline = math.inf if deadline_s is None else time.monotonic() + deadline_s
        hand_overs = self._hand_overs
        finished, fruitless, before, lock = 0, 0, None, threading.Lock()

        def count() -> None:
            nonlocal finished
            with lock:
                finished += 1

        def goes_on() -> bool:
            if time.monotonic() >= deadline:
                self.hand_over(math.inf)
            self._follow_shutdown()
            return self._hand_overs == hand_overs  # A drain ends the pass too.

        async def wait_for_calls() -> None:
            while self._slots.running:
                goes_on()
                await self._host.sleep(POLL_S)

        try:
            while fruitless < FRUITLESS_MAX and goes_on():
                running = self._slots.running.copy()
                due = await self._due(self._names_with_room(), before)
                before = before or due.get("time")
                if (await self._take(due, goes_on, count)).has_started:
                    fruitless = 0
                elif running:  # Calls may be waiting for those slots.
                    await self._rest(running, goes_on, time.monotonic() + REST_S)
                else:
                    fruitless += 1 if due.get("records") else FRUITLESS_MAX
        except Exception:
            await wait_for_calls()
            raise
        await wait_for_calls()
        return finished

    async def _work(self, turn: object) -> None:
        def goes_on() -> bool:
            self._follow_shutdown()
            return self._turn is turn

        def may_take() -> bool:
            return goes_on() and time.monotonic() >= self._paused_until and process.may_run_calls(self._is_inherited)

        clean_up_at, waits, is_failing = time.monotonic() + CLEAN_UP_FIRST_S, False, False
        while self._turn is turn:
            running, rest_until = self._slots.running.copy(), time.monotonic() + REST_S
            if not (may_take() and (operations := self._names_with_room())):
                await self._rest(running, goes_on, rest_until)
                continue
            try:
                due = await (self._wait_for_due(operations, running, may_take) if waits else self._due(operations))
                if due is None:
                    continue
                taken, is_failing = await self._take(due, may_take, lambda: None), False
                if self._host.receipts and time.monotonic() >= clean_up_at and not self._is_cleaning:
                    clean_up_at, self._is_cleaning = time.monotonic() + CLEAN_UP_EVERY_S, True
                    self._host.spawn(self._clean_up())
            except Exception as error:
                # A proxy may cut a wait, so only a request without one shows a failure.
                if self._turn is turn and not (waits or is_failing):
                    log.error("the worker cannot get due calls, and keeps trying: %s", error)
                taken, is_failing = Taken(has_started=False, has_left=True), not waits
            if not taken.has_started and (waits or taken.has_left):
                await self._rest(running, goes_on, rest_until)
            waits = not taken.has_left

    async def _rest(self, running: dict[Call, float], goes_on: Callable[[], bool], until: float) -> None:
        """Ends early if one of these calls does."""
        while goes_on() and self._slots.running.copy() == running and (left_s := until - time.monotonic()) > 0:
            await self._host.sleep(min(left_s, POLL_S if running else WATCH_S))

    def _follow_shutdown(self) -> None:
        if (timeout_s := process.shutdown_timeout_s()) is None:
            self._stopping_since = None
        else:
            since = self._stopping_since = self._stopping_since or time.monotonic()
            self.hand_over(since, timeout_s)

    def _names_with_room(self) -> list[str]:
        functions = self._functions.copy()
        with_room = self._slots.open_to(functions.values(), time.monotonic())
        return [name for name, function in functions.items() if function in with_room]

    def _query(self, operations: list[str], limit: int, before: str | None = None) -> Answer:
        client = self._host.blocking
        return given(tenant=client.tenant, service=client.service, limit=limit, before=before, operations=operations)

    async def _due(self, operations: list[str], before: str | None = None) -> Answer:
        return await calls.due(self._host, self._query(operations, SLOTS, before)) if operations else {}

    async def _wait_for_due(
        self, operations: list[str], running: dict[Call, float], may_take: Callable[[], bool]
    ) -> Answer | None:
        """None if the worker stops, or has room for other functions than these."""

        def is_wanted() -> bool:
            return may_take() and self._names_with_room() == operations

        if lacks_room := len(operations) < len(self._functions):
            await self._rest(running, may_take, time.monotonic() + SHARE_PAUSE_S)
            if not is_wanted():
                return None
        query = self._query(operations, self._slots.free(time.monotonic()))
        return await calls.wait_for_due(self._host, query, is_wanted, POLL_S if lacks_room else WATCH_S)

    async def _take(self, due: Answer, may_take: Callable[[], bool], on_finished: Callable[[], None]) -> Taken:
        """Starts the calls that get a slot and a grant. Their claims go out together, so they take one round trip."""
        slots, claims = self._slots, list[Future[bool]]()
        records = {
            Call(name_of(one["record"]), self._functions[one["record"]["operation"]], one.get("lapses", 0)): one
            for one in due.get("records", ())
        }

        async def claim_and_finish(call: Call, claimed: Future[bool]) -> None:
            try:
                job = await self._claim(records[call])
            except BaseException as error:
                slots.release(call)
                return claimed.set_exception(error)
            if not job:
                slots.release(call)
            claimed.set_result(bool(job))
            if job:
                await finish(call, job)

        async def finish(call: Call, job: Job) -> None:
            step_aside.set(lambda: slots.step_aside(call, time.monotonic()))
            try:
                await job
                on_finished()
            except Exception as error:
                if isinstance(error, Pending) and error.waits_until:
                    return
                operation = records[call]["record"]["operation"]
                trace = None if time.monotonic() < self._paused_until else error  # A hand-over needs none.
                log.warning("could not finish a call of %r: %s", operation, error, exc_info=trace)
            finally:
                slots.release(call)

        unused = slots.take([*records], len({*self._functions.values()}), time.monotonic()) if due else []
        has_left = len(unused) < len(records)
        try:
            for call in unused.copy():
                process.at_child_exit(os.getpid(), _drain_all)  # Before the claim, during which the process may exit.
                if may_take():
                    claims.append(Future())
                    self._host.spawn(claim_and_finish(call, claims[-1]))
                    unused.remove(call)
        finally:
            for call in unused:
                slots.release(call)
        return Taken(any(await self._host.results(claims)), has_left)

    async def _claim(self, due: Answer) -> Job | None:
        try:
            return await self._functions[due["record"]["operation"]].resume(due)
        except SemelError as error:
            if error.retryable:
                raise
            log.warning("could not take a call of %r: %s", due["record"]["operation"], error)
            return None

    async def _clean_up(self) -> None:
        try:
            for receipts in list(self._host.receipts.values()):
                try:
                    policy = await resolved(self._host.records.get_policy())
                    age_s = max(policy["policy"]["evidence_s"], RECEIPT_AGE_S_MIN)
                    await receipts._clean_up(age_s, self._host.records)
                except Exception as error:
                    log.warning("could not delete old receipts: %s", error)
        finally:
            self._is_cleaning = False

    def _follow_process(self) -> None:
        process.follow_forks(self)
        if not self._host.runner:
            _blocking.add(self)

    def _start_thread(self, delay_s: float) -> None:
        if process.is_master():
            log.info("this is a server's master process, so the worker will start in its forks")
            return
        turn = self._turn = object()
        self._paused_until = time.monotonic() + delay_s

        def run() -> None:
            run_blocking(self._work(turn))

        process.when_threads_work(lambda: start_detached(threading.Thread(None, run, "semel-worker", daemon=True)))

    def _after_fork(self) -> None:
        self._turn, self._slots, self._is_cleaning, self._is_inherited = None, Slots(), False, True
        self._host.attempts.clear()
        self._host.waiting = Cancellation()  # A shutdown of the inherited socket would end the parent's wait.
        if self in _threaded:
            self._start_thread(IDLE_S)  # A child that ends at once, or starts another program, takes nothing.


@atexit.register
def _drain_all(**_: object) -> None:
    since, workers = time.monotonic(), list(_blocking)
    for worker in workers:
        worker.stop()
        worker.hand_over(since)
    for worker in workers:
        worker.drain(since)
        worker._host.blocking._reports.drain(since)
