"""Receipts under a claim: `Receipts.run`, `Receipts.commit`, and the transaction steps of a request."""

from __future__ import annotations

import contextlib
import inspect
import logging
from collections.abc import Callable
from typing import Any, Generic

from .._attempt.answers import has_ended, outcome_of_refusal, outcome_without_body, proves_no_effect
from .._attempt.orm_writes import expect_commit, note_receipt
from .._attempt.owner import Owner
from .._attempt.timers import SuspendWatch
from .._http.gateway import joined as joined_headers
from .._legacy.replayed_rows import follow
from .._stored.fingerprints import FILLED_CALL_SCHEME, before_added_fields
from .._stored.kept import identify
from .._stored.results import NOT_STORED, TYPES, Done
from .._transport.bridge import resolved, run_blocking
from .._values.codec import saved_rows
from .._values.former import located
from .._values.signatures import refuse_generator
from ..client import _check_plain
from ..errors import ConfigurationError, Declined, Indeterminate, NotStored, SemelError
from ..fingerprint import SCHEME, Fingerprint
from ..outcome import Outcome
from ..records import record_id
from ._conflicts import is_conflict
from ._databases import Joined, Tx
from ._protocol import OFF_PATH, ReceiptProtocol, Rollback, is_result, stands_despite
from ._settling import SETTLE_ATTEMPTS_MAX, Settler
from ._table import Attempt

log = logging.getLogger("semel")


