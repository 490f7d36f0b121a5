"""Receipts under a claim: `Receipts.run` and `Receipts.commit`."""

from __future__ import annotations

import functools
import inspect
import logging
from collections.abc import Callable
from typing import Any, Generic

from .._attempt.answers import has_ended, proves_no_effect, replay
from .._attempt.orm_writes import expect_commit, note_receipt
from .._attempt.owner import Owner
from .._attempt.protocol import CALL
from .._http.gateway import joined as joined_headers
from .._stored.fingerprints import FILLED_CALL_SCHEME, before_added_fields
from .._stored.kept import identify
from .._stored.results import NOT_STORED, Done
from .._transport.bridge import resolved
from .._values.former import located
from .._values.signatures import check_parameters, check_plain, refuse_generator
from ..errors import ConfigurationError, Indeterminate, NotStored, SemelError
from ..fingerprint import SCHEME, Fingerprint
from ..records import record_id
from ._conflicts import is_conflict
from ._databases import Joined, Tx
from ._protocol import OFF_PATH, ReceiptProtocol
from ._table import Attempt
from ._transaction import Ended, Transaction

log = logging.getLogger("semel")


class Claimed(Generic[Tx]):
    """Keeps Semel's record in step with the receipts table."""

    def __init__(self, receipts: ReceiptProtocol[Tx]) -> None:
        self._receipts = receipts
        self._table, self._database, self._is_async = receipts._table, receipts._database, receipts._is_async

    def _check_handler(self, handler: Callable[..., Any], *parameters: str) -> None:
        (refuse_generator if self._is_async else check_plain)(handler)
        check_parameters(handler, "connection", *parameters)

    async def _run(self, operation: str, key: str, handler: Callable[[Tx, Any], Any], options: dict[str, Any]) -> Done:
        self._check_handler(handler, "claim")
        declare_receipt(options)
        transaction = Transaction(self._receipts, options.pop("session", None))
        request = {name: options.pop(name) for name in ("request", "fingerprint", "ignore") if name in options}
        fingerprints, kept = identify(**request, keep_request=options.get("keep_request", False))
        options["fingerprint"] = fingerprints
        if kept is not None:
            options["request"] = request["request"]
        once = await self._claim(operation, key, options, transaction)
        if once.claim is None:
            return _for_caller(replay(once.outcome), transaction.joined)
        claim: Owner = once.claim
        claim._waits_for_commit, claim._receipt_decides = False, True
        # A receipt gets the first digest. Release 0.4.0 wrote that of a call as it was spelled, which its record has.
        by_name = [one for one in fingerprints if one.scheme == FILLED_CALL_SCHEME]
        attempt = Attempt(claim.downstream_key, int(claim.fence), [*by_name, *fingerprints])
        await claim._start()
        if claim.recovering and (by_name or before_added_fields(fingerprints)):
            attempt = await self._with_record(claim, attempt)
        try:
            done = await self._transact(claim, transaction, attempt, lambda tx: self._call(handler, tx, claim))
        except Exception as error:
            proves_no_effect(error, claim._claimed_at)  # Used up here, so that it cannot free an outer key.
            if not (transaction.has_started or (transaction.joined and is_conflict(error))):
                _refuse_if_unread(claim, error)
            raise
        return _for_caller(done, transaction.joined)

    async def _transact(
        self, claim: Owner, transaction: Transaction[Tx], attempt: Attempt, work: Callable[[Tx], Any]
    ) -> Done:
        guard, report = functools.partial(_confirm, claim, self._is_async), functools.partial(self._report, claim)
        if transaction.joined:
            try:
                return await transaction.join(transaction.joined, attempt, work, guard, report)
            finally:
                claim._await_transaction()
        try:
            ended = await transaction.run(attempt, work, guard, saves_trip=False)
            await report(ended)
        except BaseException as error:
            if not (claim._reported or isinstance(error, GeneratorExit)):
                await claim._give_up("unknown", claim._describe(error), ended=has_ended(error))
            claim._stop_renewing()
            raise
        if ended.error:
            raise ended.error
        assert ended.done, "a transaction without an error has committed"
        return ended.done

    async def _report(self, claim: Owner, ended: Ended) -> None:
        why = claim._describe(ended.error) if ended.error else ""
        if ended.done:
            claim._count("replayed" if ended.done.replayed else "ran")
            try:
                await claim._complete(ended.done.outcome, may_omit=True)
            except SemelError as error:
                log.warning("a transaction committed, and its key will be settled from the receipt: %s", error)
        elif ended.verdict == "fenced":
            await claim._give_up("no_effect", f"no receipt in {self._table.name}, and fenced off: {why}")
        elif ended.verdict == "not_started":
            await claim._give_up("no_effect", f"the handler was never started: {why}")
        elif not claim._reported:
            await claim._give_up("unknown", f"the receipt could not be read, and a retry will: {why}", ended=True)

    async def _with_record(self, claim: Owner, attempt: Attempt) -> Attempt:
        """See `Attempt.with_record`. If the record cannot be read, this gives the claim up."""
        try:
            return attempt.with_record(await resolved(self._receipts._client.records.get(claim.record)))
        except Exception as error:
            reason = f"could not read the record: {claim._describe(error)}"
            await claim._give_up("no_effect", f"the handler was never started: {reason}")
            raise Indeterminate({"reason": reason, "next": "retry", "retry_after_ms": 1000}) from error
        except BaseException:
            claim._stop_renewing()
            raise

    async def _call(self, handler: Callable[..., Any], *args: Any) -> Any:
        value = handler(*args)
        if inspect.iscoroutine(value) and not self._is_async:
            value.close()
            raise ConfigurationError("the handler returned a coroutine; use AsyncReceipts")
        return await resolved(value)

    async def _claim(self, operation: str, key: str, options: dict[str, Any], transaction: Transaction[Tx]) -> Any:
        client, record = (
            self._receipts._client,
            record_id(operation, str(key), options.get("principal"), options.get("tenant")),
        )
        service = options.get("service") or getattr(client, "blocking", client).service
        while True:
            try:
                return await resolved(client.claim(operation, key, **options))
            except Indeterminate as indeterminate:
                if indeterminate.held in OFF_PATH:
                    raise
                work = transaction.settle(client.records, located(record, indeterminate.answer), service)
                try:
                    may_claim = await (transaction.joined.outside(work) if transaction.joined else work)
                except ConfigurationError:
                    raise
                except Exception as error:
                    indeterminate.retry_after_ms = getattr(error, "retry_after_ms", None) or 1000
                    raise indeterminate from error
                if not may_claim:
                    raise

    async def _commit_request(self, request: Any, handler: Callable[[Tx], Any], session: Any) -> Done:
        self._check_handler(handler)
        joined = self._database._join(session)
        attempt, claim = attempt_of(request)
        has_started = False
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

        async def work(tx: Tx) -> Any:
            nonlocal has_started
            has_started = True
            return await self._call(handler, tx)

        async def fence(can_read: bool) -> None:
            # The row gets this attempt's own fence, so that the request can still try another transaction.
            row = await self._receipts._final_receipt(attempt._replace(fence=attempt.fence - 1)) if can_read else None
            if claim and row and claim._receipt_fingerprint:
                claim._is_fenced = row.outcome is None

        guard = functools.partial(_confirm, claim, self._is_async)
        try:
            done, _ = await self._receipts._commit(attempt, work, guard, joined)
        except Exception:
            allow_another()
            if has_started and claim and claim.on_failure == "receipt" and not (claim.recovering or claim._is_nested):
                await (joined.after_end(fence) if joined else fence(True))
            raise
        if joined is None:
            note_commit()
        elif listeners := expect_commit(attempt.id):
            await joined.after_end(verify)
        return _for_caller(done, joined)


