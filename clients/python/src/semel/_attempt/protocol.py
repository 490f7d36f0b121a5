"""One attempt at a key, with or without steps, as a state machine without I/O, clocks or threads.

A driver reports each event with `handle`, carries out the actions that it gets, and sends `tick` at `wake_at`.
The traces in conformance/traces specify it, and conformance/durable.md explains them. Times are in milliseconds.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from math import inf
from typing import Any, Literal, NamedTuple

#: Stands for the call itself where a step's id is expected.
CALL = "call"

#: How long a step's result waits for a write that can carry it.
HOLD_MS = 20
READS_MAX = 16
#: How long a thread gets to reach its next step.
GRACE_MS = 10
#: How long a replay waits for the next recorded step, which changed code may never reach.
ORDER_WAIT_MS = 2_000
PARALLEL_ORDER_WAIT_MS = 10_000
#: How long a refusal or an error waits for a running step, whose own function may be waiting for it.
STALL_MS = 30_000
PAUSE_MS_MIN = 30
#: Further inner calls run as if nobody had called them from a durable function.
LINKS_MAX = 256
#: The store allows a call this many other steps.
STEPS_MAX = 256
RECEIPT_TRIES_MAX = 5

Kind = Literal["retry", "once", "resend", "transaction", "link", "each"]
#: How a step's function has ended. After `error` or `later`, it may have taken effect. `absent` is a check's verdict.
Ending = Literal["result", "refusal", "no_effect", "error", "later", "needs_person", "absent", "paused"]
Finding = Literal["found", "not_found", "refused", "later", "needs_person", "undecided"]
#: What came of a write. `result` and `refusal` are replays, `refused` is final, and `lost` has no answer.
#: `invalid` is a refusal that this code will always get.
Answer = Literal["ok", "freed", "result", "refusal", "in_progress", "held", "refused", "invalid", "lost"]
#: How an attempt without steps ends. The first three are its owner's own word, and the others are the SDK's.
PlainEnding = Literal["result", "no_effect", "unknown", "error", "unstarted"]
#: Why an attempt can start no further step.
Cause = Literal["error", "store", "lease", "misuse", "skipped", "cancelled", "stalled", "order", "hand_over", "later"]
State = Literal[
    "queued",  # It waits for its claim.
    "claiming",
    "blocked",  # The store has told it to wait.
    "late",  # Its grant came so late that it needs a renewal first.
    "running",
    "waiting",  # It has asked to run later, and is reported when no other step can go on.
    "ended",  # It waits for its report.
    "ready",  # Its result waits for its turn.
    "declined",  # Its refusal waits for the other steps.
    "failed",  # Its error waits for the other steps.
]

_UNSETTLED: dict[Finding, Ending] = {
    "found": "result",
    "not_found": "later",
    "refused": "later",
    "later": "later",
    "needs_person": "needs_person",
    "undecided": "no_effect",
}
_REPORTED = {"complete": "result", "release": "freed", "suspend": "pending"}


def may_try_again(tries: int) -> bool:
    """Bounds a receipt's transactions under one grant, and how often one call settles its key from the table."""
    return tries < RECEIPT_TRIES_MAX


class Action(NamedTuple):
    do: Literal["send", "queue", "renew", "run", "give", "reject", "answer", "settle"]
    step: str = CALL
    #: The verb of a write, what is given or answered, or why a step is rejected.
    what: str = ""
    #: The steps whose results a write carries.
    after: str | None = None
    reads: tuple[str, ...] = ()
    #: How the call's attempt ends, or `checked` or `needs_person` in a step's report.
    ending: str | None = None
    #: The steps that a write reports as reached without a claim.
    reached: tuple[str, ...] = ()