class Claimed(Generic[Tx]):
    """One call. It keeps Semel's record in step with the receipts table. A step brings its request's client."""

    def __init__(self, receipts: ReceiptProtocol[Tx], client: Any = None) -> None:
        self._receipts, self._of_step = receipts, client
        self._table, self._database, self._is_async = receipts._table, receipts._database, receipts._is_async
        self._check_handler = refuse_generator if self._is_async else _check_plain
        #: Why the receipt that a step has found could not be reported.
        self._unrecorded: SemelError | None = None

    @property
    def _client(self) -> Any:
        return self._of_step or self._receipts._client

    async def _run(
        self,
        operation: str,
        key: str,
        handler: Callable[[Tx, Any], Any],
        options: dict[str, Any],
        *,
        strict: bool = False,
    ) -> Done:
        """See `Table.commit` for `strict`."""
        self._check_handler(handler)
        note_receipt()
        declare_receipt(options)
        joined = options.pop("_joined", None) or self._database._join(options.pop("session", None))
        request = {name: options.pop(name) for name in ("request", "fingerprint", "ignore") if name in options}
        fingerprints, kept = identify(**request, keep_request=options.get("keep_request", False))
        options["fingerprint"] = fingerprints
        if kept is not None:
            options["request"] = request["request"]
        watch = SuspendWatch()
        once = await self._claim(operation, key, options, joined)
        if once.claim is None:
            return replay(once.outcome, joined)
        claim: Owner = once.claim
        claim._watch, claim._waits_for_commit = watch, False
        # A request can't finish before the store has its steps.
        claim._receipt_decides = "_step_of" not in options
        # A receipt gets the first digest. Release 0.4.0 wrote that of a call as it was spelled, which its record has.
        by_name = [one for one in fingerprints if one.scheme == FILLED_CALL_SCHEME]
        attempt = Attempt(claim.downstream_key, int(claim.fence), [*by_name, *fingerprints])
        entered = returned = False

        async def work(tx: Tx) -> Any:
            nonlocal entered, returned
            entered, returned = True, False
            value = await self._call(handler, tx, claim)
            returned = True
            return value

        await claim._start()
        if claim.recovering and (by_name or before_added_fields(fingerprints)):
            attempt = await self._with_record(claim, attempt)
        if joined is not None:
            try:
                return _stored(await self._run_joined(joined, claim, attempt, work, strict))
            except Exception as error:
                if not (entered or is_conflict(error)):
                    _refuse_if_unread(claim, error)
                raise
        try:
            try:
                done = await self._commit(attempt, work, claim, strict=strict)
            except Exception as error:
                proves_no_effect(error, claim._claimed_at)  # Used up here, so that it cannot free an outer key.
                if not entered:
                    await claim._try_free(f"the handler was never started: {claim._describe(error)}")
                    _refuse_if_unread(claim, error)
                    raise
                outcome = await self._recover(claim, attempt, claim._describe(error))
                if outcome is None or not (returned and stands_despite(error, outcome)):
                    raise
                return Done(outcome, False)
            claim._count("replayed" if done.replayed else "ran")
            await self._complete(claim, done.outcome)
        except BaseException as error:
            if not claim._reported and not isinstance(error, GeneratorExit):
                await claim._suspend(claim._describe(error), ended=has_ended(error))
            claim._stop_renewing()
            raise
        return _stored(done)

    async def _with_record(self, claim: Owner, attempt: Attempt) -> Attempt:
        """See `Attempt.with_record`. If the record cannot be read, this gives the claim up."""
        try:
            return attempt.with_record(await resolved(self._client.records.get(claim.record)))
        except Exception as error:
            reason = f"could not read the record: {claim._describe(error)}"
            await claim._try_free(f"the handler was never started: {reason}")
            raise Indeterminate({"reason": reason, "next": "retry", "retry_after_ms": 1000}) from error
        except BaseException:
            claim._stop_renewing()
            raise

    async def _step(self, name: str, key: str, handler: Callable[[Tx], Any], options: dict[str, Any]) -> Done:
        """A transaction step. It commits before it returns, because later steps rely on its result."""
        joined = options["_joined"] = self._database._join(options.pop("session"))
        progress = options.pop("_progress")
        replayed = progress.replayed_rows.setdefault(self._database._source, [])
        has_failed = has_run = False

        async def work(tx: Tx) -> Any:
            nonlocal has_failed, has_run
            has_run = True
            await self._database._refresh(tx, replayed)
            try:
                return await handler(tx)
            except Declined as refusal:
                raise Rollback(outcome_of_refusal(refusal)) from None
            except NotStored:
                has_failed = True
                raise

        def call(tx: Tx, _: object) -> Any:
            return work(tx) if self._is_async else run_blocking(work(tx))

        async with joined.committing(lambda: has_run, replayed) if joined else contextlib.AsyncExitStack():
            try:
                done = await self._run(name, key, call, options, strict=True)
            except NotStored as error:
                done = Done(outcome_without_body(error), True)
                if has_failed or not is_result(done.outcome):
                    raise
        if self._unrecorded:
            raise self._unrecorded
        if done.replayed and TYPES in done.outcome.headers:
            done = Done(done.outcome, True, done.value)
            replayed += saved_rows(done.value)
            if joined and replayed and not self._is_async:
                follow(joined._session, replayed, progress.has_caught_up)
        return done

    async def _run_joined(
        self, joined: Joined[Tx], claim: Owner, attempt: Attempt, work: Callable[[Tx], Any], strict: bool
    ) -> Done:
        """Only the committed row decides the report. A hook may signal a commit although a savepoint undid the work."""
        listeners: list[Callable[[bool], None]] = []

        async def settle(can_read: bool) -> None:
            outcome = None
            try:
                if can_read:
                    outcome = await self._recover(claim, attempt, "the application's transaction did not commit it")
                if not claim._reported:
                    await claim._suspend("the receipt could not be read after the transaction; a retry will read it")
            finally:
                claim._stop_renewing()
                for tell in listeners:
                    tell(outcome is not None or not can_read)

        try:
            done = await self._commit(attempt, work, claim, joined, strict=strict)
            listeners += expect_commit(attempt.id)
            return done
        except Exception as error:
            proves_no_effect(error, claim._claimed_at)
            raise
        finally:
            claim._await_transaction()
            await joined.after_end(settle)

    async def _call(self, handler: Callable[..., Any], *args: Any) -> Any:
        value = handler(*args)
        if inspect.iscoroutine(value) and not self._is_async:
            value.close()
            raise ConfigurationError("the handler returned a coroutine; use AsyncReceipts")
        return await resolved(value)

    async def _claim(self, operation: str, key: str, options: dict[str, Any], joined: Joined[Tx] | None) -> Any:
        record = record_id(operation, str(key), options.get("principal"), options.get("tenant"))
        for attempt in range(SETTLE_ATTEMPTS_MAX):
            try:
                return await resolved(self._client.claim(operation, key, **options))
            except Indeterminate as indeterminate:
                if indeterminate.held in OFF_PATH:
                    raise
                service = options.get("service") or getattr(self._client, "blocking", self._client).service
                work = Settler(self._receipts).before_claim(
                    self._client.records, located(record, indeterminate.answer), service, attempt
                )
                try:
                    may_claim = await (joined.outside(work) if joined else work)
                except ConfigurationError:
                    raise
                except Exception as error:
                    indeterminate.retry_after_ms = getattr(error, "retry_after_ms", None) or 1000
                    raise indeterminate from error
                if not may_claim:
                    raise
        return await resolved(self._client.claim(operation, key, **options))

    async def _commit(
        self,
        attempt: Attempt,
        handler: Callable[[Tx], Any],
        claim: Owner | None,
        joined: Joined[Tx] | None = None,
        *,
        strict: bool = False,
    ) -> Done:
        async def guard() -> None:
            if claim and (claim.lost.is_set() or claim._watch.may_have_expired(claim._lease)):
                await claim._renew(claim._records if self._is_async else claim._client.records)

        done, fence = await self._receipts._commit(attempt, handler, guard, joined, strict=strict)
        if claim:
            claim._note_receipt_fence(fence)
        return replay(done.outcome, joined) if done.replayed else done

    async def _commit_request(self, request: Any, handler: Callable[[Tx], Any], session: Any) -> Done:
        self._check_handler(handler)
        joined = self._database._join(session)
        attempt, claim = attempt_of(request)
        note_receipt()
        if claim and claim._is_nested and claim.recovering:  # The proxy may have matched an earlier release's digest.
            attempt = await self._with_record(claim, attempt)

        def note_commit() -> None:
            if claim and claim.on_failure == "receipt":
                claim._receipt_decides = True

        def allow_another() -> None:
            if claim:
                claim._receipt_fingerprint = attempt.fingerprints[0]

        async def verify(can_read: bool) -> None:
            committed = False
            try:
                committed = not can_read or await self._table.has_outcome(attempt)
                if not committed:
                    allow_another()
                elif can_read:
                    note_commit()
            except Exception as error:
                log.warning("could not read the receipt of a transaction; a retry will: %s", error)
            finally:
                for tell in listeners:
                    tell(committed)

        try:
            done = await self._commit(attempt, lambda tx: self._call(handler, tx), claim, joined)
        except Exception:
            allow_another()
            raise
        if joined is None:
            note_commit()
        elif listeners := expect_commit(attempt.id):
            await joined.after_end(verify)
        return _stored(done)

    async def _recover(self, claim: Owner, attempt: Attempt, reason: str) -> Outcome | None:
        """Asks the database whether the transaction committed, and reports the answer if there is one."""
        if (receipt := await self._receipts._final_receipt(attempt)) is None:
            return None
        if (outcome := receipt.outcome_for(attempt)) is None:
            await claim._try_free(f"no receipt in {self._table.name}, and fenced off: {reason}", fenced=True)
        else:
            claim._note_receipt_fence(receipt.fence)
            await self._complete(claim, outcome)
        return outcome

    async def _complete(self, claim: Owner, outcome: Outcome) -> None:
        try:
            await claim._complete_or_omit(outcome)
        except SemelError as error:
            if claim._reports_earlier_receipt:
                self._unrecorded = error
            log.warning("a transaction committed, and its key will be settled from the receipt: %s", error)


