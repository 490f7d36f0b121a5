"""Lets a step's completion travel with the next step's claim. See "Overlapping" in conformance/steps.md."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any

from .._attempt.owner import Owner
from .._transport.asynchronous import AsyncTransport
from .._transport.bridge import running_loop
from ..errors import SemelError, Unrecorded
from ..outcome import Outcome
from ..records import Commands
from .progress import Progress


class Completions:
    """The completions that the steps of one attempt have not waited for. They run in the request's event loop."""

    def __init__(self, progress: Progress, transport: AsyncTransport) -> None:
        self._progress, self._transport = progress, transport
        self._loop = asyncio.get_running_loop()
        self.pending: dict[asyncio.Task[None], tuple[Owner, Outcome]] = {}
        self._unsent = 0

    @property
    def is_in_own_loop(self) -> bool:
        return running_loop() is self._loop

    def start(self, step: Owner, outcome: Outcome, complete: Callable[[Outcome], Awaitable[None]]) -> None:
        """Sends the completion in the next turn of the event loop."""

        async def send() -> None:
            self._unsent -= 1
            await complete(outcome)

        def finish(task: asyncio.Task[None]) -> None:
            if task.cancelled():  # A loop that shuts down may do this before the task's first step.
                step._queue("complete", {"outcome": outcome})
                step._stop_renewing()
                self._progress.unrecorded = Unrecorded(outcome, SemelError("the step's report was cancelled"))
            elif error := task.exception():
                self._progress.unrecorded = error
            del self.pending[task]

        step._reported = True
        self._unsent += 1
        # Not create_task: an eager task factory would send it before the next claim has joined.
        task = asyncio.Task(send(), name="semel-completion")
        self.pending[task] = step, outcome
        task.add_done_callback(finish)

    async def answered(self) -> None:
        """Waits for the completions so far. Cancelling this does not cancel them."""
        if self.pending:
            await asyncio.wait(list(self.pending))

    async def before_claim(self, is_optional: bool) -> None:
        """Returns when a step's claim can share the request of the completions, or else when they are recorded."""
        # The store does not free an optional step that is released, so it could not be taken back.
        may_join = not is_optional and 0 < self._unsent == len(self.pending)
        if not (may_join and await self._transport.gather_calls()):
            await self.answered()
        self._raise_if_failed()

    async def before_effect(self) -> None:
        await self.answered()
        self._raise_if_failed()

    async def repeat(self, records: Commands[Any]) -> None:
        """Sends them again for a step that cannot wait for their loop, because it blocks or runs in another one."""
        for step, outcome in self.pending.copy().values():
            await step._send(records, "complete", outcome=outcome)
        self._raise_if_failed()

    def _raise_if_failed(self) -> None:
        if self._progress.unrecorded:
            raise self._progress.unrecorded
