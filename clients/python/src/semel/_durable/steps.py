"""The public methods of steps. A durable function and a request each run them in their own way."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable, Mapping
from contextlib import AbstractContextManager, nullcontext
from datetime import timedelta
from typing import Any, Optional, Protocol, TypeVar, overload

from .._stored.step_keys import StepId
from .._transport.bridge import run_blocking
from .._values.recovery import resend_seconds
from ..errors import ConfigurationError

T = TypeVar("T")
Item = TypeVar("Item")
Check = Optional[Callable[..., Any]]
S = TypeVar("S", bound="_Steps")


class Transactions(Protocol):
    """A `Receipts` or an `AsyncReceipts`."""

    def _new_step(self, session: Any) -> Any: ...
    def _claimed(self, client: Any) -> Any: ...


class _Steps:
    """Passes each step on to a request's claim. The steps of a durable function override that."""

    _is_async: bool

    def __init__(self, claim: Any) -> None:
        self._claim = claim
        self._of_request = claim._steps(self._is_async)

    @classmethod
    def of(cls: type[S], request: Any) -> S:
        """The steps of a Django, Flask or Starlette request, a WSGI environ or an ASGI scope."""
        found = (getattr(request, name, None) for name in ("META", "environ", "scope"))
        context = next((one for one in found if one is not None), request)
        claim = context.get("semel.claim") if isinstance(context, Mapping) else None
        if claim is None or claim._progress is None:
            raise ConfigurationError(
                "this request has no steps; set steps=True on its route, or list its path in steps"
            )
        return cls(claim)

    def label(self, name: str, value: object) -> None:
        """Adds a label, such as an order number, by whose value `semel find` finds the request. See `Claim.label`."""
        self._claim.label(name, value)

    def _in_context(self) -> AbstractContextManager[object]:
        return nullcontext()

    async def _resend(
        self,
        name: str,
        item: StepId,
        function: Callable[[str], Any],
        is_optional: bool,
        within: float | timedelta,
        **check: Any,
    ) -> Any:
        return await self._run(
            name, item, function, is_optional, on_failure="resend", resend_for_s=resend_seconds(within), **check
        )

    async def _run(
        self,
        name: str,
        item: StepId,
        function: Callable[..., Any],
        is_optional: bool,
        *,
        on_failure: str,
        resend_for_s: int | None = None,
        check: Check = None,
        settles_after: float | timedelta | None = None,
    ) -> Any:
        if check is not None or settles_after is not None:
            raise ConfigurationError(f"the step {name!r} has a check, which works only in a durable function")
        return await self._of_request._run(
            name, item, function, is_optional, on_failure=on_failure, resend_for_s=resend_for_s
        )

    async def _transaction(
        self, name: str, item: StepId, receipts: Transactions, function: Callable[[Any], Any], session: Any
    ) -> Any:
        return await self._of_request._transaction(name, item, receipts, function, session)


class Steps(_Steps):
    """Put each effect of a request in a step. Code outside steps may run again.

    A step that has finished is not run again: a retry gets its stored result. For a definite refusal, such as a
    declined card, raise `Declined`. In a loop, `id` tells the items apart, and must be the same in every attempt.

    If an `optional` step fails, it returns None and waits in the queue, and the request goes on. In a durable
    function it always returns None.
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

        In a durable function, `check()` or `check(key)` can resolve it by asking the provider. It returns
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
        from .side_by_side import Batch

        return Batch(self, function, items, limit).in_threads(self._in_context)


class AsyncSteps(_Steps):
    """`Steps` for an async handler."""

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
        from .side_by_side import Batch

        return await Batch(self, function, items, limit).in_tasks()
