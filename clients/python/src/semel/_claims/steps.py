"""Runs each effect of a request as a record of its own. The store decides what may run; see conformance/steps."""

from __future__ import annotations

import inspect
import logging
from collections.abc import Awaitable, Callable, Iterator, Mapping
from contextlib import contextmanager
from datetime import timedelta
from typing import Any, Protocol, TypeVar, overload

from .._results import Done, not_stored, result_of
from .._transport.bridge import resolved, run_blocking
from .._values.codec import register_result_of
from .._values.recovery import resend_seconds
from .._values.step_names import StepId, step_key
from ..errors import ConfigurationError, Indeterminate, InProgress, NotStored, OwnershipLost, Unrecorded
from ..fingerprint import Fingerprint
from .completions import Completions
from .owner import Owner

T = TypeVar("T")
S = TypeVar("S", bound="_Steps")

log = logging.getLogger("semel")

#: Set by the test kit: a result that cannot be stored is then an error at once, and not only in a retry.
is_testing = False


class Transactions(Protocol):
    """A `Receipts` or an `AsyncReceipts`."""

    async def _step(
        self, client: Any, name: str, key: str, handler: Callable[[Any], Any], options: dict[str, Any]
    ) -> Done: ...


class _Steps:
    _is_async: bool

    def __init__(self, claim: Owner) -> None:
        self._claim = claim
        self._client: Any = getattr(claim, "_runner", None) if self._is_async else claim._client
        if self._client is None:
            raise ConfigurationError("AsyncSteps needs an asynchronous server or client; use Steps here")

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

    @contextmanager
    def _step(
        self, name: str, item: StepId, function: Callable[..., Any], is_optional: bool = False
    ) -> Iterator[tuple[str, dict[str, Any], Callable[..., Any]]]:
        """Checks a step before it has any effect. Yields its key, its claim's options, and the function to call."""
        claim = self._claim
        claim._refuse_if_cancelled()
        if claim._progress is None or claim._reported:
            raise ConfigurationError(f"the step {name!r} comes after its request has ended; call it before returning")
        if inspect.iscoroutinefunction(function) and not self._is_async:
            raise ConfigurationError(f"the step {name!r} is async; make the handler `async def`, and await the step")
        if not register_result_of(function):
            raise ConfigurationError(f"the step {name!r} returns a type that cannot be stored; return an id or a dict")
        key, sent = step_key(claim.downstream_key, item), claim._proof["claim"]
        options = {
            "fingerprint": [Fingerprint(one["scheme"], bytes.fromhex(one["digest"])) for one in sent["fingerprints"]],
            "tenant": claim.record.get("tenant"),
            "principal": "",
            "service": sent.get("service"),
            "begun": True,
            "_step_of": {"record": claim.record, "fence": claim.fence, "optional": is_optional},
        }
        with claim._progress.step(name, key) as note_start:

            def start(*arguments: Any) -> Any:
                note_start()
                return function(*arguments)

            yield key, options, start

    async def _before_claim(self, options: dict[str, Any], is_optional: bool = False) -> None:
        """Puts a step after the earlier completions. If it may overlap with them, its claim gets them as an option."""
        completions: Completions | None = getattr(self._claim, "_completions", None)
        if completions and self._is_async and completions.is_in_own_loop:
            await completions.before_claim(is_optional)
            options["_completions"] = None if is_optional else completions
        elif completions:
            await completions.repeat(self._client.records)
        elif self._claim._progress and self._claim._progress.unrecorded:
            raise self._claim._progress.unrecorded

    async def _run(
        self, name: str, item: StepId, function: Callable[..., Any], is_optional: bool, **method: Any
    ) -> Any:
        has_started = False

        async def call(claim: Owner) -> Done:
            nonlocal has_started
            # No rollback of the application's undoes this effect.
            has_started, claim._waits_for_commit = True, False
            value = start(claim.downstream_key) if method["on_failure"] == "resend" else start()
            if inspect.iscoroutine(value) and not self._is_async:
                value.close()
                raise ConfigurationError(f"the step {name!r} returned a coroutine; make the handler `async def`")
            return _result(name, await resolved(value) if self._is_async else value)

        with self._step(name, item, function, is_optional) as (key, options, start):
            await self._before_claim(options, is_optional)
            try:
                once = await resolved(self._client.claim(name, key, **options, **method))
                done = Done(once.outcome, True) if once.claim is None else await _own(once.claim, call)
            except Exception as error:
                if isinstance(error, OwnershipLost) and not has_started:
                    await self._claim._explain_loss(self._client.records, error)
                is_held = isinstance(error, Indeterminate) and error.reason == "restored" and not has_started
                if is_held and not is_optional and self._claim._progress:
                    self._claim._progress.held = name
                # Otherwise the step may not be in the queue, and would be lost.
                is_queued = has_started or isinstance(error, (Indeterminate, InProgress, NotStored))
                if not (is_optional and is_queued):
                    raise
                log.warning("the request goes on without its optional step %r: %r", name, error)
                return None
        if is_testing and done.outcome == not_stored():
            raise ConfigurationError(f"the result of the step {name!r} cannot be stored; return an id or a dict")
        return _value(done)

    async def _resend(
        self, name: str, item: StepId, function: Callable[[str], Any], is_optional: bool, within: float | timedelta
    ) -> Any:
        return await self._run(
            name, item, function, is_optional, on_failure="resend", resend_for_s=resend_seconds(within)
        )

    async def _transaction(
        self, name: str, item: StepId, receipts: Transactions, function: Callable[[Any], Any], session: Any
    ) -> Any:
        if getattr(receipts, "_is_async", None) is not self._is_async:
            kind = "AsyncReceipts" if self._is_async else "Receipts"
            raise ConfigurationError(f"the step {name!r} needs a semel.receipts.{kind} as its second argument")
        with self._step(name, item, function) as (key, options, start):
            await self._before_claim(options)
            try:
                done = await receipts._step(self._client, name, key, start, {**options, "session": session})
            except OwnershipLost as error:
                await self._claim._explain_loss(self._client.records, error)
                raise
            except Exception as error:
                if isinstance(error, Unrecorded) and self._claim._progress:
                    self._claim._progress.unrecorded = error
                await self._after_transaction(options)
                raise
            await self._after_transaction(options)
            return _value(done)

    async def _after_transaction(self, options: Mapping[str, Any]) -> None:
        """After a restore, the step's report may have shown that the request is new, so a refusal can be recorded."""
        if self._claim.on_failure == "resend":
            if completions := options.get("_completions"):
                await completions.answered()
            await self._claim._refresh_method(self._client.records)


