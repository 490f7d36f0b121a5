"""Connects the protocol to the clocks and the timer, for an attempt with or without steps."""

from __future__ import annotations

import abc
import logging
import threading
import time
from collections.abc import Callable, Mapping
from math import inf
from typing import Any

from .._transport.bridge import resolved, run_blocking
from .._transport.telemetry import continuing
from ..errors import SemelError, ends_ownership
from ..records import Answer, Commands
from .protocol import Action, Protocol
from .runner import ClaimSession

log = logging.getLogger("semel")

RENEWAL_TIMEOUT_S_MIN = 1.0
#: The two clocks are read one after the other, so a smaller change between them means nothing.
SLEEP_S_MIN = 0.1


class Clock:
    """Notices a sleep of the machine, in which the monotonic clock may stand still. Create it before the claim."""

    def __init__(self) -> None:
        wall_s, self.started_at = time.time(), time.monotonic()
        self._lead_s = wall_s - self.started_at

    def read(self) -> tuple[float, float]:
        """The monotonic time, and what the wall clock has gained on it since the last call, in milliseconds."""
        wall_s, now_s = time.time(), time.monotonic()
        if abs(change_s := wall_s - now_s - self._lead_s) <= SLEEP_S_MIN:
            return now_s * 1000, 0
        self._lead_s += change_s
        return now_s * 1000, max(change_s, 0) * 1000


class Driver(abc.ABC):
    """Any thread may report an event. Nothing waits for I/O under the lock."""

    _timer, _timer_at = 0, inf

    def __init__(self, client: ClaimSession, protocol: Protocol, clock: Clock) -> None:
        self._client, self._protocol, self._clock, self._lock = client, protocol, clock, threading.Lock()
        self._trace: Mapping[str, str] = {}

    @abc.abstractmethod
    def _grant_of(self, id: str) -> tuple[Answer, Mapping[str, Any]]:
        """The record and the grant of the attempt itself, or of a step."""

    @abc.abstractmethod
    def _tell(self, event: Callable[..., None], *details: Any) -> list[Action]:
        """Calls `_handle` under the lock, and returns the actions that are left to its caller."""

    def _handle(self, event: Callable[..., None], details: tuple[Any, ...]) -> list[Action]:
        protocol, (now, slept_ms) = self._protocol, self._clock.read()
        if slept_ms:
            actions = protocol.handle(now, Protocol.slept, slept_ms) + protocol.handle(now, event, *details)
        else:
            actions = protocol.handle(now, event, *details)
        if protocol.wake_at != self._timer_at or event is Protocol.tick:
            self._set_timer(protocol.wake_at)
        return actions

    def _is_live(self, id: str) -> bool:
        self._tell(_nothing)
        return self._protocol.is_live(time.monotonic() * 1000, id)

    async def _confirm(self, id: str, records: Commands[Any]) -> None:
        """Renews a lease that may have lapsed, and raises if that fails."""
        if not self._is_live(id):
            await self._renew(id, records)

    async def _renew(self, id: str, records: Commands[Any]) -> None:
        sent_at = time.monotonic() * 1000
        try:
            lease_ms = await self._send_renewal(id, records)
        except SemelError as error:
            self._tell(Protocol.renewed, id, "refused" if ends_ownership(error) else "lost", sent_at, 0)
            raise
        self._tell(Protocol.renewed, id, "ok", sent_at, lease_ms)

    async def _send_renewal(self, id: str, records: Commands[Any]) -> int:
        """A node that does not answer must leave time to try another."""
        record, grant = self._grant_of(id)
        limit_s = min(max(grant["lease_ms"] / 4000, RENEWAL_TIMEOUT_S_MIN), self._client.deadline_s)
        answer = await resolved(records.renew(record, grant["fence"], give_up=time.monotonic() + limit_s))
        return int(answer.get("lease_ms") or 0)

    def _set_timer(self, at_ms: float) -> None:
        timers, self._timer_at = self._client.renewals, at_ms
        timers.cancel(self._timer)
        if at_ms < inf:
            self._timer = timers.at(at_ms / 1000, self._tick)

    def _tick(self) -> None:
        """Runs in a thread of its own, so that a busy event loop cannot let a lease lapse."""
        with continuing(self._trace):
            for action in self._tell(Protocol.tick):
                run_blocking(self._on_timer(action, self._client.records))

    async def _on_timer(self, action: Action, records: Commands[Any]) -> None:
        try:
            await self._renew(action.step, records)
        except SemelError as error:
            log.debug("could not renew a lease: %s", error)


def _nothing(_: Protocol) -> None:
    """An event that only makes the driver read its clocks."""
