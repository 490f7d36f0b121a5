"""What each kind of step does."""

from __future__ import annotations

import functools
import inspect
import json
import logging
from collections.abc import Callable
from contextlib import AbstractContextManager, nullcontext
from datetime import timedelta
from typing import Any

from .._attempt.ambient import open_connections
from .._attempt.answers import outcome_of_refusal
from .._attempt.protocol import Ending, Kind
from .._stored.results import DECLINED
from .._stored.step_keys import StepId, step_key, texts_of
from .._transport.bridge import resolved
from .._values import rules
from .._values.labels import VALUE_BYTES_MAX, label_text
from .._values.plain import EntityError
from .._values.recovery import resend_seconds
from .._values.signatures import check_parameters
from .._values.text import is_printable
from .._values.unusable import Unusable
from ..errors import ConfigurationError, Declined, Later, Pending
from ..fingerprint import Fingerprint
from ..outcome import Outcome
from ..records import Answer
from .attempt import Attempt, step_id
from .calls import new_claim
from .checks import Check
from .host import Host
from .lane import Lane
from .results import outcome_of, value_of
from .side_by_side import batches

log = logging.getLogger("semel")

#: The store makes a call due when its inner call ends. This is for one in another tenant or cluster.
INNER_WAIT_S = 60

_KINDS: dict[str, Kind] = {"retry": "retry", "hold": "once", "resend": "resend"}


def step_record(attempt: Attempt, name: str, item: StepId) -> Answer:
    """Checks the name here, because the store sees that of a read only in a later step's write."""
    if not (isinstance(name, str) and is_printable(name.encode(), rules.NAME_OPERATION_BYTES_MAX)):
        raise ConfigurationError(f"name the step {name!a} in 1 to 128 printable ASCII characters")
    call = attempt.call
    return {**call.record, "principal": "", "operation": name, "key": step_key(call.grant["downstream_key"], item)}


def new_step(attempt: Attempt, host: Host, name: str, item: StepId, on_failure: str, **step_of: Any) -> Lane:
    """`host` is the client through which the step's thread or task reaches the store."""
    call, record = attempt.call, step_record(attempt, name, item)
    lane = Lane(host, step_id(record), record)
    lane.claim = new_claim(host, record, call.claim["fingerprints"])
    lane.claim.update(on_failure=on_failure, step_of={"record": call.record, "fence": call.grant["fence"], **step_of})
    return lane


def ending_of(outcome: Outcome) -> Ending:
    return "refusal" if DECLINED in outcome.headers else "result"


def waits_for_call(lane: Lane) -> bool:
    """Makes a step wait if its error says that a call inside it does."""
    if isinstance(lane.error, Pending) and lane.error.waits_until:
        lane.later = Later(INNER_WAIT_S, lane.error.data)
    return bool(lane.later)


