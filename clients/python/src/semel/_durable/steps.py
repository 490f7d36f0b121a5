"""The public methods of steps."""

from __future__ import annotations

import asyncio
import inspect
from collections.abc import AsyncIterable, Awaitable, Callable, Coroutine, Iterable
from datetime import timedelta
from typing import Any, Optional, Protocol, TypeVar, overload

from .._attempt.protocol import STEPS_MAX
from .._introspection.private import has_unseen_error
from .._stored.step_keys import StepId
from .._transport.bridge import run_blocking
from .._values.counts import Counts
from ..errors import ConfigurationError, Declined
from ..fingerprint import Fingerprint
from .attempt import POLL_S, TURNS, Attempt
from .each import Each
from .side_by_side import Batch

T = TypeVar("T")
Item = TypeVar("Item")
Check = Optional[Callable[..., Any]]


class Transactions(Protocol):
    """A `Receipts` or an `AsyncReceipts`."""

    def _new_step(self, session: Any) -> Any: ...


class _Bulk(Each):
    def _batch(self, function: Callable[[Any], Any], items: Iterable[Any], limit: int) -> Batch:
        batch = Batch(self, function, items, limit)
        if not self._attempt.protocol.has_room(len(batch)):
            error = ConfigurationError(
                f"steps.map has {len(batch)} items, but a call has {STEPS_MAX} steps at most; use steps.each, and "
                "finish by hand any call that has already run some of these items"
            )
            self._attempt.fail(error, None)
            raise error
        return batch


