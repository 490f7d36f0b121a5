"""A circuit breaker for claims. See "A store that is down" in conformance/clients/README.md."""

from __future__ import annotations

import copy
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

from ..errors import NONE, Lost, Refused, SemelError, TimedOut, Unreachable, _OlderNode
from .bridge import resolved
from .nodes import Nodes

#: Longer than an election with a split vote.
DOWN_AFTER_S = 4.0
#: A client with a longer time limit has asked to wait that long.
USUAL_DEADLINE_S = 15.0
#: A failure this long ago says nothing about the store.
FORGET_AFTER_S = 10.0
#: For how long after its start other claims wait for a probe.
PROBE_WAIT_S = 0.05
POLL_S = 0.005
SILENT_AFTER_S = 0.5

#: Its start and deadline. The deadline frees the place of a probe that a fork left in the parent.
Probe = tuple[float, float]


def is_failure(error: SemelError) -> bool:
    if isinstance(error, Refused):
        return (
            error.code in ("unavailable", "result_unknown")
            and error.leader is None
            and not isinstance(error, _OlderNode)
        )
    return isinstance(error, (Unreachable, Lost, TimedOut))


class Outage:
    """The failures since the store last answered. Nothing that can switch greenlets happens under the lock."""

    def __init__(self, nodes: Nodes, deadline_s: Callable[[], float]) -> None:
        self._nodes, self._deadline_s = nodes, deadline_s
        self._lock = threading.Lock()
        #: The times of the first and the latest failure.
        self._failures: tuple[float, float] | None = None
        self._refusal: Refused | None = None
        self._probe: Probe | None = None
        self._answered_at = 0.0

    @property
    def is_down(self) -> bool:
        if (failures := self._failures) is None:
            return False
        (first, latest), deadline_s = failures, self._deadline_s()
        is_current = self._running_probe() is not None or time.monotonic() - latest < FORGET_AFTER_S
        return is_current and latest - first >= (deadline_s if deadline_s > USUAL_DEADLINE_S else DOWN_AFTER_S)

    def stalls(self, sent_at: float) -> bool:
        """Whether a call is waiting because of the store: tries fail, or none has been answered since it was sent."""
        is_silent = self._answered_at < sent_at < time.monotonic() - SILENT_AFTER_S
        return is_silent or (self._failures is not None and self._failures[1] > sent_at)

    @property
    def node_count(self) -> int:
        return len(self._nodes)

    def ends_claim(self, failures: int) -> bool:
        return failures >= len(self._nodes) and self.is_down

    async def observe(self, attempt: Callable[[], Any]) -> Any:
        """Makes one try of any call. It does what `observing` does, without the cost of a generator."""
        started = time.monotonic()
        try:
            if type(answer := attempt()) is not dict:
                answer = await resolved(answer)
        except SemelError as error:
            self._note(started, error)
            raise
        self._note(started, None)
        return answer

    @contextmanager
    def observing(self) -> Iterator[None]:
        """Surrounds one try of any call."""
        started = time.monotonic()
        try:
            yield
        except SemelError as error:
            self._note(started, error)
            raise
        self._note(started, None)

    def _note(self, started: float, error: SemelError | None) -> None:
        if error is not None and is_failure(error):
            self._failed(started, error)
        elif error is None or (isinstance(error, Refused) and error.leader is None):
            self._failures, self._answered_at = None, time.monotonic()

    async def admit(self, give_up: float, sleep: Callable[[float], Any]) -> Probe | None:
        """Raises if a new claim may not be sent. If the claim is the probe, pass the result to `end_probe` after it."""
        if not self.is_down:
            return None
        own = (time.monotonic(), give_up)
        with self._lock:
            probe = self._probe = self._running_probe() or own
        if probe is own:
            return own
        while self._probe is probe and self.is_down and time.monotonic() < probe[0] + PROBE_WAIT_S:
            await resolved(sleep(POLL_S))
        self.refuse_if_down()
        return None

    def refuse_if_down(self) -> None:
        if self.is_down:
            raise self._error()

    def end_probe(self, probe: Probe) -> None:
        with self._lock:
            if self._probe is probe:
                self._probe = None

    def _running_probe(self) -> Probe | None:
        probe = self._probe
        return probe if probe and time.monotonic() < probe[1] else None

    def _failed(self, started: float, error: SemelError) -> None:
        now, earlier = time.monotonic(), self._failures
        # A copy has no traceback, which would keep the request alive.
        self._refusal = copy.copy(error) if isinstance(error, Refused) and error.effect == NONE else None
        self._failures = (earlier[0] if earlier and started - earlier[1] < FORGET_AFTER_S else now, now)

    def _error(self) -> SemelError:
        if (refusal := copy.copy(self._refusal)) is None:
            return Unreachable(self._nodes.current().endpoint, "no node has answered for several seconds")
        refusal.attempt_id = refusal.index = None  # They belong to another call.
        return refusal