class Lease:
    """A lease as its owner counts it. No effect starts in its last twentieth."""

    lease_ms: float = 0
    last_start_at = -inf
    renew_at = inf

    def extend(self, sent_at: float, lease_ms: float) -> None:
        """Counting from before the request was sent makes the lease end earlier here than in the store."""
        self.lease_ms, self.last_start_at = lease_ms, max(self.last_start_at, sent_at + lease_ms - lease_ms // 20)
        self.renew_at = sent_at + max(lease_ms // 3, PAUSE_MS_MIN)

    def shorten(self, now: float, slept_ms: float) -> None:
        self.last_start_at -= slept_ms
        self.renew_at = min(self.renew_at, max(self.renew_at - slept_ms, now + PAUSE_MS_MIN))


class Step(Lease):
    state: State = "queued"
    ending: Ending | None = None
    #: Whether the function has stopped waiting for it.
    is_abandoned = False
    #: Whether another step has been reached since its claim was sent, so that it may not have to wait after all.
    is_overtaken = False
    #: Whether its check has ended it, so that nothing was sent.
    is_checked = False
    retry_at = give_up_at = inf

    def __init__(self, id: str, kind: Kind, is_optional: bool = False, is_enclosed: bool = False) -> None:
        self.id, self.kind, self.is_optional, self.is_enclosed = id, kind, is_optional, is_enclosed
        self.is_read = kind == "retry" and not is_optional

    @property
    def report(self) -> Action:
        if self.ending in ("result", "refusal", "absent"):
            verb = "release" if self.ending == "absent" else "complete"
            return Action("send", self.id, verb, ending="checked" if self.is_checked else None)
        if self.ending == "needs_person":
            return Action("send", self.id, "suspend", ending=self.ending)
        is_harmless = self.ending == "no_effect" or self.kind in ("retry", "each") or self.is_checked
        return Action("send", self.id, "release" if is_harmless else "suspend")


class Protocol:
    """Results are written one at a time, so the log has them in the order in which the function gets them."""

    wake_at = inf
    failure: tuple[Cause, str] | None = None
    #: Whether steps have run side by side.
    is_parallel = False
    is_settling = False
    #: Whether it is too late for a further step.
    is_closed = False

    _now = _moved_at = 0.0
    #: When the machine was last found to have slept, and for how long in all.
    _slept_at = -inf
    _slept_ms: float = 0
    #: Without steps: whether the store may count an effect as started, and whether one really may have.
    may_be_begun = has_acted = False
    #: The step whose result waits for the next write, and when it goes alone.
    _held: str | None = None
    _held_until = inf
    _must_flush = False
    _reads: tuple[str, ...] = ()
    _reached: tuple[str, ...] = ()
    #: What the function has just been given, until its tasks have reacted.
    _given: str | None = None
    #: How the function has ended.
    _end: str | None = None
    #: Whether a refusal was given beside a waiting step. No step starts then, because it may be an undo.
    _is_barred = False
    #: The step that must begin next, because `added` has said yes to it.
    _expected: str | None = None
    #: Whether the store has found a write invalid, which no further attempt can change.
    _is_invalid = False
    _has_left_steps = _has_new_result = _has_skipped = _is_stalled = _is_handing_over = False

    def __init__(
        self,
        order: Sequence[str] = (),
        links: Iterable[str] = (),
        *,
        earlier: Iterable[str] = (),
        may_lack_steps: bool = False,
        results: Iterable[str] = (),
        open_reads: Iterable[str] = (),
        takes_reads: bool = False,
        takes_reached: bool = False,
        has_result: bool = False,
        settles: bool = False,
        patience_ms: float = 0,
        is_plain: bool = False,
        is_staged: bool = False,
    ) -> None:
        """`order`, `results`, `open_reads` and both `takes_` are the grant's. `links` are those of earlier attempts.

        `earlier` is its `begun_steps`, which a restore has left incomplete if it `may_lack_steps`.
        With `has_result`, the attempt does not own the key: only optional steps are left, or a proxy reports for it.
        `settles` says that the steps share an event loop. `patience_ms` bounds the wait of a step's claim.
        A plain attempt has no steps. If it `is_staged`, it sends `begin` before its first effect.
        """
        self._links, self._is_plain = set(links), is_plain
        self._is_staged, self.may_be_begun = is_staged, not is_staged
        self._order, self._recorded = list(order), set(order)
        self._earlier, self._may_lack_steps, self._asked = set(earlier), may_lack_steps, set[str]()
        self._takes_reads, self._takes_reached, self._has_result = takes_reads, takes_reached, has_result
        self._results, self._open_reads = (set(results), set(open_reads)) if takes_reached else (set(), set())
        self._carries = (takes_reads or takes_reached) and not has_result
        self._settles, self._patience_ms = settles, patience_ms
        self.call = Step(CALL, "retry")
        #: The steps that have begun, until they are given to the function.
        self.steps: dict[str, Step] = {}
        self.begun: set[str] = set()
        #: The writes in flight, and when each was sent. Only claims go side by side.
        self._writes: dict[str, tuple[Action, float]] = {}
        self._actions: list[Action] = []

    def handle(self, now: float, event: Callable[..., None], *details: Any) -> list[Action]:
        """`event` is one of the public methods below, taken from the class."""
        self._now, self._actions, self.wake_at = now, [], inf
        event(self, *details)
        while not (waits := self._must_wait()) and ((self.steps and self._give_next()) or self._write_next()):
            self.wake_at = inf
        wake_at = min(self.wake_at, self.call.renew_at, inf if waits else self._held_until)
        for step in self.steps.values():
            wake_at = min(wake_at, step.renew_at)
        self.wake_at = wake_at
        return self._actions

    # Questions, which change nothing

    def is_live(self, now: float, id: str) -> bool:
        """Whether enough of the lease is left to start or commit an effect."""
        if id == CALL:
            return self._has_result or now < self.call.last_start_at
        return now < self.steps[id].last_start_at

    def takes_link(self, id: str, inside: str | None) -> bool:
        """Whether an inner call becomes the step `id`. `inside` is the step whose function makes the call."""
        step = self.steps.get(inside) if inside else None
        # An optional step counts as an effect already, and may fail. A replay skips finished items and their calls.
        if inside and not (step and step.state == "running" and not step.is_optional and step.kind != "each"):
            return False
        if self.is_closed or id in self.begun:
            return False
        return id in self._links or not (self._has_result or len(self._links) >= LINKS_MAX)

    def takes_item(self, now: float, id: str) -> bool:
        """Whether an `each` step may go on to its next item."""
        return not (self.failure or self._is_handing_over) and id in self.steps and self.is_live(now, id)

    def has_room(self, count: int) -> bool:
        """Whether the call can have so many further steps."""
        return len(self.begun - self._links) + count <= STEPS_MAX

    def is_answered(self, write: Action) -> bool:
        """An equal write may have been sent since, so this compares by identity."""
        sent = self._writes.get(write.step)
        return sent is None or sent[0] is not write

    def writes_in_flight(self) -> list[Action]:
        return [write for write, _ in self._writes.copy().values()]

    # Events

    def start(self, sent_at: float, lease_ms: float) -> None:
        if not self._has_result:
            self._extend(self.call, sent_at, lease_ms)
        if self._is_plain:
            self.call.state = "running"
        elif self.is_live(self._now, CALL):
            self._run(self.call)
        else:
            self._renew_late(self.call)

    def begin(self, id: str, kind: Kind, is_optional: bool, is_beside: bool, is_enclosed: bool) -> None:
        """`is_beside`: not from the function's own task or thread. `is_enclosed`: from another step's function."""
        if self.is_closed:
            return self._actions.append(Action("reject", id, "closed"))
        if (is_inside := is_enclosed and kind != "link") or id in self.begun:
            return self._reject(id, "inside" if is_inside else "repeated")
        if self._expected not in (None, id):
            return self._reject(id, "unexpected")
        self._expected = None
        self.is_parallel |= not is_enclosed and (is_beside or bool(self.steps))
        self._has_left_steps |= self._end is not None
        self.begun.add(id)
        if kind == "link":
            self._links.add(id)
        for other in self.steps.values():
            if other.state == "waiting" and not other.lease_ms:
                other.state = "queued"  # It is no longer the attempt's last step.
        self.steps[id] = step = Step(id, kind, is_optional, is_enclosed)
        self._moved_at = self._now
        if self._has_lost_race(step):
            step.state, step.retry_at = "blocked", self._now + PARALLEL_ORDER_WAIT_MS
        elif step.is_read and self._needs_no_claim(id):
            if self._now < self.call.last_start_at and not (self.failure or self._is_handing_over):
                self._reached += (id,) * (id in self._open_reads)
                self._run(step)

    def added(self, id: str, is_in_map: bool) -> None:
        """Answers whether this call takes a step that a deploy has added.

        The answer depends on the steps that have begun so far. The guards make that the same point in every attempt.
        """
        if self.is_closed:
            return self._actions.append(Action("reject", id, "closed"))
        if is_in_map or any(not one.is_abandoned for one in self.steps.values()):
            return self._reject(id, "beside")
        if id in self._asked or id in self.begun:
            return self._reject(id, "asked")
        if self._expected:
            return self._reject(id, "unexpected")
        self._asked.add(id)
        if id in self._earlier:
            self._expected = id
        elif not self._has_result:
            if self._may_lack_steps:
                return self._reject(id, "restored")
            self._expected = id if self._earlier <= self.begun else None
        self._actions.append(Action("answer", id, "yes" if self._expected else "no"))

    def ended(self, id: str, ending: Ending, can_wait: bool) -> None:
        """`can_wait`: the result is small enough to travel with the next write, and proves nothing about a restore."""
        step, self._moved_at = self.steps[id], self._now
        step.ending, step.state = ending, "ended" if step.lease_ms else "queued"
        if ending in ("no_effect", "error"):
            if not step.is_optional:
                self._fail("error", id)
        elif ending == "later":
            self._postpone(step)
        elif ending == "paused":
            self._fail("hand_over" if self._is_handing_over else "lease", id)
        elif ending != "needs_person" and can_wait and self._carries and len(self.steps) == 1 and not self.failure:
            if not step.lease_ms and len(self._reads) < READS_MAX:
                self._reads += (id,)
                self._make_ready(step)
            elif self._now < step.last_start_at:
                self._held, self._held_until = id, self._now + HOLD_MS
                self._make_ready(step)

    def checked(self, id: str, finding: Finding, is_settled: bool, may_send: bool) -> None:
        """A step's check has run in place of its function. The grant says whether a "no" counts by now."""
        step, ending = self.steps[id], _UNSETTLED[finding]
        if is_settled and (finding == "refused" or (finding == "not_found" and not may_send)):
            ending = "absent" if finding == "not_found" else "refusal"
        elif may_send and finding in ("not_found", "undecided") and self._now < step.last_start_at:
            return self._run(step)
        step.is_checked = True
        self.ended(id, ending, False)

    def abandoned(self, id: str) -> None:
        """A refusal has made a read pointless. If it waits, it is recorded as declined, so no replay resumes it."""
        if (step := self.steps.get(id)) and step.is_read and step.ending == "later" and not self.failure:
            step.ending, self._moved_at = "refusal", self._now
            if step.state == "waiting":
                step.state = "ended" if step.lease_ms else "queued"

    def answered(self, id: str, answer: Answer, ms: float = 0) -> None:
        """`ms` is the length of a lease, or how long the store says to wait."""
        write, sent_at = self._writes.pop(id)
        if answer == "invalid":
            answer, self._is_invalid = "refused", self._is_invalid or not write.after
        step = self.call if id == CALL else self.steps.get(id)
        if step and step.state == "claiming":
            step.state = "queued"
        if step and answer == "ok" and write.what in ("claim", "renew"):
            self._extend(step, sent_at, ms)
        if answer != "in_progress":
            self._moved_at = self._now
        if write.what == "replay":
            self._reached += (id,)
        elif answer not in ("lost", "refused"):
            self._reached = self._reached[len(write.reached) :]
        if write.after and answer == "refused":
            self._must_flush = True  # Either part may be at fault, so each goes alone.
            return
        if held := self._held if write.after or id == self._held else None:
            self._held, self._held_until, self._must_flush = None, inf, False
            if answer == "lost":
                self._actions.append(Action("queue", held, "complete"))
        if id == held or not step:
            if answer != "ok":
                self._fail("store", id)
        elif self._is_plain:
            self._plain_answered(write, answer)
        elif id == CALL:
            self._call_answered(write, answer)
        elif write.what in ("claim", "renew", "replay"):
            self._claim_answered(step, write, answer, ms)
        else:
            self._report_answered(step, write, answer)

    def renewed(self, id: str, answer: Answer, sent_at: float, lease_ms: float) -> None:
        step = self.call if id == CALL else self.steps.get(id)
        if not step or step.state not in ("running", "waiting", "ended"):
            return
        if answer == "ok":
            self._extend(step, sent_at, lease_ms)
        elif answer == "lost":
            step.renew_at = self._now + PAUSE_MS_MIN
        else:
            step.last_start_at = -inf

    def cancelled(self, id: str) -> None:
        """The function has stopped waiting for a step. If that was running, it has been interrupted."""
        if not (step := self.steps.get(id)):
            return self._fail("cancelled", id)
        # Every attempt reacts to a result in the same way. It may not do so to a timer.
        reacts_to, step.is_abandoned = None if step.is_abandoned else self._given, True
        if reacts_to and step.is_read:
            if step.state == "running" and step.lease_ms:
                self._run(step)  # The store wants a result for each step that it has granted.
            elif self._takes_reads and self._is_new(id) and step.state in ("running", "queued"):
                self._drop(step)
            elif step.state == "running":
                step.state = "queued"  # An earlier attempt has been granted it.
            elif step.state == "blocked" and self._has_lost_race(step):
                self._drop(step)
            else:
                self.abandoned(id)
        elif reacts_to == "refusal" and step.state in ("queued", "blocked", "declined"):
            self._drop(step)
        else:
            self._fail("cancelled", id)
            if step.state == "running":
                self.ended(id, "error", False)

    def failed(self) -> None:
        """An error that must end the attempt even if the function catches it, such as the use of a missing result."""
        if not self.is_closed:
            self._fail("error", CALL)

    def returned(self, end: Literal["result", "error", "code", "interrupted"]) -> None:
        """A refusal is a `result` here. `code` is an error that this code will always have."""
        self._end, self._has_left_steps = end, bool(self.steps)
        if end == "interrupted":
            self._fail("cancelled", CALL)
        else:
            self._settle()  # A task that was only created starts now.

    def settled(self) -> None:
        """The function's tasks have had their turns."""
        self.is_settling, self._given = False, None

    def hand_over(self) -> None:
        self._is_handing_over = True

    def slept(self, ms: float) -> None:
        """The wall clock has gained this much, so the machine may have been suspended while the store counted on."""
        self._slept_at, self._slept_ms = self._now, self._slept_ms + ms
        for step in (self.call, *self.steps.values()):
            step.shorten(self._now, ms)

    def tick(self) -> None:
        if self._held and self._now >= self._held_until and not self._must_wait():
            return self._send(Action("send", self._held, "complete"))
        step = min((self.call, *self.steps.values()), key=lambda one: one.renew_at)
        if step.renew_at <= self._now:
            step.renew_at = inf
            self._actions.append(Action("renew", step.id))

    # An attempt without steps

    def enter(self, must_begin: bool) -> None:
        """The owner wants to start an effect. With `must_begin`, it asks the store even if the claim is begun."""
        if self.is_closed:
            self._actions.append(Action("reject", CALL, "closed"))
        elif (self._is_staged or must_begin) and not self._has_result:
            self.may_be_begun = True  # A `begin` without an answer may have been applied.
            self._send(Action("send", CALL, "begin"))
        else:
            self._run_or_renew()

    def acted(self) -> None:
        """The owner may act without `enter`: it sends a checkpoint, or has checked the lease of a begun claim."""
        self.may_be_begun = self.has_acted = True

    def report(self, ending: PlainEnding) -> None:
        """The owner's own word is always sent, and the store judges it. The SDK's word never follows another."""
        if self.is_closed and ending in ("error", "unstarted"):
            return
        is_harmless = {"error": not self.may_be_begun, "unstarted": not self.has_acted, "no_effect": True}.get(ending)
        verb, self.is_closed = "complete" if ending == "result" else "release" if is_harmless else "suspend", True
        if self._has_result:
            self._finish(_REPORTED[verb])
        else:
            self._send(Action("send", CALL, verb))

    def _run_or_renew(self) -> None:
        if self.is_live(self._now, CALL):
            self.acted()
            self._run(self.call)
        else:
            self._send(Action("send", CALL, "renew"))

    def _plain_answered(self, write: Action, answer: Answer) -> None:
        if write.what in _REPORTED:
            if answer == "lost":
                self._actions.append(write._replace(do="queue"))
            self._finish("unknown" if answer in ("lost", "refused") else _REPORTED[write.what])
        elif answer != "ok":
            if answer == "refused":
                self.call.last_start_at = -inf
            self._actions.append(Action("reject", CALL, "store"))
        elif write.what == "begin" or self.is_live(self._now, CALL):
            self._is_staged = False
            self._run_or_renew()
        else:
            self._actions.append(Action("reject", CALL, "lease"))

    # Answers

    def _claim_answered(self, step: Step, write: Action, answer: Answer, ms: float) -> None:
        if answer == "in_progress":
            step.give_up_at = min(step.give_up_at, self._now + self._patience_ms)
            step.state = "queued" if step.is_overtaken else "blocked"
            step.retry_at = min(self._now + max(ms, PAUSE_MS_MIN), step.give_up_at)
            if self._now >= step.give_up_at:
                self._fail("store", step.id)
            return
        for other in self.steps.values():
            other.is_overtaken = True
            if other.state == "blocked" and not self._has_lost_race(other):
                other.state = "queued"
        if answer == "ok":
            self._reads = self._reads[len(write.reads) :]
        if answer == "ok" and step.ending:
            step.state = "waiting" if step.ending == "later" else "ended"
        elif answer == "ok" and self._now < step.last_start_at:
            self._run(step)
        elif step.state == "late":
            step.state, step.ending = "ended", "no_effect"
            self._fail("lease", step.id)
        elif answer == "ok":
            self._renew_late(step)
        elif answer in ("result", "refusal"):
            # Somebody else has recorded it during this attempt, so only the next one knows its place.
            is_unplaced = not (step.id in self._recorded or step.is_enclosed or self._has_result)
            if is_unplaced and self.is_parallel and self._has_new_result:
                return self._fail("order", step.id)
            step.ending = "result" if answer == "result" else "refusal"
            self._make_ready(step)
        elif answer == "held" and step.is_optional:
            self._make_ready(step)
        else:
            self._fail("store", step.id)

    def _report_answered(self, step: Step, write: Action, answer: Answer) -> None:
        if answer == "lost":
            self._actions.append(write._replace(do="queue"))
        if answer == "ok" and step.ending == "absent":
            self.steps[step.id] = Step(step.id, step.kind, step.is_optional)
            self.steps[step.id].is_abandoned = step.is_abandoned
        elif answer == "ok" if write.what == "complete" else step.is_optional and answer != "lost":
            self._make_ready(step)
        else:
            step.state, step.renew_at = "failed", inf
            if answer != "ok":
                self._fail("store", step.id)
            elif step.ending == "needs_person":  # Not before, because a read had yet to be claimed.
                self._fail("error", step.id)

    def _call_answered(self, write: Action, answer: Answer) -> None:
        if write.what == "renew":
            if self._now < self.call.last_start_at:
                return self._run(self.call)
            self._fail("lease", CALL)
            self._finish("unknown")  # A worker takes over when the lease ends.
        elif write.what == "suspend":
            if answer == "lost":  # The caller gets `Pending`, so this must not free the key.
                self._actions.append(Action("queue", CALL, "suspend", ending="keep"))
            self._finish({"ok": "pending", "freed": "freed"}.get(answer, "unknown"))
        elif answer == "ok":
            self._finish("result")
        else:
            self._fail("store", CALL)
            if answer == "lost":
                self._actions.append(write._replace(do="queue"))
                self._finish("unknown")

    # What the function gets next

    def _give_next(self) -> bool:
        """Returns whether anything has changed."""
        steps, order = self.steps, self._order
        done, waiting = [], []
        for step in steps.values():
            if self.failure and step.state in ("queued", "blocked", "waiting"):
                if step.state == "waiting" and not step.lease_ms:
                    self._reads += (step.id,)
                step.state = "ended" if step.state == "waiting" and step.lease_ms else "failed"
            if step.state == "waiting":
                waiting.append(step)
            elif step.state in ("ready", "declined", "failed"):
                if step.is_enclosed or (self.failure and step.is_abandoned):
                    return self._give(step, step.state == "failed")
                done.append(step)
        self._is_barred &= bool(waiting)
        if not (done or waiting):
            return False
        if self._has_skipped and (reached := next((one for one in order if one in steps), None)):
            order.insert(0, order.pop(order.index(reached)))  # The others keep their order, and may still be reached.
        first = steps.get(order[0]) if order else None
        if first and first.state == "ready":
            if first.ending != "refusal" or first.is_optional:
                return self._give(first, False)
            first.state = "declined"
            steps[first.id] = steps.pop(order.pop(0))  # Refusals keep their order among themselves.
            self._settle()
            return True
        declined = next((one for one in done if one.state == "declined"), None)
        if declined or self.failure or (waiting and (first or not done)):
            return self._give_last(declined or (done[0] if self.failure else None), waiting, first)
        wait_ms = PARALLEL_ORDER_WAIT_MS if self.is_parallel else ORDER_WAIT_MS
        if first or self._has_skipped or not self._has_waited(wait_ms):
            return False
        self._has_skipped = True  # The store decides whether the call has diverged.
        return True

    def _give_last(self, step: Step | None, waiting: list[Step], first: Step | None) -> bool:
        """Once no other step can go on, gives a step's refusal or error, or ends the attempt for those that wait."""
        moving = ("claiming", "running", "ended") if self._is_barred else ("queued", "claiming", "running", "ended")
        is_busy = bool(first and first.state == "blocked") or any(one.state in moving for one in self.steps.values())
        if not self._is_stalled and not self._has_waited(STALL_MS if is_busy else GRACE_MS * self.is_parallel):
            return False
        self._is_stalled |= is_busy
        if not step or any(is_busy or not one.is_read for one in waiting):
            self._fail("later", waiting[0].id)
            return True
        if is_busy:
            self._fail("stalled", step.id)  # No undo can start now.
        self._is_barred = bool(waiting)
        return self._give(step, step.state != "declined")

    def _postpone(self, step: Step) -> None:
        if step.is_enclosed:
            self._fail("later", step.id)  # The enclosing step can't end before it has this error.
        elif step.is_abandoned:
            self.abandoned(step.id)
        elif step.lease_ms and not step.is_optional:
            step.state = "waiting"
        elif step.is_read and self._takes_reached and not self.failure:
            if len(self.steps) == 1 and len(self._reads) < READS_MAX:
                step.state = "waiting"  # Its wait travels with the call's, unless another step begins.
                self._settle()

    def _make_ready(self, step: Step) -> None:
        step.state, step.renew_at = "ready", inf
        if not step.is_enclosed and step.id not in self._order:
            self._order.append(step.id)
            self._has_new_result |= step.id not in self._recorded

    def _give(self, step: Step, is_error: bool) -> bool:
        what = "error" if is_error else "nothing" if step.is_optional else str(step.ending)
        self._drop(step, what)
        if self.is_parallel and self._settles:
            self._given = what
            self._settle()
        return True

    def _drop(self, step: Step, what: str = "nothing") -> None:
        del self.steps[step.id]
        if step.id in self._order:
            self._order.remove(step.id)
        self._moved_at = self._now
        self._actions.append(Action("give", step.id, what))

    # What the store gets next

    def _write_next(self) -> bool:
        """Reports come first, then replays, and then new steps. Returns whether anything has changed."""
        if self._must_flush and self._held:
            self._send(Action("send", self._held, "complete"))
            return True
        queued = []
        for step in self.steps.values():
            if step.state == "ended":
                self._send(step.report)
                return True
            if step.state == "blocked" and self._has_come(step.retry_at):
                step.state = "queued"
            if step.state == "queued" and not self._is_barred:
                if self._is_handing_over and not (step.is_enclosed or step.ending):
                    self._fail("hand_over", step.id)
                    return True
                queued.append(step)
        if not queued:
            return self._end is not None and self.call.state == "running" and self._close()
        replays = [one for one in queued if one.id in self._results]
        if self._held or self._reads or self._reached:
            del queued[1:]
        for step in replays or [one for one in queued if one.id in self._recorded] or queued:
            step.state, step.is_overtaken = "claiming", False
            self._send(Action("send", step.id, "replay") if replays else self._carrying(step.id, "claim"))
        return True

    def _carrying(self, id: str, verb: str) -> Action:
        return Action("send", id, verb, self._held, self._reads, reached=self._reached)

    def _close(self) -> bool:
        if self._end != "interrupted" and not self.is_closed:
            if self.steps or (self._has_left_steps and not self._has_waited(GRACE_MS)):
                return False
        self.is_closed = True
        if self._end != "result":
            self._fail("error", CALL)
        elif self._expected:
            self._fail("skipped", self._expected)
        if self._has_result:
            self._finish("pending" if self.failure else "result")
        elif not self.failure:
            self._send(self._carrying(CALL, "complete"))
        elif self._held and not self._takes_reached:
            self._must_flush = True
        else:
            endings = {"hand_over": "hand_over", "stalled": "keep", "order": "keep", "later": "wait"}
            ending = endings.get(self.failure[0], "hold" if self._end == "code" else None)
            if self._is_invalid or self.failure[0] == "skipped":
                ending = "hold"
            reads = self._reads if ending == "wait" and self._takes_reached else ()
            self._send(self._carrying(CALL, "suspend")._replace(reads=reads, ending=ending))
        return True

    def _reject(self, id: str, why: str) -> None:
        self._fail("misuse", id)
        self._actions.append(Action("reject", id, why))

    def _finish(self, what: str) -> None:
        self.is_closed, self.call.state, self.call.renew_at = True, "ready", inf
        self._actions.append(Action("give", CALL, what))

    def _is_new(self, id: str) -> bool:
        return id not in self._earlier and id not in self._recorded

    def _needs_no_claim(self, id: str) -> bool:
        """Whether a read may run at once. A new one is claimed while the store would find it off the path."""
        is_wanted = id in self._open_reads or (self._is_new(id) and self._earlier <= self.begun)
        return self._takes_reads and is_wanted and len(self._reads) < READS_MAX

    def _has_lost_race(self, step: Step) -> bool:
        """Whether the call got its result without this read. The store would refuse its claim."""
        return self._has_result and step.is_read and step.id not in self._recorded

    def _extend(self, step: Step, sent_at: float, lease_ms: float) -> None:
        """A request from before a sleep is older than the monotonic clock says."""
        if sent_at >= self._slept_at:
            return step.extend(sent_at, lease_ms)
        step.extend(sent_at - self._slept_ms, lease_ms)
        step.renew_at = max(step.renew_at, self._now + PAUSE_MS_MIN)

    def _must_wait(self) -> bool:
        return self.is_settling or bool(self._writes)

    def _send(self, write: Action) -> None:
        self._writes[write.step] = write, self._now
        self._actions.append(write)

    def _renew_late(self, step: Step) -> None:
        step.state, step.renew_at = "late", inf
        self._send(Action("send", step.id, "renew"))

    def _run(self, step: Step) -> None:
        step.state = "running"
        self._actions.append(Action("run", step.id))

    def _settle(self) -> None:
        if self._settles:
            self.is_settling = True
            self._actions.append(Action("settle"))

    def _fail(self, cause: Cause, id: str) -> None:
        """A step's failure replaces a wait, because the call must then be tried again soon."""
        if not self.failure or (self.failure[0] == "later" and cause in ("error", "store") and id != CALL):
            self.failure = (cause, id)

    def _has_waited(self, ms: float) -> bool:
        """Whether nothing has moved for so long."""
        return self._has_come(self._moved_at + ms)

    def _has_come(self, time: float) -> bool:
        if self._now < time:
            self.wake_at = min(self.wake_at, time)
        return self._now >= time
