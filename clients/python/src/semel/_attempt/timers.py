"""Schedules the renewals of a client's leases."""

from __future__ import annotations

import heapq
import math
import os
import threading
import time
from typing import Callable, Dict, List, Optional, Tuple

from .._transport.telemetry import start_detached

#: While timers are being set, their thread looks at them this often, so that setting one need not wake it.
TICK_S = 0.02


class Renewals:
    """One thread for all claims of a client that waits for the first renewal that is due. What is due gets a thread of its
    own, so that one slow answer keeps no other lease from being renewed; a claim that ends before costs none."""

    def __init__(self) -> None:
        self._count = 0
        self._reset()

    def _reset(self) -> None:
        # gevent replaces get_ident, and a condition from before that cannot be used with its threads.
        self._process = (os.getpid(), threading.get_ident)
        self._changed = threading.Condition()
        self._due: List[Tuple[float, int]] = []
        self._wanted: Dict[int, Callable[[], None]] = {}
        self._thread: Optional[threading.Thread] = None
        self._wakes_at = 0.0

    def at(self, when: float, renew: Callable[[], None]) -> int:
        """Calls `renew` in a new thread at this time. Returns a ticket for `cancel`."""
        if (os.getpid(), threading.get_ident) != self._process:
            # Threads don't survive a fork, and the parent's claims are the parent's to renew.
            self._reset()
        with self._changed:
            self._count += 1
            # Cancelled renewals would otherwise pile up behind one that is still wanted, such as a mailing's.
            if len(self._due) > 2 * len(self._wanted):
                self._due = sorted(entry for entry in self._due if entry[1] in self._wanted)
            heapq.heappush(self._due, (when, self._count))
            self._wanted[self._count] = renew
            if self._thread is None:
                self._thread = threading.Thread(target=self._wait, name="semel-renewals", daemon=True)
                start_detached(self._thread)
            if when < self._wakes_at:
                self._wakes_at = when
                self._changed.notify()
            return self._count

    def cancel(self, ticket: int) -> None:
        """Drops a scheduled renewal, so that a finished claim costs no thread."""
        self._wanted.pop(ticket, None)

    def _wait(self) -> None:
        seen = 0
        while True:
            with self._changed:
                while self._due and self._due[0][1] not in self._wanted:
                    heapq.heappop(self._due)
                now, first = time.monotonic(), self._due[0][0] if self._due else math.inf
                if first > now:
                    self._wakes_at, seen = first if seen == self._count else min(first, now + TICK_S), self._count
                    self._changed.wait(None if self._wakes_at == math.inf else self._wakes_at - now)
                    continue
                renew = self._wanted.pop(heapq.heappop(self._due)[1], None)
            if renew is not None:
                threading.Thread(target=renew, name="semel-renewal", daemon=True).start()