async def _own(claim: Owner, call: Callable[[Owner], Awaitable[Done]]) -> Done:
    await claim._start()
    try:
        done = await call(claim)
        await claim._complete_or_omit(done.outcome)
    except GeneratorExit:
        claim._stop_renewing()  # The coroutine is being destroyed and cannot await.
        raise
    except BaseException as error:
        await claim._exit(error)
        raise
    return done


def _result(name: str, value: Any) -> Done:
    try:
        return result_of(value)
    except Exception as error:
        log.error("the result of the step %r cannot be stored, so a retry could not go on after it: %s", name, error)
        return Done(not_stored(), False, value)


def _value(done: Done) -> Any:
    """A person who resolves a step may give it any body, or none."""
    try:
        return done.value
    except ValueError:
        return (done.outcome.body or b"").decode(errors="replace") or None


class Steps(_Steps):
    """Put each effect of a request in a step. Code outside steps may run again.

    A step that has finished is not run again: a retry gets its stored result. So return a definite refusal, such as a
    declined card, as a result. In a loop, `id` tells the items apart, and must be the same in every attempt.

    If an `optional` step fails, it returns None and waits in the queue, and the request goes on.
    """

    _is_async = False

    def transaction(
        self, name: str, receipts: Transactions, function: Callable[[Any], T], *, id: StepId = None, session: Any = None
    ) -> T:
        """Calls `function(connection)` in a transaction that also stores its result, and commits it.

        Given a SQLAlchemy `session`, it uses and commits that one.
        """
        result: T = run_blocking(self._transaction(name, id, receipts, function, session))
        return result

    @overload
    def resend(self, name: str, function: Callable[[str], T], *, within: float | timedelta, id: StepId = None) -> T: ...
    @overload
    def resend(
        self, name: str, function: Callable[[str], T], *, within: float | timedelta, id: StepId = None, optional: bool
    ) -> T | None: ...
    def resend(
        self,
        name: str,
        function: Callable[[str], T],
        *,
        within: float | timedelta,
        id: StepId = None,
        optional: bool = False,
    ) -> Any:
        """Calls `function(key)`, which must send `key` as its idempotency key to a provider.

        After a failure it is called again with the same key, `within` the time for which the provider remembers keys.
        """
        return run_blocking(self._resend(name, id, function, optional, within))

    @overload
    def once(self, name: str, function: Callable[[], T], *, id: StepId = None) -> T: ...
    @overload
    def once(self, name: str, function: Callable[[], T], *, id: StepId = None, optional: bool) -> T | None: ...
    def once(self, name: str, function: Callable[[], T], *, id: StepId = None, optional: bool = False) -> Any:
        """Calls `function()` at most once. After a failure the step is held until it is resolved."""
        return run_blocking(self._run(name, id, function, optional, on_failure="hold"))


class AsyncSteps(_Steps):
    """`Steps` for an async handler. Steps may run side by side, as in `asyncio.gather`."""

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
    ) -> Any:
        """See `Steps.resend`."""
        return await self._resend(name, id, function, optional, within)

    async def once(self, name: str, function: Callable[[], Any], *, id: StepId = None, optional: bool = False) -> Any:
        """See `Steps.once`."""
        return await self._run(name, id, function, optional, on_failure="hold")


def in_steps(kind: type[_Steps], handler: Callable[[Any], Any], options: dict[str, Any]) -> Callable[[Any], Any]:
    """If the options of a `run` ask for steps, turns them into those of its claim. Returns that claim's handler."""
    if not options.pop("steps", False):
        return handler
    if given := [name for name in ("on_failure", "on_lapse", "resend_for_s") if options.get(name) is not None]:
        raise ConfigurationError(f"{given[0]} does not apply with steps=True, because each step has its own; remove it")
    options.update(_steps=True, begun=True)
    return lambda claim: handler(kind(claim))