def declare_receipt(options: dict[str, Any]) -> None:
    """Adds the promise of a receipt to the options of a claim."""
    if options.get("on_failure") not in (None, "receipt"):
        raise ConfigurationError('receipts set on_failure="receipt" themselves; remove on_failure')
    options["on_failure"] = "receipt"


async def _confirm(claim: Owner | None, is_async: bool) -> None:
    """A blocking handler may run under the claim of an async server."""
    if claim:
        await claim._confirm(CALL, claim._records if is_async else claim._client.records)


def _refuse_if_unread(claim: Owner, error: Exception) -> None:
    """The database's own error would say "rolled back", but an earlier attempt may have committed."""
    if claim.recovering and not isinstance(error, SemelError):
        reason = f"could not read the receipt: {claim._describe(error)}"
        raise Indeterminate({"reason": reason, "next": "retry", "retry_after_ms": 1000}) from error


def _for_caller(done: Done, joined: Joined[Any] | None) -> Done:
    if NOT_STORED in done.outcome.headers:
        raise NotStored({"answer": "completed", "outcome": done.outcome.to_wire()})
    return joined.replay(done) if joined and done.replayed else done


def attempt_of(request: Any) -> tuple[Attempt, Owner | None]:
    """Takes a FastAPI or Django request with its claim, or the headers that the proxy has added."""
    context = getattr(request, "META", None) or getattr(request, "scope", None)
    if context is None:
        return _from_headers(joined_headers(request.items())), None
    claim = context.get("semel.claim")
    if claim is None:
        raise ConfigurationError('this request has no claim; give its route @idempotent(on_failure="receipt")')
    # Taken before the handler runs: a call that overlaps it would replay its result instead of writing.
    fingerprint, claim._receipt_fingerprint, claim._is_fenced = claim._receipt_fingerprint, None, False
    if fingerprint is None:
        raise ConfigurationError("a request has one receipt; make all its writes in one call of `commit`")
    return Attempt(claim.downstream_key, int(claim.fence), [fingerprint]), claim


def _from_headers(sent: dict[str, str]) -> Attempt:
    try:
        fingerprint = Fingerprint(SCHEME, bytes.fromhex(sent["semel-fingerprint"]))
        return Attempt(sent["semel-downstream-key"], int(sent["semel-fence"]), [fingerprint])
    except KeyError, ValueError:
        raise ConfigurationError(
            "Semel-Downstream-Key, Semel-Fence or Semel-Fingerprint is missing or malformed; "
            "send the request through `semel proxy` with an idempotency key"
        ) from None