class Steps(_Bulk):
    """Put each effect of a durable function in a step. Code outside steps may run again.

    A step that has finished is not run again: a retry gets its stored result. For a definite refusal, such as a
    declined card, raise `Declined`. In a loop, `id` tells the items apart, and must be the same in every attempt.

    An `optional` step returns None, and the function goes on if it fails. Put such steps last. A worker retries one
    after the call's result, but only if just optional steps began after it and nothing was declined. Otherwise a later
    step may have undone it, so a person decides.
    """

    _is_async = False

    def transaction(
        self, name: str, receipts: Transactions, function: Callable[[Any], T], *, id: StepId = None, session: Any = None
    ) -> T:
        """Calls `function(connection)` in a transaction that also stores its result, and commits it.

        Given a SQLAlchemy `session`, it uses and commits that one. The session's earlier changes are part of the
        step, so a replay discards them. An error of an after-commit hook propagates, and a retry skips the hooks.
        """
        result: T = run_blocking(self._transaction(name, id, receipts, function, session))
        return result

    @overload
    def resend(
        self,
        name: str,
        function: Callable[[str], T],
        *,
        within: float | timedelta,
        id: StepId = None,
        check: Check = None,
        settles_after: float | timedelta | None = None,
    ) -> T: ...
    @overload
    def resend(
        self,
        name: str,
        function: Callable[[str], T],
        *,
        within: float | timedelta,
        id: StepId = None,
        optional: bool,
        check: Check = None,
        settles_after: float | timedelta | None = None,
    ) -> T | None: ...
    def resend(
        self,
        name: str,
        function: Callable[[str], T],
        *,
        within: float | timedelta,
        id: StepId = None,
        optional: bool = False,
        check: Check = None,
        settles_after: float | timedelta | None = None,
    ) -> Any:
        """Calls `function(key)`, which must send `key` as its idempotency key to a provider.

        After a failure it is called again with the same key, `within` the time for which the provider remembers keys.
        A `check`, as for `once`, runs before each repeat. Its `NotFound` counts only once that time is over.
        """
        return run_blocking(
            self._resend(name, id, function, optional, within, check=check, settles_after=settles_after)
        )

    @overload
    def once(
        self,
        name: str,
        function: Callable[[], T],
        *,
        id: StepId = None,
        check: Check = None,
        settles_after: float | timedelta | None = None,
    ) -> T: ...
    @overload
    def once(
        self,
        name: str,
        function: Callable[[], T],
        *,
        id: StepId = None,
        optional: bool,
        check: Check = None,
        settles_after: float | timedelta | None = None,
    ) -> T | None: ...
    def once(
        self,
        name: str,
        function: Callable[[], T],
        *,
        id: StepId = None,
        optional: bool = False,
        check: Check = None,
        settles_after: float | timedelta | None = None,
    ) -> Any:
        """Calls `function()` at most once. After a failure the step is held until it is resolved.

        `check()` or `check(key)` can resolve it by asking the provider. It returns
        `Found(result)` or `NotFound()`, or raises `Declined` or `Later`. `NotFound` and `Declined` count only
        `settles_after` the failed attempt, which must cover the provider's lag and a pause of this process.
        """
        return run_blocking(
            self._run(name, id, function, optional, on_failure="hold", check=check, settles_after=settles_after)
        )

    @overload
    def retry(self, name: str, function: Callable[[], T], *, id: StepId = None) -> T: ...
    @overload
    def retry(self, name: str, function: Callable[[], T], *, id: StepId = None, optional: bool) -> T | None: ...
    def retry(self, name: str, function: Callable[[], T], *, id: StepId = None, optional: bool = False) -> Any:
        """For reads, ids, times and calls that are harmless to repeat. The first result that is stored counts."""
        return run_blocking(self._run(name, id, function, optional, on_failure="retry"))

    def map(self, function: Callable[[Item], T], items: Iterable[Item], *, limit: int = 8) -> list[T]:
        """Calls `function(item)` for each item, in up to `limit` threads. It is no step itself: `function` runs steps.

        It waits for all items. Then it returns their results, or raises the first `Declined`, in the items' order.
        """
        return self._batch(function, items, limit).in_threads(self._in_context)

    def each(
        self,
        name: str,
        function: Callable[[Item, str], object],
        items: Iterable[Item],
        *,
        id: Callable[[Item], StepId],
        within: float | timedelta | None = None,
        limit: int = 1,
    ) -> Counts:
        """One step that calls `function(item, key)` for any number of items, and counts them.

        Each attempt reads `items` anew, and skips those whose `id(item)` has an outcome. An item is like a `once` step,
        or with `within` like a `resend` step, but the others go on if it fails. The step ends when every item has an
        outcome. If `items` raises `Later`, the step pauses.

        Up to `limit` items run at once, each in a thread. With the default of 1, an item ends before the next is read.
        """
        counts: Counts = run_blocking(self._each(name, function, items, id, within, limit))
        return counts


class AsyncSteps(_Bulk):
    """`Steps` for an async function."""

    _is_async = True

    async def transaction(
        self,
        name: str,
        receipts: Transactions,
        function: Callable[[Any], Awaitable[T]],
        *,
        id: StepId = None,
        session: Any = None,
    ) -> T:
        """See `Steps.transaction`."""
        result: T = await self._transaction(name, id, receipts, function, session)
        return result

    async def resend(
        self,
        name: str,
        function: Callable[[str], Any],
        *,
        within: float | timedelta,
        id: StepId = None,
        optional: bool = False,
        check: Check = None,
        settles_after: float | timedelta | None = None,
    ) -> Any:
        """See `Steps.resend`."""
        return await self._resend(name, id, function, optional, within, check=check, settles_after=settles_after)

    async def once(
        self,
        name: str,
        function: Callable[[], Any],
        *,
        id: StepId = None,
        optional: bool = False,
        check: Check = None,
        settles_after: float | timedelta | None = None,
    ) -> Any:
        """See `Steps.once`."""
        return await self._run(
            name, id, function, optional, on_failure="hold", check=check, settles_after=settles_after
        )

    async def retry(self, name: str, function: Callable[[], Any], *, id: StepId = None, optional: bool = False) -> Any:
        """See `Steps.retry`."""
        return await self._run(name, id, function, optional, on_failure="retry")

    async def map(self, function: Callable[[Item], Awaitable[T]], items: Iterable[Item], *, limit: int = 8) -> list[T]:
        """See `Steps.map`. It uses tasks in place of threads."""
        return await self._batch(function, items, limit).in_tasks()

    async def each(
        self,
        name: str,
        function: Callable[[Item, str], Any],
        items: Iterable[Item] | AsyncIterable[Item],
        *,
        id: Callable[[Item], StepId],
        within: float | timedelta | None = None,
        limit: int = 1,
    ) -> Counts:
        """See `Steps.each`. It uses tasks in place of threads."""
        counts: Counts = await self._each(name, function, items, id, within, limit)
        return counts


