"""The driver's state for one step or for the call, with the queue of actions on which its thread or task waits."""

from __future__ import annotations

import asyncio
import contextlib
import threading
import time
from collections.abc import Awaitable, Callable
from typing import Any

from .._attempt.ambient import is_own_thread, return_to_pool
from .._attempt.protocol import Action, Ending, Finding
from ..errors import Later, NeedsPerson
from ..outcome import Outcome
from ..records import Answer
from .host import Host


class Lane:
    """The thread or task that waits for a step also sends its writes, so plain code needs no other."""

    #: Runs the step's function, and sets `outcome` or `error`.
    work: Callable[[Lane], Awaitable[Ending]]
    check: Callable[[Lane], Awaitable[Finding]] | None = None
    #: The step's claim.
    claim: Answer
    outcome: Outcome | None = None
    error: BaseException | None = None
    #: For a transaction step: its database's side, and what that has found.
    transaction: Any = None
    receipt_fence: str | None = None
    is_fenced = False
    #: Whether its function has called a durable function.
    has_links = False
    #: Why it waits. If it is abandoned, its `outcome` is recorded instead.
    later: Later | None = None
    #: What its function or its check has raised to hold the call.
    needs_person: NeedsPerson | None = None
    is_counted = False
    _wake: Callable[[], object] | None = None

    def __init__(self, host: Host, id: str, record: Answer) -> None:
        self.host, self.id, self.record, self.since = host, id, record, time.monotonic()
        #: The last answer to its claim.
        self.grant: Answer = {}
        self.actions: list[Action] = []

    def count(self, result: str) -> None:
        """Emits its one `run` event."""
        if not self.is_counted:
            self.is_counted = True
            self.host.blocking._telemetry.emit("run", "run", self.record["operation"], result, self.since)

    def tell(self, action: Action) -> None:
        self.actions.append(action)
        if wake := self._wake:
            with contextlib.suppress(RuntimeError):  # Its event loop is closed.
                wake()

    async def wait(self, timeout_s: float | None = None) -> None:
        """Waits for an action. Only a thread takes a time-out."""
        try:
            if self.host.runner:
                loop, thread, event = asyncio.get_running_loop(), threading.get_ident(), asyncio.Event()
                self._wake = lambda: (
                    event.set() if threading.get_ident() == thread else loop.call_soon_threadsafe(event.set)
                )
                if not self.actions:
                    await event.wait()
            else:
                if is_own_thread.get():
                    return_to_pool()
                signal = threading.Event()
                self._wake = signal.set
                if not self.actions:
                    signal.wait(timeout_s)
        finally:
            self._wake = None
