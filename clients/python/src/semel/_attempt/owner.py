"""Drives an attempt without steps. `Claim` and `AsyncClaim` are its public forms."""

from __future__ import annotations

import base64
import functools
import inspect
import logging
import threading
import time
from collections.abc import Callable, Mapping
from contextlib import AbstractAsyncContextManager, ExitStack, suppress
from math import inf
from typing import Any

from .._stored.results import Done, not_stored, result_of
from .._transport.bridge import resolved, run_blocking, running_loop
from .._transport.telemetry import code_of, continuing
from .._values.former import located
from .._values.labels import BEHIND_PROXY, Labels
from .._values.recovery import downstream_uuid
from ..errors import (
    ConfigurationError,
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
from ..records import Answer, Commands, given, statement
from . import ambient, sessions
from .answers import describe, has_ended, is_cancelled, proves_no_effect
from .driver import Clock, Driver
from .proof import proof_of
from .protocol import CALL, Action, PlainEnding, Protocol
from .reports import Report, is_final, log_fields, name_of
from .runner import ClaimSession

log = logging.getLogger("semel")

#: The result in the `run` event, by what is sent, or by what a claim behind a proxy is given.
_RESULTS = {
    **{"complete": "ran", "release": "no_effect", "suspend": "failed"},
    **{"result": "ran", "freed": "no_effect", "pending": "failed"},
}
_UNCOMMITTED = (
    "the handler has written in a SQLAlchemy connection's open transaction, whose rollback would go unseen; "
    "commit in the handler, or write through a Session"
)
_UNSAFE_PAUSE = "resuming would repeat what came before interrupt(); call it outside the protected function"


def _is_of(error: BaseException, module: str, name: str) -> bool:
    return (type(error).__module__, type(error).__name__) == (module, name)


def _without_retry(error: BaseException) -> BaseException:
    """The exception that a Celery task gave to `self.retry(exc=...)`."""
    cause = getattr(error, "exc", None) if _is_of(error, "celery.exceptions", "Retry") else None
    return cause if isinstance(cause, Exception) else error


class Owner(Driver):
    """A granted claim. A background thread renews its lease, so a busy event loop cannot let it expire."""

    #: The outcome, once it is recorded.
    outcome: Outcome | None = None
    #: Whether the completion waits for the Django transactions that are open then, and for the handler's sessions.
    _waits_for_commit = False
    #: The receipts table has the truth, so a caller need not wait for a report that the store does not take.
    _receipt_decides = False
    #: Set by middleware: for other middleware inside it, and for `Receipts.commit`.
    _attempt_id: str | None = None
    _receipt_fingerprint: Fingerprint | None = None
    #: Set by `Receipts.commit`: its transaction has rolled back, and a fence row stands in place of the receipt.
    _is_fenced = False
    #: Whether its report is left to other code, or to the lapse of the lease.
    _is_left = False
    _is_counted = False
    #: For asyncio: starts a task that the client waits for when it is closed.
    _spawn: Callable[[Any], object]
    _is_async = False
    _renew_until = inf
    _status: int | str = "running"

    def __init__(
        self,
        client: ClaimSession,
        records: Commands[Any],
        order: AbstractAsyncContextManager[None],
        record: dict[str, Any],
        grant: Mapping[str, Any],
        clock: Clock,
    ) -> None:
        # A proxy in front owns the record and its lease, so this claim sends nothing.
        self._is_nested = grant.get("nested") is True
        protocol = Protocol(is_plain=True, is_staged=grant.get("phase") != "begun", has_result=self._is_nested)
        super().__init__(client, protocol, clock)
        #: The record's id, which may have one of the names in `formerly`.
        self.record = located(record, grant)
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
        #: Set once the server says that this attempt no longer owns the record.
        self.lost = threading.Event()
        self._records, self._grant, self._name, self._labels = records, grant, name_of(record), Labels()
        # Serializes this owner's commands, so that a retry never overtakes a later command.
        self._order = order
        self._touched, self._block = sessions.Touched(), ExitStack()
        self._claimed_at, self._trace = clock.started_at, client._telemetry.trace()
        self._tell(Protocol.start, clock.started_at * 1000, grant["lease_ms"])

    def __repr__(self) -> str:
        return f"<semel.{type(self).__name__} fence={self.fence} attempt={self.attempt}>"

    @property
    def begun(self) -> bool:
        """True from before `begin` is sent, because an unanswered `begin` may have been applied."""
        return self._protocol.may_be_begun

    @property
    def is_live(self) -> bool:
        """Whether the record is still owned, with enough of the lease left to start an effect."""
        return self._is_live(CALL)

    @property
    def time_left_s(self) -> float:
        """How much longer an effect may start without a renewal."""
        if self._is_nested:
            return int(self._grant["lease_ms"]) / 1000
        return max(0.0, self._protocol.call.last_start_at / 1000 - time.monotonic()) if self.is_live else 0.0

    @property
    def _reported(self) -> bool:
        return self._is_left or self._protocol.is_closed

    @property
    def _may_run_again(self) -> bool:
        """For messages only: the store decides."""
        return self.on_failure not in (None, "hold")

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
        if self.begun:
            self._tell(Protocol.acted)

    def renew_until(self, when: float) -> None:
        """Stops the automatic renewal at this `time.monotonic()` value."""
        self._renew_until = when

    # Before an effect

    async def _enter(self, must_begin: bool) -> None:
        async with self._order:
            [action] = self._tell(Protocol.enter, must_begin)
            while action.do == "send":
                try:
                    lease_ms = await (
                        self._send_renewal(CALL, self._records) if action.what == "renew" else self._begin()
                    )
                except BaseException as error:
                    self._tell(Protocol.answered, CALL, "refused" if is_final(error) else "lost")
                    raise
                [action] = self._tell(Protocol.answered, CALL, "ok", lease_ms)
        if action.do == "reject" or self.lost.is_set():
            raise LeaseSpent

    async def _begin(self) -> int:
        await self._command(self._records, lambda: self._records.begin(self.record, self.fence))
        return 0

    async def _start(self) -> None:
        if not (self._is_nested or self._reported):
            self._client._reports.running[self] = threading.get_ident()
        try:
            await self._enter(False)
        except BaseException as error:
            self._count(code_of(error))
            await self._give_up("unstarted", "the handler was never started")
            raise

    async def _checkpoint(self, name: str, data: bytes) -> None:
        async with self._order:
            self._tell(Protocol.acted)
            if not self._is_nested:
                await self._command(
                    self._records, lambda: self._records.checkpoint(self.record, self.fence, name, data)
                )

    async def _send_renewal(self, id: str, records: Commands[Any]) -> int:
        if self._is_nested:
            return 0
        send = super()._send_renewal
        return int(await self._command(records, lambda: send(id, records)))

    # After it

    async def _complete(
        self,
        outcome: Outcome | int,
        body: bytes | str | None = None,
        content_type: str | None = None,
        *,
        may_omit: bool = False,
    ) -> Outcome:
        """With `may_omit`, a result that the store refuses completes the key without it."""
        if isinstance(outcome, int):
            outcome = Outcome(outcome, body.encode() if isinstance(body, str) else body or b"", content_type)
        if self._waits_for_commit:
            connections = [] if self._is_async else ambient.open_connections()
            if (open_sessions := self._touched.open_sessions) or connections:
                return self._complete_after_commit(connections, open_sessions, outcome)
            if self._touched.has_open_connection:
                await self._give_up("unknown", "the handler left a write uncommitted", ended=True)
                raise ConfigurationError(_UNCOMMITTED)
        try:
            await self._report("result", outcome=outcome, may_omit=may_omit)
        except SemelError as error:
            raise Unrecorded(outcome, error) from error
        return outcome

    def _complete_after_commit(self, connections: list[Any], open_sessions: list[Any], outcome: Outcome) -> Outcome:
        """A rollback is a failure, and no release: the handler may also have had effects outside the database."""
        loop = running_loop() if self._is_async else None

        async def report(committed: bool) -> None:
            self._waits_for_commit = False
            if not committed:
                return await self._give_up("unknown", "the enclosing transaction did not commit", ended=True)
            with suppress(Unrecorded):  # The queue has it, and the commit must not seem to have failed.
                await self._complete(outcome, may_omit=True)

        def ended(committed: bool) -> None:
            if loop is None:
                run_blocking(report(committed))
            elif not loop.is_closed():
                loop.call_soon_threadsafe(self._spawn, report(committed))

        self._is_left, self.outcome = True, outcome
        self._await_transaction()
        others = [functools.partial(sessions.after_end, one) for one in open_sessions]
        ambient.after_end(connections, ended, ((self._client, self._name), outcome), others)
        return outcome

    def _watch_writes(self) -> None:
        """Until `_exit`."""
        if self._waits_for_commit:
            self._block.enter_context(self._touched.watching())

    def _await_transaction(self) -> None:
        self.renew_until(min(self._renew_until, time.monotonic() + ambient.TRANSACTION_S_MAX))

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
        await self._complete(done.outcome, may_omit=True)
        return done

    async def _exit(self, error: BaseException | None) -> None:
        self._block.close()
        error = error and _without_retry(error)
        # Evaluated first: even after an explicit release, the exception must not free an outer key.
        evidence = error.evidence if isinstance(error, NoEffect) and proves_no_effect(error, self._claimed_at) else None
        if self._reported:
            return
        if evidence is not None:
            await self._report("no_effect", str(evidence))
        elif error is None:
            await self._give_up("error", reason := "the block ended without an outcome", ended=True)
            if self.begun:
                outlook = {"next": "retry", "retry_after_ms": 0} if self._may_run_again else {"retry_after_ms": 60_000}
                raise Indeterminate({"reason": reason, **outlook})
        elif _is_of(error, "langgraph.errors", "GraphInterrupt"):
            if not self._may_run_again:
                log.error("%r is held: %s", self.record["operation"], _UNSAFE_PAUSE)
            await self._give_up("error", _UNSAFE_PAUSE, ended=True)
        else:
            await self._give_up("error", self._describe(error), ended=has_ended(error))

    async def _close(self) -> None:
        if not self._reported:
            await self._give_up("error", "the claim was closed without a report")

    async def _give_up(self, ending: PlainEnding, why: str, *, ended: bool = False) -> None:
        """A release or a suspend that raises nothing, because its caller has a better error to raise."""
        try:
            await self._report(ending, why, ended=ended)
        except Expired:
            pass  # The key is cancelled, so there is nothing to report.
        except SemelError as error:
            log.warning("could not report the end of an attempt at %r: %s", self.record["operation"], error)

    async def _report(
        self,
        ending: PlainEnding,
        why: str = "",
        *,
        outcome: Outcome | None = None,
        in_flight: bool = True,
        ended: bool = False,
        may_omit: bool = False,
    ) -> None:
        """The protocol chooses the verb. `why` is the evidence of a release, or the reason of a suspend."""

        def report_of(verb: str) -> Report:
            self._status = outcome.status if outcome else verb
            body = {"record": self._client.named(self.record), "fence": self.fence}
            if outcome:
                body["outcome"] = outcome.to_wire()
            elif verb == "release":
                body["evidence"] = statement(why)
            else:  # A suspend without `in_flight` already says that the handler has stopped.
                body.update(
                    given(reason=statement(why), in_flight=in_flight or None, ended=in_flight and ended or None)
                )
            return Report(self._name, verb, body, self._trace, proof_of(self._grant), self._labels.copy())

        has_turn = False
        try:
            async with self._order:
                has_turn = True
                for action in self._tell(Protocol.report, ending):
                    is_whole = action.do != "send" or await self._deliver(report_of(action.what), may_omit)
                    if outcome:
                        self.outcome = outcome if is_whole else not_stored(outcome.status, outcome.headers)
                    self._count(_RESULTS[action.what])
        finally:
            if outcome and not has_turn and not self._is_nested:  # It was cancelled while another command was out.
                self._client._reports.add(report_of("complete"))
            self._stop_renewing()

    async def _deliver(self, report: Report, may_omit: bool) -> bool:
        """Returns whether the store has taken all of it."""
        give_up, repeats = time.monotonic() + self._client.report_s, not self._receipt_decides
        try:
            if self._receipt_decides:
                self._client._outage.refuse_if_down()
            send = functools.partial(report.deliver, self._records, give_up, repeats, may_omit=may_omit)
            await self._command(self._records, send, may_be_cancelled=report.verb != "complete")
        except BaseException as error:
            answer = "refused" if is_final(error) or isinstance(error, Expired) else "lost"
            if self._tell(Protocol.answered, CALL, answer)[0].do == "queue":
                self._client._reports.add(report)
            self._count("unrecorded" if report.verb == "complete" else _RESULTS[report.verb])
            raise
        self._tell(Protocol.answered, CALL, "ok")
        return not report.is_omitted

    async def _command(self, records: Commands[Any], send: Callable[[], Any], *, may_be_cancelled: bool = True) -> Any:
        """Raises `Expired` if the store refuses because of a cancel, which can win only before the first effect."""
        try:
            with continuing(self._trace):
                return await resolved(send())
        except SemelError as error:
            if not ends_ownership(error):
                raise
            self.lost.set()
            if self._protocol.has_acted or not (may_be_cancelled and await is_cancelled(records, self.record)):
                raise
        self._count("expired")
        self._stop_renewing()
        raise Expired({"answer": "expired", "reason": "cancelled"})

    # The driver's part

    def _grant_of(self, id: str) -> tuple[Answer, Mapping[str, Any]]:
        return self.record, self._grant

    def _is_live(self, id: str) -> bool:
        return not self.lost.is_set() and super()._is_live(id)

    def _tell(self, event: Callable[..., None], *details: Any) -> list[Action]:
        with self._lock:
            return self._handle(event, details)

    async def _on_timer(self, action: Action, records: Commands[Any]) -> None:
        if time.monotonic() >= self._renew_until:
            self._client._reports.running.pop(self, None)
        elif not self.lost.is_set():
            await super()._on_timer(action, records)

    def _stop_renewing(self) -> None:
        """Takes no lock, because a finalizer calls it."""
        self._is_left, self._renew_until = True, -inf
        self._client._reports.running.pop(self, None)
        self._client.renewals.cancel(self._timer)

    def _count(self, result: str) -> None:
        """Emits the one `run` event of this attempt."""
        if not self._is_counted:
            self._is_counted = True
            self._client._telemetry.emit("run", "run", self.record["operation"], result, self._claimed_at)

    def _log_fields(self) -> list[str]:
        return [log_fields(self.record, self.fence, self._status)]

    def _describe(self, error: BaseException) -> str:
        return describe(error, self._client)