class WatchedSteps(AsyncSteps):
    """Its methods note their coroutines, because one that is never awaited runs no code at all."""

    def __init__(self, attempt: Attempt, fingerprint: Fingerprint) -> None:
        super().__init__(attempt, fingerprint)
        self._asked: list[tuple[str, Coroutine[Any, Any, Any]]] = []
        #: The tasks in which a step was declined.
        self._declined: list[tuple[str, asyncio.Task[Any] | None]] = []

    def transaction(self, name: str, *args: Any, **options: Any) -> Coroutine[Any, Any, Any]:
        return self._ask(name, super().transaction(name, *args, **options))

    def resend(self, name: str, *args: Any, **options: Any) -> Coroutine[Any, Any, Any]:
        return self._ask(name, super().resend(name, *args, **options))

    def once(self, name: str, *args: Any, **options: Any) -> Coroutine[Any, Any, Any]:
        return self._ask(name, super().once(name, *args, **options))

    def retry(self, name: str, *args: Any, **options: Any) -> Coroutine[Any, Any, Any]:
        return self._ask(name, super().retry(name, *args, **options))

    def map(self, *args: Any, **options: Any) -> Coroutine[Any, Any, Any]:
        return self._ask("map", super().map(*args, **options))

    def each(self, name: str, *args: Any, **options: Any) -> Coroutine[Any, Any, Any]:
        return self._ask(name, super().each(name, *args, **options))

    def _ask(self, name: str, step: Coroutine[Any, Any, T]) -> Coroutine[Any, Any, T]:
        self._asked.append((name, step))
        return step

    def _note(self, error: Exception, name: str) -> None:
        super()._note(error, name)
        if isinstance(error, Declined):
            self._declined.append((name, asyncio.current_task()))

    async def _check_refusals(self) -> None:
        """Waits for the steps in tasks that the function has left behind, and raises if nobody has seen a refusal."""
        protocol, turns, in_time = self._attempt.protocol, 0, len(self._declined)
        while protocol.is_parallel and (protocol.steps or (turns := turns + 1) <= TURNS):
            turns = 0 if protocol.steps else turns
            await asyncio.sleep(POLL_S if protocol.steps else 0)
        for place, (name, task) in enumerate(self._declined):
            if task is None:
                continue
            # A task that goes on after a late refusal can no longer tell the function.
            is_too_late = place >= in_time and not task.done()
            if is_too_late or (has_unseen_error(task) and isinstance(task.exception(), Declined)):
                raise ConfigurationError(f"the step {name!r} was declined in a task that nobody awaits; await it")

    async def _check_awaited(self) -> None:
        """Raises if the function has returned without a step that it has asked for. A refusal is a reason for that."""
        for name, step in () if self._has_declined else self._asked:
            turns = 0
            while inspect.getcoroutinestate(step) == inspect.CORO_CREATED:
                if self._attempt.protocol.steps:  # A task may come to it after one of these.
                    turns = 0
                    await asyncio.sleep(POLL_S)
                elif (turns := turns + 1) <= TURNS:
                    await asyncio.sleep(0)
                else:
                    raise ConfigurationError(f"the step {name!r} was never awaited; put `await` before it")
