"""Drives an attempt with steps, with threads or with asyncio."""

from __future__ import annotations

import asyncio
import logging
import os
import threading
import time
from collections.abc import Awaitable, Callable, Mapping
from contextvars import ContextVar
from math import inf
from typing import Any, NoReturn

from .._attempt.answers import describe, has_ended, is_cancelled, proves_no_effect
from .._attempt.driver import Clock, Driver
from .._attempt.protocol import CALL, Action, Kind, Protocol
from .._attempt.reports import is_final, log_fields
from .._stored.results import DECLINED
from .._transport.bridge import running_loop
from .._transport.telemetry import code_of
from .._values.former import located
from ..errors import (
    ConfigurationError,
    Conflict,
    Declined,
    Expired,
    Indeterminate,
    Later,
    LeaseSpent,
    NeedsPerson,
    NotOwned,
    NotStored,
    Pending,
    Refused,
    SemelError,
    Unrecorded,
    _OtherKey,
    as_misuse,
    ends_ownership,
)
from ..outcome import Outcome
from ..records import Answer, Commands
from .calls import pending
from .host import Host
from .lane import Lane
from .writes import Answered, Writes

log = logging.getLogger("semel")

#: The largest result that travels with a later write.
CARRIED_BYTES_MAX = 16 << 10
#: The turns of the event loop in which the code after a result reaches its next step. Each task between takes two.
TURNS = 16
POLL_S = 0.01
#: Lets a pool's thread reach its step before a read without a claim ends the attempt with its wait.
SIBLING_PAUSE_S = 0.0002
#: The operation of the step that stands for an inner call.
LINK = "semel.call"

#: The attempt whose code is running, and the step whose function that is.
current: ContextVar[tuple[Attempt, Lane | None] | None] = ContextVar("semel.attempt", default=None)

_REJECTED = {
    "closed": "the step {!r} comes after its function has ended; wait for it there",
    "inside": "the step {!r} is inside the step {!r}, or in one of its after-commit hooks; call one after the other",
    "repeated": "the request has two steps {!r}; in a loop, give each item its own id=",
    "beside": "steps.added({!r}) is asked inside or beside a step, or in steps.map; ask before those start",
    "asked": "steps.added({!r}) is asked twice, or after its step; ask once, and keep the answer in a variable",
    "unexpected": "{!r} comes before the step for which steps.added was true; begin that one next",
    "restored": "steps.added({!r}) has no answer, because a restore may have lost steps of this call; "
    "check which it has run, and then continue the call",
}
_SKIPPED = "steps.added({!r}) was true, but the function has ended without that step; ask only if it comes next"
#: The errors that every further attempt would have too. The last three are about a step's key or an inner call's.
_LASTING = (ConfigurationError, Conflict, Expired, NotStored)
_INTERRUPTED = {
    "hand_over": "this process is shutting down",
    "order": "a step's result arrived from an earlier attempt",
    "stalled": "a refusal has waited too long for a step beside it",
}
_RESULTS = {"result": "ran", "refusal": "ran", "no_effect": "no_effect", "later": "waiting", "paused": "no_effect"}


def step_id(record: Answer) -> str:
    return f"{record['operation']} {record['key']}"


def _interruption(cause: str) -> Refused:
    return Refused({"code": "unavailable", "detail": _INTERRUPTED[cause], "retryable": True, "effect": "none"})


def _is_refusal_group(error: BaseException) -> bool:
    """A wrapped refusal is no outcome, and every replay raises it again."""
    if not isinstance(members := getattr(error, "exceptions", None), tuple) or not members:
        return False
    return all(isinstance(one, Declined) or _is_refusal_group(one) for one in members)


