"""A bulkhead for the worker: it decides which due calls start, so that no function or call stops the others.

A call whose last attempts have lapsed is a *suspect*, because it may have killed their processes. It runs alone.
Any crash gives every running call one lapse, so those with only one start together, apart from the rest.
While other calls are due too, suspects get about half of the time.

A mailing may run for hours. So a call gives up its slot a moment after it has begun a step with items, and goes on.
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Hashable, Iterable, Sequence
from contextvars import ContextVar
from typing import NamedTuple

SLOTS = 8
#: If there are several functions, this many slots are kept for those that have none.
RESERVED = 2
#: A suspect and another call wait this long for each other, for each lapse after the first, in case one hangs.
APART_S = 10.0
APART_S_MAX = 60.0
APART_FIRST_S = 2.0
#: A step with items keeps its slot for this long, so that short ones stay within `SLOTS`.
ASIDE_AFTER_S = 1.0
#: How many calls may run without a slot. Further ones keep theirs.
ASIDE_MAX = 64

#: Tells the worker that its call has begun a step with items.
step_aside: ContextVar[Callable[[], None]] = ContextVar("semel.step_aside", default=lambda: None)


class Call(NamedTuple):
    name: Hashable
    function: Hashable
    lapses: int = 0

    @property
    def apart_s(self) -> float:
        return min((self.lapses - 1) * APART_S, APART_S_MAX) if self.lapses > 1 else APART_FIRST_S


class Slots:
    def __init__(self) -> None:
        self._lock = threading.Lock()
        #: Each call, with the time at which it started.
        self.running: dict[Call, float] = {}
        #: The running calls that have begun a step with items, each with the time at which it gives up its slot.
        self._aside: dict[Call, float] = {}
        #: The suspect that waits for the running calls to end.
        self._waiting: Call | None = None
        self._suspects_since: float | None = None
        self._others_until = float("-inf")

    def open_to(self, functions: Iterable[Hashable], now: float) -> set[Hashable]:
        """Those of the client's functions whose calls could start now."""
        every = set(functions)
        with self._lock:
            return {one for one in every if self._has_room(one, len(every), now)} if self._is_open(now) else set()

    def take(self, due: Sequence[Call], function_count: int, now: float) -> list[Call]:
        """Gives slots to the calls that may start."""
        with self._lock:
            names, taken = {one.name for one in self.running}, []
            for call in self._choose([one for one in due if one.name not in names], now) if self._is_open(now) else ():
                if self._has_room(call.function, function_count, now):
                    self.running[call] = now
                    taken.append(call)
            return taken

    def release(self, call: Call) -> None:
        with self._lock:
            self.running.pop(call, None)
            self._aside.pop(call, None)

    def step_aside(self, call: Call, now: float) -> None:
        with self._lock:
            if call in self.running:
                self._aside.setdefault(call, now + ASIDE_AFTER_S)

    def free(self, now: float) -> int:
        with self._lock:
            return SLOTS - len(self._in_slots(now))

    def _in_slots(self, now: float) -> set[Call]:
        return self.running.keys() - [call for call, at in self._aside.items() if now >= at][:ASIDE_MAX]

    def _choose(self, due: Sequence[Call], now: float) -> list[Call]:
        others = [one for one in due if not one.lapses]
        suspect = min((one for one in due if one.lapses), key=lambda one: one.lapses, default=None)
        has_waited, self._waiting, since = self._waiting, None, self._suspects_since
        is_their_turn = has_waited or (since is not None and now < since + APART_S)
        if suspect and (is_their_turn or not others) and self._is_clear_for(suspect, now):
            self._suspects_since = now if since is None else since
            return [one for one in due if one.lapses == 1] or [suspect]
        if suspect and has_waited:
            self._waiting = suspect
            return []
        if since is not None:
            self._suspects_since, self._others_until = None, now + min(now - since, APART_S_MAX)
        if suspect and now >= self._others_until:
            self._waiting, self._suspects_since = suspect, now
        return others

    def _is_open(self, now: float) -> bool:
        if any(call.lapses and now < started + call.apart_s for call, started in self.running.items()):
            return False
        return not self._waiting or self._is_clear_for(self._waiting, now)

    def _is_clear_for(self, suspect: Call, now: float) -> bool:
        return all(now >= started + suspect.apart_s for started in self.running.values())

    def _has_room(self, function: Hashable, function_count: int, now: float) -> bool:
        in_slots = self._in_slots(now)
        must_share = function_count > 1 and any(one.function == function for one in in_slots)
        return len(in_slots) < SLOTS - (RESERVED if must_share else 0)
