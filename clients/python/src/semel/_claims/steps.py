"""Runs each effect of a request as a record of its own. The store decides what may run; see conformance/steps."""

from __future__ import annotations

import inspect
import logging
from collections.abc import Awaitable, Callable, Iterator, Mapping
from contextlib import contextmanager
from datetime import timedelta
from typing import Any, Protocol, TypeVar, overload

from .._contract.failures import note_step_error
from .._results import DECLINED, NOT_STORED, Done, not_stored, result_of
from .._transport.bridge import resolved, run_blocking
from .._values.codec import register_result_of
from .._values.recovery import resend_seconds
from .._values.step_names import StepId, step_key
from .._values.unusable import Unusable
from ..errors import (
    ConfigurationError,
    Declined,
    Indeterminate,
    InProgress,
    NoEffect,
    NotStored,
    OwnershipLost,
    SemelError,
    Unrecorded,
)
from ..fingerprint import Fingerprint
from ..outcome import Outcome
from .completions import Completions
from .owner import Owner, proves_no_effect
from .refusals import body_of, outcome_of_refusal, outcome_without_body, raise_if_declined
from .writes import joining_writes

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
    _is_durable = False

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
        self,
        name: str,
        item: StepId,
        function: Callable[..., Any],
        is_optional: bool = False,
        sends_labels: bool = True,
    ) -> Iterator[tuple[str, dict[str, Any], Callable[..., Any]]]:
        """Checks a step before it has any effect. Yields its key, its claim's options, and the function to call."""
        claim = self._claim
        claim._refuse_if_cancelled()
        if claim._progress is None or claim._reported:
            raise ConfigurationError(f"the step {name!r} comes after its request has ended; call it before returning")
        if inspect.iscoroutinefunction(function) and not self._is_async:
            raise ConfigurationError(f"the step {name!r} is async; make the handler `async def`, and await the step")
        if not (self._is_durable or register_result_of(function)):
            raise ConfigurationError(f"the step {name!r} returns a type that cannot be stored; return an id or a dict")
        key, sent = step_key(claim.downstream_key, item), claim._sent_claim
        labels, has_started = claim._early_labels() if sends_labels else {}, False
        options = {
            "fingerprint": [Fingerprint(one["scheme"], bytes.fromhex(one["digest"])) for one in sent["fingerprints"]],
            "tenant": claim.record.get("tenant"),
            "principal": "",
            "service": sent.get("service"),
            "begun": True,
            "_step_of": {"record": claim.record, "fence": claim.fence, "optional": is_optional, **labels},
        }

        def start(*arguments: Any) -> Any:
            nonlocal has_started
            has_started = True
            note_start()
            claim._labels.sent.update(labels.get("labels", {}))
            return function(*arguments)

        record = {"tenant": options["tenant"], "operation": name, "key": key}
        try:
            with claim._progress.step(name, key, lambda: claim._client._reports.has(record)) as note_start:
                yield key, options, start
        except SemelError as error:
            if not self._is_durable:
                note_step_error(error)
            if has_started or not isinstance(error, Indeterminate) or error.held != "passed":
                raise
            claim._progress.pass_over(name, key)
            passed = NoEffect(f"the step {name!r} has failed before, and the handler went on without it")
            proves_no_effect(passed, claim._claimed_at)  # Used up here, so that it cannot free the request's key.
            note_step_error(passed)
            raise passed from None

    def _note_effect(self) -> None:
        if self._claim._progress:
            self._claim._progress.has_acted = True

    def _encode(self, name: str, value: Any) -> Done:
        try:
            return result_of(value)
        except Exception as error:
            log.error("the result of the step %r cannot be stored, so a retry cannot use it: %s", name, error)
            return Done(not_stored(), False, value)

    def _before_commit(self, name: str, value: Any) -> Any:
        """What a transaction stores in its receipt."""
        return value

    def _decode(self, name: str, done: Done, function: Callable[..., Any]) -> Any:
        raise_if_declined(done.outcome)
        if is_testing and done.outcome == not_stored():
            raise ConfigurationError(f"the result of the step {name!r} cannot be stored; return an id or a dict")
        if done.replayed and NOT_STORED in done.outcome.headers:
            return Unusable(name)
        try:
            return done.value
        except ValueError:
            return body_of(done.outcome)

    async def _awaited(self, name: str, value: Any) -> Any:
        if inspect.iscoroutine(value) and not self._is_async:
            value.close()
            raise ConfigurationError(f"the step {name!r} returned a coroutine; make the handler `async def`")
        return await resolved(value) if self._is_async else value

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
            has_started = True
            may_have_acted = method["on_failure"] != "retry"
            may_wait, claim._waits_for_commit = claim._waits_for_commit and may_have_acted, False
            try:
                with joining_writes() as joined:
                    value = start(claim.downstream_key) if method["on_failure"] == "resend" else start()
                # A rollback undoes only what the step wrote in the application's transaction. A replay would lose that.
                claim._waits_for_commit = may_wait and bool(joined)
                return self._encode(name, await self._awaited(name, value))
            except Declined as refusal:
                return Done(outcome_of_refusal(refusal), False)
            except NoEffect:
                may_have_acted = False
                raise
            finally:
                if may_have_acted:
                    self._note_effect()

        with self._step(name, item, function, is_optional) as (key, options, start):
            await self._before_claim(options, is_optional)
            try:
                done = await self._claim_and_call(name, key, {**options, **method}, call)
            except Exception as error:
                if isinstance(error, OwnershipLost) and not has_started:
                    await self._claim._explain_loss(self._client.records, error)
                is_held = isinstance(error, Indeterminate) and error.reason == "restored" and not has_started
                if is_held and not is_optional and self._claim._progress:
                    self._claim._progress.held = name
                # Otherwise the step may not be in the queue, and would be lost.
                is_queued = has_started or isinstance(error, (Indeterminate, InProgress, NotStored))
                if isinstance(error, Indeterminate) and error.held in ("diverged", "stopped") and not has_started:
                    raise
                if self._is_durable and isinstance(error, Unrecorded if has_started else InProgress):
                    raise
                if not (is_optional and is_queued):
                    raise
                log.warning("the request goes on without its optional step %r: %r", name, error)
                return None
        return None if is_optional and DECLINED in done.outcome.headers else self._decode(name, done, function)

    async def _claim_and_call(
        self, name: str, key: str, options: Mapping[str, Any], call: Callable[[Owner], Awaitable[Done]]
    ) -> Done:
        try:
            once = await resolved(self._client.claim(name, key, **options))
        except NotStored as error:
            if options["_step_of"]["optional"]:
                raise
            return Done(outcome_without_body(error), True)
        if once.claim is None:
            return Done(once.outcome, True)
        done = await _own(once.claim, call)
        # The store may have taken it without its body.
        return Done(once.claim.outcome, False) if self._is_durable and once.claim.outcome else done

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

        async def call(connection: Any) -> Any:
            value = self._before_commit(name, await self._awaited(name, start(connection)))
            self._note_effect()  # Even a commit that fails may have taken effect.
            return value

        with self._step(name, item, function) as (key, options, start):
            await self._before_claim(options)
            own = {"session": session, "_replayed_rows": self._claim._progress and self._claim._progress.replayed_rows}
            try:
                done = await receipts._step(self._client, name, key, call, {**options, **own})
            except OwnershipLost as error:
                await self._claim._explain_loss(self._client.records, error)
                raise
            except Exception as error:
                if isinstance(error, Unrecorded) and self._claim._progress:
                    self._claim._progress.unrecorded = error
                await self._after_transaction(options)
                raise
            await self._after_transaction(options)
        self._note_effect()
        return self._decode(name, done, function)

    async def _after_transaction(self, options: Mapping[str, Any]) -> None:
        """After a restore, the step's report may have shown that the request is new, so a refusal can be recorded."""
        if self._claim.on_failure == "resend" and not self._is_durable:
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
        if claim.on_failure == "retry" and not claim._reported:
            await claim._try_free(f"the step is harmless to repeat: {claim._describe(error)}")
        await claim._exit(error)
        raise
    return done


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

    @overload
    def retry(self, name: str, function: Callable[[], T], *, id: StepId = None) -> T: ...
    @overload
    def retry(self, name: str, function: Callable[[], T], *, id: StepId = None, optional: bool) -> T | None: ...
    def retry(self, name: str, function: Callable[[], T], *, id: StepId = None, optional: bool = False) -> Any:
        """For reads, ids, times and calls that are harmless to repeat. The first result that is stored counts."""
        return run_blocking(self._run(name, id, function, optional, on_failure="retry"))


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

    async def retry(self, name: str, function: Callable[[], Any], *, id: StepId = None, optional: bool = False) -> Any:
        """See `Steps.retry`."""
        return await self._run(name, id, function, optional, on_failure="retry")


def replay(outcome: Outcome, options: Mapping[str, Any]) -> Done:
    """What `run` gives a retry."""
    if options.get("_steps"):
        raise_if_declined(outcome)
    return Done(outcome, True)


def in_steps(kind: type[_Steps], handler: Callable[[Any], Any], options: dict[str, Any]) -> Callable[[Any], Any]:
    """If the options of a `run` ask for steps, turns them into those of its claim. Returns that claim's handler."""
    if not options.pop("steps", False):
        return handler
    if given := [name for name in ("on_failure", "on_lapse", "resend_for_s") if options.get(name) is not None]:
        raise ConfigurationError(f"{given[0]} does not apply with steps=True, because each step has its own; remove it")
    options.update(_steps=True, begun=True)
    return lambda claim: handler(kind(claim))