class Attempt(Driver):
    _loop: asyncio.AbstractEventLoop | None = None
    _turns = 0
    #: Whether a blocking function has returned a value. An async one waits for its tasks' refusals before that.
    _has_succeeded = False
    #: The first error, and the step that had it.
    _failure: tuple[Exception, str | None] | None = None

    def __init__(self, host: Host, claim: Answer, grant: Answer, clock: Clock) -> None:
        self.host, self.pid, self.thread, outer = host, os.getpid(), 0, current.get()
        # A call inside a step is part of that step, which a worker finishes before it hands over.
        self.is_worker: bool = "resumes" in claim or bool(outer and outer[0].is_worker and not outer[1])
        self.call = call = Lane(host, CALL, located(claim["record"], grant))
        call.claim, call.grant, call.since = claim, grant, clock.started_at
        earlier = (*grant.get("order", ()), *grant.get("earlier_steps", ()))
        self.earlier_links = {step_id(one) for one in earlier if one["operation"] == LINK}
        results = {step_id(one["record"]): one["outcome"] for one in grant.get("results", ())}
        self.protocol = Protocol(
            [step_id(one) for one in grant.get("order", ())],
            self.earlier_links,
            earlier=map(step_id, grant.get("begun_steps", ())),
            may_lack_steps=grant.get("may_lack_steps") is True,
            results=results,
            open_reads=map(step_id, grant.get("open_reads", ())),
            takes_reads=grant.get("takes_reads") is True,
            takes_reached=grant.get("takes_reached") is True,
            has_result=grant.get("nested") is True,
            settles=bool(host.runner),
            patience_ms=host.blocking.deadline_s * 1000,
        )
        super().__init__(host.blocking, self.protocol, clock)
        self._lanes = {CALL: call}
        self.writes = Writes(self._lanes, results, self.protocol.is_answered)
        host.attempts.add(self)

    async def run(self, function: Callable[[], Awaitable[Outcome]]) -> Outcome:
        """Returns the recorded outcome. Raises `Pending`, or the error itself if the key is free again."""
        call, client = self.call, self.host.blocking
        self._function, self._loop = function, running_loop() if self.host.runner else None
        self.thread, self._task = threading.get_ident(), self._loop and asyncio.current_task()
        self._trace = self.writes.trace = client._telemetry.trace()
        client._reports.running[self] = self.thread
        try:
            self._tell(Protocol.start, call.since * 1000, call.grant["lease_ms"])
            ending = await self._follow(call)
        finally:
            self.host.attempts.discard(self)
            client._reports.running.pop(self, None)
        if ending != "result" or call.outcome is None:
            await self._raise(ending)
        call.count("ran")
        return call.outcome

    async def step(self, lane: Lane, kind: Kind, is_optional: bool = False) -> Outcome | None:
        """Replays or runs a step. An optional one has no outcome."""
        enclosing = self.enclosing()
        is_beside = threading.get_ident() != self.thread or bool(self._task and asyncio.current_task() != self._task)
        self._lanes.setdefault(lane.id, lane)
        # A link that blocks the event loop can't wait for the steps beside it, just like one inside a step.
        is_blocking = not enclosing and self.blocks_loop(lane.host) and bool(self.protocol.steps)
        for rejected in self._tell(
            Protocol.begin, lane.id, kind, is_optional, is_beside, is_blocking or bool(enclosing)
        ):
            text = _REJECTED[rejected.what].format(lane.record["operation"], (enclosing or lane).record["operation"])
            self._failure = self._failure or (ConfigurationError(text), lane.record["operation"])
            if lane.id not in self.protocol.begun:
                self._lanes.pop(lane.id, None)  # The function may catch this, and reach the step again outside.
            raise self._failure[0]
        given = await self._follow(lane)
        if is_blocking and given == "refusal" and any(one.state == "running" for one in self.protocol.steps.values()):
            self.fail(_interruption("stalled"), None)  # An undo would overtake that step.
        if lane.later and given != "error":
            lane.later = lane.error = None
        if given == "error" or (lane.error and given != "nothing"):
            raise lane.error if isinstance(lane.error, Exception) else self._first_error()[0]
        return None if given == "nothing" else lane.outcome

    def added(self, step: Answer, is_in_map: bool) -> bool:
        [action] = self._tell(Protocol.added, step_id(step), is_in_map)
        if action.do == "reject":
            raise ConfigurationError(_REJECTED[action.what].format(step["operation"]))
        return action.what == "yes"

    def enclosing(self) -> Lane | None:
        """The step in whose function the running code is."""
        found = current.get()
        return found[1] if found and found[0] is self else None

    def fail(self, error: Exception, step: str | None) -> None:
        """Ends the attempt, even if the function catches the error."""
        self._failure = self._failure or (error, step)
        self._tell(Protocol.failed)

    def abandon(self, lane: Lane, refusal: Outcome) -> None:
        """Gives a read that is waiting the refusal of a step beside it."""
        if lane.later and (step := self.protocol.steps.get(lane.id)) and step.ending == "later":
            lane.outcome = refusal
            self._tell(Protocol.abandoned, lane.id)

    def may_go_on(self, lane: Lane) -> bool:
        """Whether an `each` step may start its next item."""
        with self._lock:
            return self.protocol.takes_item(time.monotonic() * 1000, lane.id)

    def hand_over(self) -> None:
        """No further step starts, and the call is due at once."""
        self.protocol.hand_over()  # It leads to no action and takes no lock, so a signal handler can call it.

    def blocks_loop(self, host: Host) -> bool:
        """Whether a step through this client would keep the function's other tasks from running."""
        return bool(self._loop and not host.runner and threading.get_ident() == self.thread)

    # Events and actions

    def _tell(self, event: Callable[..., Any], *details: Any) -> list[Action]:
        """Reports an event, and passes each action to its lane. Returns those that are for whoever calls this."""
        protocol, own, routed = self.protocol, [], []
        with self._lock:
            for action in self._handle(event, details):
                do, id = action.do, action.step
                is_flush = do == "send" and id != CALL and id not in protocol.steps
                if do in {"reject", "answer", "renew"} or (is_flush and event is Protocol.tick):
                    own.append(action)
                elif is_flush:
                    waiting = (one.id for one in protocol.steps.values() if one.state != "running")
                    routed.append((next(waiting, CALL), action))
                else:
                    routed.append((id, action))
                if self._has_succeeded and do == "give" and action.what == "refusal" and not protocol.failure:
                    self._hold_for_unseen_refusal(self._lanes[id].record["operation"])
            if protocol.failure and protocol.failure[0] != "misuse":
                self._first_error()
        for id, action in routed:
            if action.do == "settle":
                self._settle(1 if event is Protocol.returned and not protocol.is_parallel else TURNS)
            elif action.do == "queue":
                self.host.blocking._reports.add(self.writes.report(action))
            else:
                self._lanes[id].tell(action)
        return own

    def _hold_for_unseen_refusal(self, name: str) -> None:
        """Needs the lock. The protocol waits a moment after its last step, so the call is still open."""
        text = f"the step {name!r} was declined after its function had returned; wait for its thread, or use steps.map"
        self._failure = (ConfigurationError(text), name)
        self.protocol.failed()
        self.protocol.returned("code")

    async def _follow(self, lane: Lane, is_detached: bool = False) -> str:
        """Carries out a lane's actions, and returns what it is given."""
        try:
            while True:
                if not lane.actions:
                    await self._wait(lane)
                elif (action := lane.actions.pop(0)).do == "give":
                    return action.what
                elif action.do == "send":
                    await self._send(action, lane.host.records)
                else:
                    await (self._run_function() if lane is self.call else self._run_step(lane))
        except GeneratorExit:
            self._set_timer(inf)  # The coroutine is being destroyed and cannot await.
            raise
        except BaseException as error:
            lane.error = error
            if lane is self.call:
                self._tell(Protocol.returned, "interrupted")
            else:
                self._tell(Protocol.cancelled, lane.id)
            if not lane.host.runner:
                await self._follow(lane)
            elif not is_detached:
                self._detach(lane)
            raise

    def _detach(self, lane: Lane) -> None:
        """A cancelled task can't wait any more, so another one sends what is left."""
        assert lane.host.runner
        task = lane.host.runner._spawn(self._follow(lane, True))
        task.add_done_callback(lambda _: self._detach(lane) if task.cancelled() else None)

    async def _wait(self, lane: Lane) -> None:
        if not self.blocks_loop(lane.host):
            await lane.wait()
        elif self.protocol.is_settling:
            self._tell(Protocol.settled)
        elif stuck := [one for one in self.protocol.writes_in_flight() if self._lanes[one.step].host.runner]:
            # Its task can't go on until this lane has. A write can be repeated, and the first answer counts.
            await self._send(stuck[0], lane.host.records)
        else:
            await lane.wait(POLL_S)

    def _answer(self, write: Action, *answer: Any) -> None:
        self._tell(lambda protocol: protocol.is_answered(write) or protocol.answered(write.step, *answer))

    async def _run_function(self) -> None:
        call, outer = self.call, current.get()
        current.set((self, None))
        try:
            call.outcome = await self._function()
        except GeneratorExit:
            raise
        except BaseException as error:
            call.error = error
        current.set(outer)
        if isinstance(call.error, (Later, NeedsPerson)) and not self._failure:
            name = type(call.error).__name__
            call.error = ConfigurationError(f"{name} was raised outside a step; raise it inside a `retry` step")
        if call.error and not has_ended(call.error):
            end = "interrupted"
        elif first := self._failure[0] if self._failure else call.error:
            end = "code" if isinstance(first, _LASTING) or _is_refusal_group(first) else "error"
        else:
            end = "result"
            is_value = call.outcome is not None and DECLINED not in call.outcome.headers
            self._has_succeeded = is_value and not (self._loop or call.grant.get("nested"))
        self._tell(Protocol.returned, end)

    async def _run_step(self, lane: Lane) -> None:
        if lane.grant.get("check") is not None:
            return await self._run_check(lane)
        outer, lane.error, lane.later = current.get(), None, None
        current.set((self, lane))
        try:
            ending = await lane.work(lane)
        except Exception as error:
            lane.error, ending = error, "no_effect" if proves_no_effect(error, lane.since) else "error"
        finally:
            current.set(outer)
        if isinstance(lane.error, NeedsPerson) and ending in ("error", "no_effect"):
            lane.needs_person, ending = lane.error, "needs_person"
        if ending == "later" and not (lane.grant or self._loop or self.protocol.is_parallel):
            time.sleep(SIBLING_PAUSE_S)
        result = _RESULTS.get(ending, "failed")
        lane.count("no_effect" if ending == "error" and lane.claim["on_failure"] == "retry" else result)
        is_small = lane.outcome is not None and len(lane.outcome.body or b"") <= CARRIED_BYTES_MAX
        is_own = lane.receipt_fence is None or lane.receipt_fence == lane.grant["fence"]
        self._tell(Protocol.ended, lane.id, ending, is_small and is_own)

    async def _run_check(self, lane: Lane) -> None:
        outer, lane.error = current.get(), None
        current.set((self, lane))
        try:
            finding = await lane.check(lane) if lane.check else "undecided"
        finally:
            current.set(outer)
        if not lane.check:
            lane.error = ConfigurationError(
                "the step has an unknown outcome, and this code has no check for it; restore that"
            )
        terms, lane.later = lane.grant.pop("check"), lane.error if isinstance(lane.error, Later) else None
        is_settled = not int(terms.get("settles_in_ms", 0))
        self._tell(Protocol.checked, lane.id, finding, is_settled, terms.get("may_send") is True)

    async def _send(self, write: Action, records: Commands[Any]) -> None:
        if self.protocol.is_answered(write):
            return
        lane = self._lanes[write.step]
        try:
            if lane is self.call and write.what == "suspend":
                self.writes.reason = self._reason()
            if write.what == "replay" and lane.host.runner and records is lane.host.records:
                # The step's claim once let other tasks run, and its result must not overtake them now.
                for _ in range(TURNS if self.protocol.is_parallel else 1):
                    await asyncio.sleep(0)
                if self.protocol.is_answered(write):
                    return
            if write.what == "renew":
                answer: Answered = "ok", await self._send_renewal(write.step, records)
            else:
                answer = await self.writes.send(write, records)
        except BaseException as error:
            is_refused = is_final(error)
            is_invalid = is_refused and code_of(error) == "invalid_argument"
            if write.what in ("release", "suspend"):
                self.writes.is_lost |= isinstance(error, SemelError) and ends_ownership(error)
            elif not ((write.after and is_refused) or self.protocol.is_answered(write)):
                if write.what == "claim":
                    lane.count(code_of(error))
                lane.error = as_misuse(error) if is_invalid else error
                if (
                    write.what == "complete"
                    and lane is not self.call
                    and lane.outcome
                    and isinstance(error, SemelError)
                ):
                    lane.error = Unrecorded(lane.outcome, error)
            self._answer(write, "invalid" if is_invalid else "refused" if is_refused else "lost")
            if not has_ended(error):
                raise
        else:
            self._answer(write, *answer)

    def _settle(self, turns: int) -> None:
        assert self._loop
        if threading.get_ident() != self.thread:
            self._loop.call_soon_threadsafe(self._settle, turns)
            return
        if not self._turns:
            self._loop.call_soon(self._turn)
        self._turns = max(self._turns, turns)

    def _turn(self) -> None:
        assert self._loop
        self._turns -= 1
        if self._turns:
            self._loop.call_soon(self._turn)
        else:
            self._tell(Protocol.settled)

    def _grant_of(self, id: str) -> tuple[Answer, Mapping[str, Any]]:
        return self._lanes[id].record, self._lanes[id].grant

    def _tick(self) -> None:
        if not (self._loop and self._loop.is_closed()):
            super()._tick()

    async def _on_timer(self, action: Action, records: Commands[Any]) -> None:
        await (self._send(action, records) if action.do == "send" else super()._on_timer(action, records))

    # What the caller is told

    def _first_error(self) -> tuple[Exception, str | None]:
        if not self._failure:
            cause, id = self.protocol.failure or ("error", CALL)
            name = None if id == CALL else id.rpartition(" ")[0]
            error = ConfigurationError(_SKIPPED.format(name)) if cause == "skipped" else self._lanes[id].error
            if cause in _INTERRUPTED:
                error = _interruption(cause)
            elif not isinstance(error, Exception):
                what = f"the step {name!r}" if name else "the function"
                error = LeaseSpent() if cause == "lease" else InterruptedError(f"{what} was cancelled")
            self._failure = (error, name)
        return self._failure

    def _reason(self) -> str:
        error, name = self._first_error()
        if isinstance(error, Later) or (isinstance(error, Pending) and error.waits_until):
            return f"the step `{name}` waits for its outcome"
        if isinstance(error, NeedsPerson):
            return f"the step `{name}` is held: {error}"
        if isinstance(error, (Indeterminate, Refused)):
            return error.reason if isinstance(error, Indeterminate) else error.detail
        if not name and _is_refusal_group(error):
            return "the function raised Declined inside an ExceptionGroup; raise it alone, or use steps.map"
        what = error if isinstance(error, _LASTING) else describe(error, self.host.blocking)
        return f"{f'the step `{name}`' if name else 'the function'} failed: {what}"

    async def _raise(self, ending: str) -> NoReturn:
        call, error = self.call, self._first_error()[0]
        proves_no_effect(error, call.since)  # Used up here, so that it cannot free an outer key.
        if self.writes.is_lost or (ending == "unknown" and isinstance(error, SemelError) and ends_ownership(error)):
            if await is_cancelled(self.host.records, call.record):
                call.count("expired")
                raise Expired({"answer": "expired", "reason": "cancelled"})
        is_unrecorded = ending == "unknown" and call.outcome is not None and not self.writes.reason
        call.count("unrecorded" if is_unrecorded else "waiting" if self.writes.answer.get("waiting") else "failed")
        if call.error and not has_ended(call.error):
            raise call.error
        if ending == "freed" and isinstance(error, (NotOwned, Pending)):
            raise _OtherKey(error) from error
        if ending == "freed":
            raise error
        answer = {"held": error.held if isinstance(error, Indeterminate) else None, **self.writes.answer}
        reason = "its result is not recorded yet" if is_unrecorded else self._reason()
        if not self.is_worker:  # A worker logs its own failures.
            trace = None if answer.get("waiting") else error
            log.info("a call of %r has not finished: %s", call.record["operation"], reason, exc_info=trace)
        raise pending(reason, answer, ending == "pending") from error

    def _log_fields(self) -> list[str]:
        return [log_fields(self.call.record, self.call.grant["fence"], "running")]