class Kinds:
    _is_async: bool
    _has_declined = False

    def __init__(self, attempt: Attempt, fingerprint: Fingerprint) -> None:
        self._attempt, self._fingerprint = attempt, fingerprint

    def label(self, name: str, value: object) -> None:
        """Adds a label, such as an order number, by whose value `semel find` finds the call. See `Claim.label`."""
        if not self._attempt.call.grant.get("nested"):
            self._attempt.writes.labels.add(name, value)

    def added(self, name: str, id: StepId = None) -> bool:
        """Whether this call takes a step that a deploy has added. It is false if the call is already past that place.

        Ask once for each step, while no other runs. If it is true, that step must come next. It stores nothing, so
        delete the `if` once the older calls have ended. It is never awaited.
        """
        try:
            is_in_map = any(one.steps is self for one in batches.get())
            return self._attempt.added(step_record(self._attempt, name, id), is_in_map)
        except Exception as error:
            self._note(error, name)
            raise

    def _in_context(self) -> AbstractContextManager[object]:
        """The call's context, which a new thread needs too."""
        hook, call = self._attempt.host.blocking._context, self._attempt.call
        text = call.grant.get("context") or call.claim.get("context")
        return hook.restore(json.loads(text)) if hook and text else nullcontext()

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
        check: Callable[..., Any] | None = None,
        settles_after: float | timedelta | None = None,
    ) -> Any:
        async def work(lane: Lane) -> Ending:
            try:
                value = function(lane.grant["downstream_key"]) if on_failure == "resend" else function()
                lane.outcome = outcome_of(name, await self._awaited(name, value), (), function)
            except Declined as refusal:
                lane.outcome = outcome_of_refusal(refusal)
            except (Later, Pending) as error:
                lane.error, lane.later = error, error if isinstance(error, Later) else None
                return self._postpone(lane) if lane.later or (lane.has_links and waits_for_call(lane)) else "error"
            return ending_of(lane.outcome)

        try:
            if on_failure != "retry" and open_connections():
                raise ConfigurationError(
                    f"a rollback would not undo the step {name!r}; call it outside any transaction"
                )
            check_parameters(function, *["key"] * (on_failure == "resend"), what=f"the step {name!r}")
            lane = self._new_step(name, item, function, on_failure, is_optional)
            lane.work = work
            if on_failure != "retry" and (text := label_text(", ".join(texts_of(item)), VALUE_BYTES_MAX)):
                lane.claim["labels"] = {"id": text}  # The key has only a digest, which tells a person nothing.
            if resend_for_s is not None:
                lane.claim["resend_for_s"] = resend_for_s
            if check is not None or settles_after is not None:
                asker = Check(name, check, settles_after, self._is_async)
                encode = functools.partial(outcome_of, name, function=function)
                lane.check = functools.partial(asker.ask, functools.partial(self._awaited, name), encode)
                lane.claim["settles_after_ms"] = asker.settles_after_ms
            if outcome := await self._attempt.step(lane, _KINDS[on_failure], is_optional):
                return self._value(name, outcome, function)
        except Exception as error:
            self._note(error, name)
            raise
        if lane.error:
            log.warning("the call goes on without its optional step %r: %r", name, lane.error)
        return None

    async def _transaction(
        self, name: str, item: StepId, receipts: Any, function: Callable[[Any], Any], session: Any
    ) -> Any:
        attempt, has_run = self._attempt, False

        async def write(connection: Any) -> Outcome:
            if lane.has_links:  # Only in a new attempt does the store check that the inner key is the same.
                raise InterruptedError(f"the step {name!r} was rolled back after it had called a durable function")
            value = await self._awaited(name, function(connection))
            try:
                return outcome_of(name, value, (EntityError,), function)
            except EntityError as error:
                raise ConfigurationError(f"the step {name!r} is rolled back, because its result {error}") from None

        async def work(lane: Lane) -> Ending:
            nonlocal has_run
            has_run, key, fence = True, lane.grant["downstream_key"], int(lane.grant["fence"])
            ended = await lane.transaction.run_step(
                key, fence, [self._fingerprint], write, lambda: attempt._confirm(lane.id, lane.host.records)
            )
            lane.outcome, lane.error, lane.is_fenced = ended.outcome, ended.error, ended.verdict == "fenced"
            if isinstance(ended.error, Later):
                lane.error = ConfigurationError(f"the transaction {name!r} raised Later; wait in a `retry` step")
            if ended.verdict != "committed":
                if lane.has_links and waits_for_call(lane):
                    return "later"
                return "error" if ended.verdict == "unknown" else "no_effect"
            if lane.grant.get("wants_receipt_fence"):
                lane.receipt_fence = str(ended.receipt_fence)
            if ended.error:
                attempt.fail(ended.error, name)
            return ending_of(ended.outcome)

        try:
            if getattr(receipts, "_is_async", None) is not self._is_async:
                kind = "AsyncReceipts" if self._is_async else "Receipts"
                raise ConfigurationError(f"the step {name!r} needs a semel.receipts.{kind} as its second argument")
            check_parameters(function, "connection", what=f"the step {name!r}")
            attempt.host.note_receipts(receipts)
            lane = self._new_step(name, item, function, "receipt", False)
            lane.work, lane.transaction = work, None if attempt.enclosing() else receipts._new_step(session)
            try:
                outcome = await attempt.step(lane, "transaction")
            finally:
                if lane.transaction and not has_run:
                    await lane.transaction.skip()
            assert outcome, "a transaction is never optional"
            if half_done := lane.transaction.error_of(outcome):
                raise half_done
            return self._value(name, outcome, function)
        except Exception as error:
            self._note(error, name)
            raise

    def _postpone(self, lane: Lane) -> Ending:
        name, method, later = lane.record["operation"], lane.claim["on_failure"], lane.later
        assert later
        window_ms = lane.claim.get("resend_for_s", 0) * 1000
        if method != "retry" and not lane.check and (later.retry_after_ms or 0) >= window_ms:
            lane.later = None
            raise ConfigurationError(
                f"the step {name!r} raised Later, but can't be sent again by then; give it a check, or return an id "
                "and wait in a `retry` step"
            )
        if method == "retry" and not lane.claim["step_of"]["optional"]:
            lane.outcome = outcome_of_refusal(Declined("abandoned"))
            for batch in (one for one in batches.get() if one.steps is self):
                if batch.refusal:
                    lane.outcome, lane.error, lane.later = outcome_of_refusal(batch.refusal), None, None
                    return "refusal"
                batch.on_refusal.append(lambda refusal: self._attempt.abandon(lane, outcome_of_refusal(refusal)))
        return "later"

    def _new_step(self, name: str, item: StepId, function: object, on_failure: str, is_optional: bool) -> Lane:
        if not self._is_async and inspect.iscoroutinefunction(function):
            raise ConfigurationError(f"the step {name!r} is async; make the handler `async def`, and await the step")
        return new_step(self._attempt, self._attempt.host, name, item, on_failure, optional=is_optional)

    async def _awaited(self, name: str, value: Any) -> Any:
        if self._is_async:
            value = await resolved(value)
            while inspect.iscoroutine(value):  # The function has left out an `await`, so its effect is still to come.
                value = await value
            return value
        if inspect.iscoroutine(value):
            value.close()
            raise ConfigurationError(f"the step {name!r} returned a coroutine; make the handler `async def`")
        return value

    def _value(self, name: str, outcome: Outcome, function: object) -> Any:
        value = value_of(name, outcome, function, is_step=True)
        if isinstance(value, Unusable):
            value._on_use = lambda error: self._attempt.fail(error, name)
        return value

    def _note(self, error: Exception, name: str) -> None:
        """Any error but a refusal ends the attempt."""
        if isinstance(error, Declined):
            self._has_declined = True
        elif self._attempt.protocol.is_closed and not self._attempt.protocol.failure:
            log.error("a step has not run: %s", error)  # Nobody may be left to catch it.
        else:
            self._attempt.fail(error, name)
