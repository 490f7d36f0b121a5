"""The owner's side of the protocol, shared by `Claim` and `AsyncClaim`: lease renewal and the final report."""

from __future__ import annotations

import base64
import inspect
import logging
import threading
import time
from collections.abc import Mapping
from contextlib import AbstractAsyncContextManager
from typing import Any, NoReturn

from .._http import key_status as status
from .._introspection import bytecode
from .._legacy.progress import Progress
from .._stored.results import UNSTORABLE, Done, not_stored
from .._transport.bridge import resolved, run_blocking
from .._transport.telemetry import code_of, continuing
from .._typed_results import result_of
from .._values import rules
from .._values.former import located
from .._values.labels import BEHIND_PROXY, Labels
from .._values.recovery import downstream_uuid
from ..errors import (
    ConfigurationError,
    Declined,
    Expired,
    Indeterminate,
    LeaseSpent,
    NoEffect,
    SemelError,
    Unrecorded,
    ends_ownership,
)
from ..fingerprint import Fingerprint
from ..outcome import Outcome
from ..records import Answer, Commands, statement
from . import after_commit as ambient
from .ambient import open_connections
from .answers import describe, has_ended, outcome_of_refusal, proves_no_effect
from .proof import proof_of, send_proving
from .reports import Report, is_final, log_fields, name_of
from .runner import ClaimSession
from .timers import RENEWAL_PAUSE_S_MIN, Lease, SuspendWatch

log = logging.getLogger("semel")

RENEWAL_TIMEOUT_S_MIN = 1.0

_RESULTS = {"complete": "ran", "release": "no_effect", "suspend": "failed"}


def _without_retry(error: BaseException) -> BaseException:
    """The exception that a Celery task gave to `self.retry(exc=...)`."""
    is_retry = (type(error).__module__, type(error).__name__) == ("celery.exceptions", "Retry")
    cause = getattr(error, "exc", None) if is_retry else None
    return cause if isinstance(cause, Exception) else error


