"""A durable function, and what its caller gets."""

from __future__ import annotations

import asyncio
import functools
import inspect
import logging
from collections.abc import Awaitable, Callable, Coroutine, Sequence
from typing import Any

from .._attempt.ambient import open_connections
from .._attempt.answers import outcome_of_refusal, outcome_without_body, replayed_outcome
from .._attempt.driver import Clock
from .._http.contract.failures import answerable
from .._stored.message_keys import MessageId
from .._transport.bridge import resolved, run_blocking
from .._values.signatures import refuse_generator
from .._values.unusable import Unusable, UnusableResult
from ..errors import (
    NONE,
    ConfigurationError,
    Declined,
    Indeterminate,
    InProgress,
    NotStored,
    Pending,
    SemelError,
    delay_ms,
)
from ..fingerprint import Fingerprint
from ..outcome import Outcome
from ..records import Answer, prints
from . import calls, context, names
from .arguments import Arguments
from .attempt import Attempt, current
from .host import Host
from .links import call_as_step
from .results import outcome_of, value_of
from .steps import Steps, WatchedSteps

log = logging.getLogger("semel")

#: How long a second caller, as after a double click, waits for the first one's result.
WAIT_MS = 5000


class Function:
    _has_logged_result = False

    def __init__(self, host: Host, operations: Sequence[str], body: Callable[..., Any]) -> None:
        refuse_generator(body)
        if any(map(inspect.iscoroutinefunction, (body, inspect.unwrap(body)))) != bool(host.runner):
            raise ConfigurationError("use semel.Client for a plain durable function, and AsyncClient for an async one")
        self._host, self._operations, self._body, self._arguments = host, operations, body, Arguments(body)

    def for_callers(self) -> Any:
        def public(method: Callable[..., Coroutine[Any, Any, Any]]) -> Any:
            def call(*args: Any, **kwargs: Any) -> Any:
                return run_blocking(method(*args, **kwargs))

            async def call_async(*args: Any, **kwargs: Any) -> Any:
                return await method(*args, **kwargs)

            return call_async if self._host.runner else call

        wrapper: Any = functools.wraps(self._body)(public(functools.partial(self._call, False)))
        del wrapper.__wrapped__  # Frameworks must not try to supply the steps.
        wrapper.start, wrapper.result = public(functools.partial(self._call, True)), public(self._result)
        return wrapper

    async def resume(self, due: Answer) -> Coroutine[Any, Any, Outcome] | None:
        """Claims a due call for a worker. Returns its attempt, which raises unless it finishes the call."""
        host, first = self._host, due["fingerprints"][0]
        record = host.blocking.named({**due["record"], "principal": due["record"].get("principal") or ""})
        claim = {**calls.new_claim(host, record, due["fingerprints"]), "steps": True, "durable": True, "resumes": True}
        clock, fingerprint = Clock(), Fingerprint(first["scheme"], bytes.fromhex(first["digest"]))
        if (grant := await calls.claim(host, claim))["answer"] != "new":
            return None
        grant.setdefault("kept_request", due["kept_request"])
        attempt = Attempt(host, claim, grant, clock)

        async def run() -> Outcome:
            with host.blocking._telemetry.resuming(record["operation"], grant.get("traceparent")):
                return await self._run(attempt, fingerprint, None)

        return run()

    async def _call(self, is_start: bool, /, *args: Any, **kwargs: Any) -> Any:
        host, client = self._host, self._host.blocking
        with answerable():
            key, principal = kwargs.pop("key", None), kwargs.pop("principal", None)
            record, formerly = names.identify(self._operations, key, principal, client.named({}).get("principal"))
            kept, fingerprint, copies = self._arguments.keep(args, kwargs)
            if open_connections():
                raise ConfigurationError(
                    "a rollback would not undo a durable function, and a worker could not see uncommitted rows; "
                    "call it outside atomic(), and mark the view non_atomic_requests"
                )
            claim = calls.new_claim(host, client.named(record), prints(fingerprint))
            claim.update(steps=True, durable=True, kept_request=kept, formerly=formerly, hashed_principal=True)
            if client._context and (text := context.captured(client._context)):
                claim["context"] = text
            if is_start:
                claim["start"] = True

            def start() -> Awaitable[Outcome]:
                if not host.runner:
                    return self._claim_and_run(claim, fingerprint, copies)
                task = host.runner._spawn(self._claim_and_run(claim, fingerprint, copies))
                task.add_done_callback(lambda _: task.cancelled() or task.exception())
                return asyncio.shield(task)  # A caller that is cancelled only stops waiting.

            if (outer := current.get()) and not outer[0].protocol.is_closed:
                outcome = await call_as_step(outer[0], host, self._operations, claim, start)
            else:
                client.check_open()
                outcome = await start()
            return None if is_start else self._value(outcome)

    async def _result(self, *, key: MessageId | None = None, principal: object = None, wait_s: float = 0) -> Any:
        with answerable():
            record = self._host.blocking.named(names.identify(self._operations, key, principal, None)[0])
            query = {"record": record, "formerly": list(self._operations[1:])}
            return self._value(_outcome_in(await calls.result(self._host, query, delay_ms("wait_s", wait_s))))

    def _value(self, outcome: Outcome) -> Any:
        value = value_of(self._operations[0], outcome, self._body)
        if isinstance(value, Unusable):
            error = NotStored({"answer": "completed"})
            error.args = (f"the call has finished, but {value._message}",)
            if not self._has_logged_result:  # An HTTP response shows none of this text.
                self._has_logged_result = True
                log.error("%s", error)
            raise error
        return value

    async def _claim_and_run(self, claim: Answer, fingerprint: Fingerprint, copies: dict[str, Any]) -> Outcome:
        host, is_known = self._host, False
        try:
            # The last claim asks the store to keep the call, because this caller is about to get `Pending`.
            for wait_ms, keep in ((0, False), (WAIT_MS, False), (0, True)):
                clock = Clock()
                answer = await calls.claim(host, claim, wait_ms, keep=keep)
                if not (is_known := answer["answer"] == "in_progress") or "start" in claim or _is_resting(answer):
                    break
        except SemelError as error:
            if error.effect == NONE and not is_known:
                raise
            raise Pending("the store has not answered, and may not have the call") from error
        if answer["answer"] == "new":
            return await self._run(Attempt(host, claim, answer, clock), fingerprint, copies)
        if "start" in claim and (answer["answer"] == "completed" or "feature_level" in answer):
            return Outcome(200, b"null", "application/json")
        return _outcome_in(answer)

    async def _run(self, attempt: Attempt, fingerprint: Fingerprint, copies: dict[str, Any] | None) -> Outcome:
        """`copies` are the caller's arguments, which count only if the store has none from an earlier attempt."""
        steps = (WatchedSteps if self._host.runner else Steps)(attempt, fingerprint)

        async def body() -> Outcome:
            try:
                with steps._in_context():
                    kept = attempt.call.grant.get("kept_request")
                    arguments = self._arguments.restore(kept, fingerprint, copies) if kept else copies or {}
                    value = await resolved(self._body(steps, **arguments))
                    if isinstance(steps, WatchedSteps):
                        await steps._check_awaited()
                        await steps._check_refusals()
                    name = attempt.call.record["operation"]
                    return outcome_of(name, value, (UnusableResult,), self._body, is_call=True)
            except Declined as refusal:
                return outcome_of_refusal(refusal)
            raise ConfigurationError("context: restore() has swallowed an error of the function; let it propagate")

        return await attempt.run(body)


def _is_resting(answer: Answer) -> bool:
    """Whether the store keeps a call whose next attempt is too far off to wait for."""
    is_paused = answer.get("activity") == "queued" and answer.get("retry_after_ms", 0) > WAIT_MS
    return "waiting" in answer or (is_paused and answer.get("accepted") is True)


def _outcome_in(answer: Answer) -> Outcome:
    """Raises `Pending` for a call that is open."""
    try:
        return replayed_outcome(answer)
    except NotStored as error:
        return outcome_without_body(error)
    except InProgress:
        raise calls.pending(None, answer, "feature_level" in answer) from None
    except Indeterminate as error:
        raise calls.pending(error.reason, answer) from error