def declare_receipt(options: dict[str, Any]) -> None:
    """Adds the promise of a receipt to the options of a claim."""
    if options.pop("on_lapse", None) not in (None, "hold") or options.get("on_failure") not in (None, "receipt"):
        raise ConfigurationError('receipts set on_failure="receipt" themselves; remove on_failure and on_lapse')
    options["on_failure"] = "receipt"


def _refuse_if_unread(claim: Owner, error: Exception) -> None:
    """The database's own error would say "rolled back", but an earlier attempt may have committed."""
    if claim.recovering and not isinstance(error, SemelError):
        reason = f"could not read the receipt: {claim._describe(error)}"
        raise Indeterminate({"reason": reason, "next": "retry", "retry_after_ms": 1000}) from error


def _stored(done: Done) -> Done:
    if NOT_STORED in done.outcome.headers:
        raise NotStored({"answer": "completed", "outcome": done.outcome.to_wire()})
    return done


def attempt_of(request: Any) -> tuple[Attempt, Owner | None]:
    """Takes a FastAPI or Django request with its claim, or the headers that the proxy has added."""
    context = getattr(request, "META", None) or getattr(request, "scope", None)
    if context is None:
        return _from_headers(joined_headers(request.items())), None
    claim = context.get("semel.claim")
    if claim is None:
        raise ConfigurationError('this request has no claim; give its route @idempotent(on_failure="receipt")')
    # Taken before the handler runs: a call that overlaps it would replay its result instead of writing.
    fingerprint, claim._receipt_fingerprint = claim._receipt_fingerprint, None
    if fingerprint is None:
        raise ConfigurationError("a request has one receipt; make all its writes in one call of `commit`")
    return Attempt(claim.downstream_key, int(claim.fence), [fingerprint]), claim


def _from_headers(sent: dict[str, str]) -> Attempt:
    try:
        fingerprint = Fingerprint(SCHEME, bytes.fromhex(sent["semel-fingerprint"]))
        return Attempt(sent["semel-downstream-key"], int(sent["semel-fence"]), [fingerprint])
    except (KeyError, ValueError):
        raise ConfigurationError(
            "Semel-Downstream-Key, Semel-Fence or Semel-Fingerprint is missing or malformed; "
            "send the request through `semel proxy` with an idempotency key"
        ) from None


def replay(outcome: Outcome, joined: Joined[Any] | None) -> Done:
    return joined.replay(Done(outcome, True)) if joined else Done(outcome, True)