class Owner:
    """A granted claim. A background thread renews its lease, so a busy event loop cannot let it expire."""

    def __init__(
        self,
        client: ClaimSession,
        records: Commands[Any],
        order: AbstractAsyncContextManager[None],
        record: dict[str, Any],
        grant: Mapping[str, Any],
        sent_at: float,
    ) -> None:
        #: The record's id, which may have one of the names in `formerly`.
        self.record = located(record, grant)
        #: The outcome, once it is recorded.
        self.outcome: Outcome | None = None
        #: The fencing token in decimal, larger than that of every earlier owner.
        self.fence = str(grant["fence"])
        #: 1 for the first attempt.
        self.attempt = int(grant["attempt"])
        #: The recovery method that the claim or the policy declared, if any.
        self.on_failure: str | None = grant.get("on_failure")
        #: Whether an earlier attempt may have had an effect. Known only if `on_failure` is set.
        self.recovering: bool = grant.get("recovering") is True
        #: The idempotency key to send to a provider. It is the same for every attempt.
        self.downstream_key = str(grant["downstream_key"])
        checkpoint = grant.get("checkpoint")
        #: The name and data of an earlier attempt's last checkpoint.
        self.last_checkpoint: tuple[str, bytes] | None = (
            (checkpoint["name"], base64.b64decode(checkpoint["data"])) if checkpoint else None
        )
        #: Set before `begin` is sent, because an unanswered `begin` may have been applied.
        self.begun: bool = grant.get("phase") == "begun"
        #: Set once the server says that this attempt no longer owns the record.
        self.lost = threading.Event()
        self._client = client
        # A proxy in front owns the record and its lease, so this claim sends nothing.
        self._is_nested = grant.get("nested") is True
        self._proof = proof_of(grant)
        self._sent_claim: Mapping[str, Any] = getattr(grant, "claim", {})
        self._labels = Labels()
        self._is_cancelled = False
        self._progress = Progress(grant) if grant.get("steps") else None
        self._is_step = "step_of" in self._proof.get("claim", ())
        self._wants_receipt_fence = grant.get("wants_receipt_fence") is True
        self._receipt_fence: str | None = None
        self._records = records
        # Serializes this owner's commands, so that a retry never overtakes a later command.
        self._order = order
        self._claimed_at = sent_at
        self._may_have_acted = False
        self._reported = False
        self._renews = True
        self._waits_for_commit = False
        # The receipts table has the truth, so a caller need not wait for a report that the store does not take.
        self._receipt_decides = False
        # Set by middleware: for other middleware inside it, and for `Receipts.commit`.
        self._attempt_id: str | None = None
        self._receipt_fingerprint: Fingerprint | None = None
        self._watch = SuspendWatch()
        self._lease = Lease(sent_at, int(grant["lease_ms"]))
        self._renew_until = float("inf")
        self._ticket = 0
        self._name = name_of(record)
        self._trace = client._telemetry.trace()
        self._is_counted = False
        self._status: int | str = "running"
        if not self._is_nested:
            self._schedule()

    def __repr__(self) -> str:
        return f"<semel.{type(self).__name__} fence={self.fence} attempt={self.attempt}>"

    @property
    def is_live(self) -> bool:
        """Whether the record is still owned, with enough of the lease left to start an effect."""
        return not self.lost.is_set() and (self._is_nested or self.time_left_s > 0)

    @property
    def time_left_s(self) -> float:
        """How much longer an effect may start without a renewal."""
        if self._is_nested:
            return self._lease.granted_s
        return max(0.0, self._lease.last_start_at - time.monotonic())

    @property
    def _may_run_again(self) -> bool:
        """For messages only: the store decides."""
        return self.on_failure not in (None, "hold")

    @property
    def _reports_earlier_receipt(self) -> bool:
        """Whether this step's completion may prove that a restore has lost an attempt."""
        return self._receipt_fence not in (None, self.fence)

    def _note_receipt_fence(self, fence: int) -> None:
        if self._wants_receipt_fence:
            self._receipt_fence = str(fence)

    def downstream_uuid(self, step: str | None = None) -> str:
        """The downstream key as a UUID. Name a `step` for each call if the handler makes several."""
        return downstream_uuid(self.downstream_key, step)

    def label(self, name: str, value: object) -> None:
        """Adds a label, such as an order number, by whose value `semel find` finds the request once it has completed.

        It never raises. The value becomes text of up to 256 bytes and the name up to 64. At most 16 labels are kept.
        Behind `semel proxy`, which records the outcome, a label is logged and left out.
        """
        if self._is_nested:
            log.warning("left out the label %r, because %s", name, BEHIND_PROXY)
        else:
            self._labels.add(name, value)

    def check(self) -> None:
        """Call before each effect. Raises `LeaseSpent` if the record is lost or 95% of the lease has passed."""
        if not self.is_live:
            raise LeaseSpent
        self._may_have_acted |= self.begun

    def renew_until(self, when: float) -> None:
        """Stops the automatic renewal at this `time.monotonic()` value."""
        self._renew_until = when

    async def _begin(self) -> None:
        async with self._order:
            self.begun = True
            lease, sent_at = self._lease, time.monotonic()
            # After a long wait most of the lease has passed by our count, so renew in the same call.
            lease_ms = lease.granted_ms if sent_at >= lease.renew_at else None
            answer = await self._send(self._records, "begin", lease_ms=lease_ms)
            if lease_ms is not None:
                self._extend(sent_at, answer)
        self.check()

    async def _start(self) -> None:
        if not (self._is_nested or self._reported):
            self._client._reports.running[self] = threading.get_ident()
        try:
            if not self.begun:
                await self._begin()
            elif not self.is_live:
                await self._renew(self._records)
            self.check()
        except BaseException as error:
            self._count(code_of(error))
            if self._is_cancelled:
                raise
            if self._may_have_acted:
                await self._suspend(self._describe(error))
            else:
                await self._try_free("the handler was never started")
            raise

    async def _renew(self, records: Commands[Any], **limits: float) -> None:
        sent_at = time.monotonic()
        self._extend(sent_at, await self._send(records, "renew", **limits))

    async def _refresh_method(self, records: Commands[Any]) -> None:
        """Repeats the claim of a request that may have lost steps, to learn whether it has turned out to be new."""
        if self._reported or not self.is_live:  # The claim would start another attempt.
            return
        try:
            answer = await resolved(records._call_for_claim("/v1/claim", {**self._proof["claim"], "wait_ms": 0}))
        except SemelError as error:
            log.debug("could not repeat a claim: %s", error)
            return
        if answer.get("fence") == self.fence:
            self.on_failure = answer["on_failure"]

    async def _checkpoint(self, name: str, data: bytes) -> None:
        async with self._order:
            self.begun = self._may_have_acted = True
            await self._send(self._records, "checkpoint", name=name, data=data)

    async def _complete(
        self,
        outcome: Outcome | int,
        body: bytes | str | None = None,
        content_type: str | None = None,
        *,
        may_omit: bool = False,
    ) -> Outcome:
        if isinstance(outcome, int):
            outcome = Outcome(outcome, body.encode() if isinstance(body, str) else body or b"", content_type)
        self._refuse_if_cancelled()
        if self._progress and (obstacle := self._progress.obstacle(outcome.status)):
            await self._leave_unfinished(obstacle)
        if self._waits_for_commit and (connections := open_connections()):
            return self._complete_after_commit(connections, outcome)
        failed = self._progress and self._progress.failed_after_effect()
        if failed:
            self._labels.add("failed_step", failed)
        try:
            await self._report("complete", "partial" if failed else None, outcome=outcome)
        except SemelError as error:
            if self._is_cancelled:
                raise
            if self._progress and error.code == "wrong_state":
                await self._leave_unfinished(rules.STEP_OPEN)
            if not (may_omit and error.code in UNSTORABLE):
                self._count("unrecorded")
            raise Unrecorded(outcome, error) from error
        if failed:
            text = "recorded a refusal after the step %r failed, although another step may have taken effect: %s"
            log.error(text, failed, *self._log_fields())
        self.outcome = outcome
        return outcome

    async def _leave_unfinished(self, reason: str) -> NoReturn:
        """Ends an attempt whose outcome would not cover all of the request's steps."""
        await self._suspend(reason, ended=True)
        self._refuse_if_cancelled()
        raise Indeterminate({"reason": reason, "next": "retry", "retry_after_ms": rules.DEFAULT_RETRY_AFTER_MS})

    async def _explain_loss(self, records: Commands[Any], error: SemelError) -> None:
        """Raises `Expired` if a cancel is the reason why this attempt has lost its record."""
        if ends_ownership(error) and self._proof and not self._is_cancelled:
            self._is_cancelled |= await status.is_cancelled(records, self.record)
        if self._is_cancelled:
            self.lost.set()
            self._count("expired")
            self._stop_renewing()
            self._refuse_if_cancelled()

    def _refuse_if_cancelled(self) -> None:
        if self._is_cancelled:
            raise Expired({"answer": "expired", "reason": "cancelled"})

    def _complete_after_commit(self, connections: list[Any], outcome: Outcome) -> Outcome:
        """A rollback is a failure, and no release: the handler may also have had effects outside the database."""

        def report(committed: bool) -> None:
            self._waits_for_commit = False
            reason = "the enclosing transaction did not commit"
            run_blocking(self._complete_or_omit(outcome) if committed else self._suspend(reason, ended=True))

        self._reported, self.outcome = True, outcome
        self._await_transaction()
        ambient.after_end(connections, report, ((self._client, self._name), outcome))
        return outcome

    def _await_transaction(self) -> None:
        self.renew_until(min(self._renew_until, time.monotonic() + ambient.TRANSACTION_S_MAX))

    async def _complete_or_omit(self, outcome: Outcome) -> None:
        """Completes the key, without the result if the server cannot store it."""
        try:
            await self._complete(outcome, may_omit=True)
        except Unrecorded as error:
            if error.code not in UNSTORABLE:
                raise
            log.warning("completing %r without its result: %s", self.record["operation"], error.source)
            await self._complete(not_stored(outcome.status, outcome.headers))

    async def _record(self, value: Any) -> Done:
        """Completes the key with what a handler returned."""
        if isinstance(value, Outcome):
            return Done(await self._complete(value), False)
        if inspect.iscoroutine(value):
            value.close()
            raise ConfigurationError("the handler returned a coroutine; make it `async def` and await the call")
        try:
            done = result_of(value)
        except Exception as error:
            log.warning("completing %r without its result: %s", self.record["operation"], error)
            done = Done(not_stored(), False, value)
        await self._complete_or_omit(done.outcome)
        return done

    async def _exit(self, error: BaseException | None) -> None:
        error = error and _without_retry(error)
        # Evaluated first: even after an explicit release, the exception must not free an outer key.
        evidence = error.evidence if isinstance(error, NoEffect) and proves_no_effect(error, self._claimed_at) else None
        if self._reported:
            return
        if evidence is not None:
            await self._free(str(evidence))
        elif isinstance(error, Declined) and self._progress:
            await self._complete_or_omit(outcome_of_refusal(error))
        elif not self.begun:
            await self._try_free("the block ended before anything was started")
        elif error is None:
            reason = "the block ended without an outcome"
            await self._suspend(reason, ended=True)
            outlook = {"next": "retry", "retry_after_ms": 0} if self._may_run_again else {"retry_after_ms": 60_000}
            raise Indeterminate({"reason": reason, **outlook})
        elif not bytecode.is_pause(error) or self._progress:
            await self._suspend(self._describe(error), ended=has_ended(error))
            if has_ended(error) and not isinstance(error, Expired):
                self._refuse_if_cancelled()
        elif bytecode.precedes_any_effect(error):
            await self._try_free("the handler called interrupt() before anything else")
        else:
            if not self._may_run_again:
                log.error("%r is held: %s", self.record["operation"], bytecode.UNSAFE_PAUSE)
            await self._suspend(bytecode.UNSAFE_PAUSE, ended=True)

    async def _close(self) -> None:
        if self._reported:
            return
        if self.begun:
            await self._suspend("the claim was closed without a report")
        else:
            await self._try_free("the claim was closed before anything was started")

    async def _free(self, evidence: str, *, fenced: bool = False) -> None:
        """Ends an attempt that had no effect.

        After a `retake`, an earlier attempt may have had one. A release would erase its checkpoint and fingerprint,
        so that record is left for the next claim to take over when the lease expires. Under `on_failure` the store
        keeps such a record by itself.
        """
        if self.attempt > 1 and self.on_failure is None and not self._is_nested:
            self._stop_renewing()
            self._count("no_effect")
            if self.last_checkpoint is not None:
                return
            try:
                current: Answer = await resolved(self._records.get(self.record))
            except BaseException as error:
                if not is_final(error):
                    self._queue("release", {"evidence": evidence}, unless_retake=True)
                raise
            if current.get("on_lapse") == "retake":
                return
        await self._report("release", evidence=evidence, **({"fenced": True} if fenced and self._is_step else {}))

    async def _try_free(self, evidence: str, *, fenced: bool = False) -> None:
        try:
            await self._free(evidence, fenced=fenced)
        except SemelError as error:
            log.warning("could not release a key: %s", error)

    async def _suspend(self, reason: str, *, ended: bool = False) -> None:
        """Ends an attempt whose request may still take effect."""
        try:
            await self._report_failure(reason, True, ended)
        except SemelError as error:
            if not self._is_cancelled:
                log.warning("could not mark a key indeterminate: %s", error)

    async def _report_failure(self, reason: str, in_flight: bool, ended: bool) -> Answer:
        return await self._report("suspend", reason=reason, in_flight=in_flight, ended=ended, **self._early_labels())

    def _early_labels(self) -> dict[str, Any]:
        """The member that adds new labels to a step's claim or to a suspend."""
        return {"labels": labels} if self._progress and (labels := self._labels.unsent()) else {}

    async def _report(self, verb: str, result: str | None = None, /, **fields: Any) -> Answer:
        self._status = fields["outcome"].status if verb == "complete" else verb
        give_up = time.monotonic() + self._client.report_s
        try:
            if self._receipt_decides and not self._is_nested:
                self._client._outage.refuse_if_down()
            # A request with steps goes on in its retry, so it need not hold a worker through an outage.
            repeats = "unless_down" if self._is_step or self._progress else not self._receipt_decides
            async with self._order:
                answer = await self._send(self._records, verb, give_up=give_up, _repeats=repeats, **fields)
            self._count(result or _RESULTS[verb])
            return answer
        except BaseException as error:
            if not (is_final(error) or self._is_cancelled):
                self._queue(verb, fields)
            if verb != "complete":
                self._count(_RESULTS[verb])
            raise
        finally:
            self._stop_renewing()

    def _queue(self, verb: str, fields: Mapping[str, Any], *, unless_retake: bool = False) -> None:
        if not self._is_nested:
            if "outcome" in fields:
                self._count("unrecorded")
            self._client._reports.add(self._as_report(verb, fields, unless_retake))

    def _as_report(self, verb: str, fields: Mapping[str, Any], unless_retake: bool = False) -> Report:
        body: dict[str, Any] = {"record": self._client.named(self.record), "fence": self.fence}
        for name, value in fields.items():
            if isinstance(value, Outcome):
                body[name] = value.to_wire()
            elif value is not False:
                body[name] = statement(value) if isinstance(value, str) else value
        if verb == "complete" and self._receipt_fence:
            body["receipt_fence"] = self._receipt_fence
        return Report(self._name, verb, body, self._trace, unless_retake, self._proof, self._labels.copy())

    def _count(self, result: str) -> None:
        """Emits the one `run` event of this attempt."""
        if not self._is_counted:
            self._is_counted = True
            self._client._telemetry.emit("run", "run", self.record["operation"], result, self._claimed_at)

    def _log_fields(self) -> list[str]:
        return [log_fields(self.record, self.fence, self._status)]

    def _describe(self, error: BaseException) -> str:
        return describe(error, self._client)

    async def _send(self, records: Commands[Any], verb: str, **fields: Any) -> Answer:
        if self._is_nested:
            return {}

        def send(more: Mapping[str, Any]) -> Any:
            if verb == "complete" and self._receipt_fence:
                more = {**more, "receipt_fence": self._receipt_fence}
            if verb == "complete" and (labels := self._labels.copy()):
                more = {**more, "labels": labels}
            if not more:
                return getattr(records, verb)(self.record, self.fence, **fields)
            members = {"outcome": fields["outcome"].to_wire(), **more}
            limits = {name: fields[name] for name in ("give_up", "_repeats") if name in fields}
            return records._owner(verb, self.record, self.fence, members, **limits)

        try:
            with continuing(self._trace):
                answer: Answer = await send_proving(send, self._proof if verb == "complete" else {})
            return answer
        except SemelError as error:
            if ends_ownership(error):
                self.lost.set()
                # A cancel wins only before the first step or `begin`. Without steps, an outcome follows an effect.
                if self._progress or not (self._may_have_acted or self._is_step or verb == "complete"):
                    await self._explain_loss(records, error)
            raise

    def _stop_renewing(self) -> None:
        self._reported, self._renews = True, False
        self._client._reports.running.pop(self, None)
        self._client.renewals.cancel(self._ticket)

    def _schedule(self) -> None:
        when = max(self._lease.renew_at, time.monotonic() + RENEWAL_PAUSE_S_MIN)
        self._ticket = self._client.renewals.at(when, self._keep_alive)

    def _keep_alive(self) -> None:
        now = time.monotonic()
        if not self._renews or self.lost.is_set() or now >= self._renew_until:
            if now >= self._renew_until:
                self._client._reports.running.pop(self, None)
            return
        if now >= self._lease.renew_at:
            # A node that does not answer must leave time to try another.
            give_up = min(now + max(self._lease.granted_s / 4, RENEWAL_TIMEOUT_S_MIN), self._client.give_up())
            try:
                run_blocking(self._renew(self._client.records, give_up=give_up))
            except SemelError as error:
                log.debug("could not renew a lease: %s", error)
        self._schedule()

    def _extend(self, sent_at: float, answer: Answer) -> None:
        lease_ms = answer.get("lease_ms")
        if isinstance(lease_ms, int):
            self._lease = self._lease.extended(Lease(sent_at, lease_ms))
