"""Runs each effect of a request as a record of its own. The store decides what may run; see conformance/steps."""

from __future__ import annotations

import inspect
import logging
from collections.abc import Awaitable, Callable, Iterator, Mapping
from contextlib import contextmanager
from typing import Any

from .._attempt.answers import body_of, outcome_of_refusal, outcome_without_body, proves_no_effect, raise_if_declined
from .._attempt.orm_writes import joining_writes
from .._attempt.owner import Owner
from .._durable.steps import AsyncSteps, Steps, Transactions
from .._http.contract.failures import note_step_error
from .._stored.results import DECLINED, NOT_STORED, Done, not_stored
from .._stored.step_keys import StepId, step_key
from .._transport.bridge import resolved
from .._typed_results import result_of
from .._values.codec import register_result_of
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

log = logging.getLogger("semel")

#: Set by the test kit: a result that cannot be stored is then an error at once, and not only in a retry.
is_testing = False


class RequestSteps:
    def __init__(self, claim: Owner, is_async: bool) -> None:
        self._claim, self._is_async = claim, is_async
        self._client: Any = getattr(claim, "_runner", None) if self._is_async else claim._client
        if self._client is None:
            raise ConfigurationError("AsyncSteps needs an asynchronous server or client; use Steps here")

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
        key, sent = step_key(claim.downstream_key, item), claim._sent_claim
        labels, has_started = claim._early_labels(), False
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
        return await _own(once.claim, call)

    async def _transaction(
        self, name: str, item: StepId, receipts: Transactions, function: Callable[[Any], Any], session: Any
    ) -> Any:
        if getattr(receipts, "_is_async", None) is not self._is_async:
            kind = "AsyncReceipts" if self._is_async else "Receipts"
            raise ConfigurationError(f"the step {name!r} needs a semel.receipts.{kind} as its second argument")

        async def call(connection: Any) -> Any:
            value = await self._awaited(name, start(connection))
            self._note_effect()  # Even a commit that fails may have taken effect.
            return value

        with self._step(name, item, function) as (key, options, start):
            await self._before_claim(options)
            own = {"session": session, "_progress": self._claim._progress}
            try:
                done = await receipts._claimed(self._client)._step(name, key, call, {**options, **own})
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
        if claim.on_failure == "retry" and not claim._reported:
            await claim._try_free(f"the step is harmless to repeat: {claim._describe(error)}")
        await claim._exit(error)
        raise
    return done


def replay(outcome: Outcome, options: Mapping[str, Any]) -> Done:
    """What `run` gives a retry."""
    if options.get("_steps"):
        raise_if_declined(outcome)
    return Done(outcome, True)


def in_steps(
    kind: type[Steps | AsyncSteps], handler: Callable[[Any], Any], options: dict[str, Any]
) -> Callable[[Any], Any]:
    """If the options of a `run` ask for steps, turns them into those of its claim. Returns that claim's handler."""
    if not options.pop("steps", False):
        return handler
    if given := [name for name in ("on_failure", "on_lapse", "resend_for_s") if options.get(name) is not None]:
        raise ConfigurationError(f"{given[0]} does not apply with steps=True, because each step has its own; remove it")
    options.update(_steps=True, begun=True)
    return lambda claim: handler(kind(claim))
