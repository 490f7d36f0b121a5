"""A persistence layer for the idempotency utility of AWS Lambda Powertools.

    from aws_lambda_powertools.utilities.idempotency import IdempotencyConfig, idempotent
    from semel.powertools import SemelPersistenceLayer

    @idempotent(persistence_store=SemelPersistenceLayer(), config=IdempotencyConfig(event_key_jmespath="order_id"))
    def handler(event, context): ...

The handler runs at most once for each key until somebody has said that a run came to nothing. That is where it differs
from the layer for DynamoDB: a run that died, or that raised, isn't run again unless `on_failure` allows it.

The record's operation and key are the two halves of the Powertools key, `FUNCTION#HASH`. Semel's errors arrive as the
`__cause__` of an `IdempotencyPersistenceLayerError`. These differ from DynamoDB too:

- A result that cannot be serialized completes the key, and retries get `NotStored`.
- After `expires_after_seconds`, the key is `Expired` for the evidence window. See `evidence_s`.
- The lease uses the cluster's clock, and is renewed.
- A durable function that replays while its key is in progress gets `IdempotencyAlreadyInProgressError`. So a durable
  handler that is decorated as a whole cannot resume after a wait: use `idempotent_function` inside its steps.
- After you turn payload validation on, earlier records count as having a different payload.
"""

from __future__ import annotations

import hashlib
import threading
import time
from contextvars import ContextVar
from datetime import datetime, timedelta
from types import SimpleNamespace
from typing import Any, Callable, Dict, Mapping, Optional, Sequence, Tuple, Type, Union

from aws_lambda_powertools.utilities.idempotency.exceptions import (
    IdempotencyAlreadyInProgressError,
    IdempotencyItemAlreadyExistsError,
    IdempotencyItemNotFoundError,
    IdempotencyValidationError,
)
from aws_lambda_powertools.utilities.idempotency.persistence.base import BasePersistenceLayer
from aws_lambda_powertools.utilities.idempotency.persistence.datarecord import STATUS_CONSTANTS, DataRecord

from ._attempt.answers import proves_no_effect
from ._introspection.frames import powertools_catcher
from ._stored.results import NOT_STORED, not_stored
from ._transport.bridge import run_blocking
from ._transport.retry import Backoff
from ._http.contract.names import without_credentials
from ._values.recovery import check_recovery, check_time_function
from .claim import Claim, Once
from .client import Client
from .errors import ConfigurationError, Conflict, Expired, InProgress, Indeterminate, NoEffect, NotStored, Refused, SemelError
from .fingerprint import Fingerprint
from .outcome import Outcome
from .records import MISSING, record_id

__all__ = ["SemelPersistenceLayer"]

#: The longest that a Lambda function runs, s.
RUN_S_MAX = 900.0
#: What a name of an operation may take, bytes.
OPERATION_BYTES_MAX = 128
#: The longest pause of a message that waits for its key.
POLL_S_MAX = 1.0

#: The claims of this context's handlers, for threads that got a copy of it, as from `asyncio.to_thread`.
_running: ContextVar[Tuple[Claim, ...]] = ContextVar("semel.powertools_claims", default=())


class SemelPersistenceLayer(BasePersistenceLayer):  # type: ignore[misc, unused-ignore]
    """Keeps what Powertools' idempotency utility has to remember in Semel.

    `client`: default one of the environment (SEMEL_ENDPOINT, SEMEL_TOKEN). `no_effect`: exceptions of the handler that mean
    that nothing happened and nothing can happen any more; they release the key, as does `semel.NoEffect`. After any other
    the key is indeterminate. `evidence_s`: how long after `expires_after_seconds` a key still doesn't run again; default
    the policy's. As much as `expires_after_seconds` itself: the key runs again as soon as its outcome isn't replayed.

    `on_failure`, `resend_for_s` and `service` are as in `Client.claim`. The key is a hash, so give a resolver something
    to look for: `labels(event)` returns the record's labels, and `keep_request` keeps the event.
    After renaming the function or its `key_prefix`, list the earlier operation in `formerly`.
    `created_at(event)` returns a time that the producer put in the payload, which lets new events run after a restore.
    A broker's own time, such as `SentTimestamp`, is no proof: a republished message gets a new one.

    An event from a queue, stream or bus has few deliveries. So while its key is in progress or Semel is down, it waits
    for up to half of the function's time-out.

    With `idempotent_function`, it waits only if you call `config.register_lambda_context(context)` and pass the whole
    record. A held key fails at once, so give the queue a redrive policy, or the function an on-failure destination, or
    AWS drops the event in the end.
    """

    def __init__(
        self,
        client: Optional[Client] = None,
        *,
        no_effect: Tuple[Type[Exception], ...] = (),
        evidence_s: Optional[int] = None,
        principal: Optional[str] = None,
        on_failure: Optional[str] = None,
        resend_for_s: Union[float, timedelta, None] = None,
        keep_request: bool = False,
        service: Optional[str] = None,
        labels: Optional[Callable[[Any], Mapping[str, object]]] = None,
        formerly: Sequence[str] = (),
        reserve_former: bool = True,
        created_at: Optional[Callable[[Any], Union[datetime, float, str, None]]] = None,
    ) -> None:
        super().__init__()  # type: ignore[no-untyped-call, unused-ignore]
        self.client = client or Client()
        self.no_effect: Tuple[Type[Exception], ...] = (NoEffect, *no_effect)
        self.evidence_s = evidence_s
        self.principal = principal
        self._lock = threading.Lock()
        # By key and thread: a handler that outlived its lease must not report with its successor's claim.
        self._owned: Dict[str, Dict[int, Claim]] = {}
        self._raised = threading.local()
        self._claiming = threading.local()
        self._recovery = dict(on_failure=on_failure, resend_for_s=resend_for_s, keep_request=keep_request, service=service)
        self._recovery.update(formerly=formerly, reserve_former=reserve_former)
        check_recovery(self._recovery)
        if labels is not None and not callable(labels):
            raise ConfigurationError('labels: expected a function such as lambda event: {"order": event["order_id"]}')
        self._labels = labels
        check_time_function(created_at)
        self._created_at = created_at
        #: The most time that a call had left, which is about the function's time-out.
        #: Powertools makes a shallow copy of the layer for each call, and the copies must share it.
        self._longest = SimpleNamespace(left_s=0.0)

    @property
    def claim(self) -> Claim:
        """The claim of the handler that runs on this thread or in this context, with its `downstream_key`."""
        thread = threading.get_ident()
        with self._lock:
            owned = [pair for owners in self._owned.values() for pair in owners.items()]
        claims = [claim for owner, claim in owned if owner == thread or claim in _running.get()]
        if not claims:
            raise ConfigurationError(
                "no claim: read `claim` in the decorated function, for an event that has a key, and pass it to your threads"
            )
        return max(claims, key=lambda claim: claim._claimed_at)

    def save_inprogress(self, data: Any, remaining_time_in_millis: Optional[int] = None) -> None:
        """Claims the key, or raises what keeps Powertools from running the handler."""
        self._claiming.event = data
        try:
            super().save_inprogress(data, remaining_time_in_millis)
        except IdempotencyItemAlreadyExistsError as exists:
            record = exists.old_data_record or self.get_record(data)
            if record is not None and record.status == STATUS_CONSTANTS["INPROGRESS"]:
                record = _OwnedElsewhere(record.idempotency_key)
            exists.old_data_record = record
            raise
        finally:
            self._claiming.event = None

    def delete_record(self, data: Any, exception: Exception) -> None:
        """The handler raised: kept for what it says about its effect."""
        self._raised.exception = exception
        try:
            super().delete_record(data, exception)
        finally:
            self._raised.exception = None

    def _put_record(self, data_record: DataRecord) -> None:
        operation, key = _identity(data_record.idempotency_key)
        run_s = None
        if data_record.in_progress_expiry_timestamp is not None:
            run_s = max(1.0, data_record.in_progress_expiry_timestamp / 1000 - time.time())
        event = getattr(self._claiming, "event", None)
        labels = None if self._labels is None else {name: str(value) for name, value in self._labels(event).items()}
        try:
            once = self._claim_patiently(
                run_s if _is_message(event) else None,
                operation,
                key,
                principal=self.principal,
                fingerprint=Fingerprint.raw((data_record.payload_hash or "").encode("utf-8")),
                # As long as the function may run: then it is over for certain, whatever became of it.
                # Under `resend` attempts may overlap, so the store's short lease is enough.
                lease_s=None if self._recovery["on_failure"] == "resend" else run_s,
                request=without_credentials(event) if self._recovery["keep_request"] else MISSING,
                labels=labels,
                created_at=None if self._created_at is None else self._created_at(event),
                _follows_answer=True,
                replay_s=self.expires_after_seconds,
                evidence_s=self.evidence_s,
                **self._recovery,
            )
        except Conflict as conflict:
            raise IdempotencyValidationError("Payload does not match stored record for this event key") from conflict
        except InProgress as other:
            raise IdempotencyItemAlreadyExistsError(
                old_data_record=DataRecord(data_record.idempotency_key, status=STATUS_CONSTANTS["INPROGRESS"])
            ) from other
        if once.claim is None:
            found = self._completed(data_record.idempotency_key, once.outcome, data_record.payload_hash)
            self._save_to_cache(found)
            raise IdempotencyItemAlreadyExistsError(old_data_record=found)
        # Whatever ends the handler without a word (SystemExit, a killed thread) must not be renewed for ever.
        once.claim.renew_until(time.monotonic() + (RUN_S_MAX if run_s is None else run_s))
        once.claim.start()
        with self._lock:
            self._owned.setdefault(data_record.idempotency_key, {})[threading.get_ident()] = once.claim
        _running.set((*(claim for claim in _running.get() if not claim._reported), once.claim))

    def _claim_patiently(self, run_s: Optional[float], operation: str, key: str, **options: Any) -> Once:
        """Given the time left, asks again until half of the time-out remains. The messages of a batch share that wait."""
        timeout_s = self._longest.left_s = max(self._longest.left_s, run_s or 0)
        ends_at, backoff = time.monotonic() + (run_s or 0), Backoff()
        earlier: Optional[SemelError] = None
        while True:
            try:
                once = self.client.claim(operation, key, **options)
            except SemelError as error:
                pause = min(POLL_S_MAX, backoff.pause_s(error.retry_after_ms))
                is_held = isinstance(error, Indeterminate) and error.answer.get("next") != "retry"
                if is_held or not error.retryable or time.monotonic() + pause > ends_at - timeout_s / 2:
                    raise
                earlier = error
                time.sleep(pause)
                continue
            if earlier and once.claim and time.monotonic() > ends_at - timeout_s / 4:
                once.claim.close()  # The answer came so late that Lambda might stop the handler in its effect.
                raise earlier
            return once

    def _update_record(self, data_record: DataRecord) -> None:
        claim = self._take(data_record.idempotency_key)
        body = (data_record.response_data or "").encode("utf-8")
        run_blocking(claim._complete(Outcome(200, body, "application/json"), may_omit=True))

    def _delete_record(self, data_record: DataRecord) -> None:
        claim = self._take(data_record.idempotency_key)
        exception: Optional[Exception] = getattr(self._raised, "exception", None)
        if exception is None:
            run_blocking(claim._give_up("unknown", "deleted"))
        elif powertools_catcher(exception) in ("_serialize_response", "save_success"):
            # The handler returned, so its effect happened, whatever the type of the exception.
            claim.complete(not_stored())
        elif powertools_catcher(exception) in ("_get_function_response", None) and proves_no_effect(
            exception, claim._claimed_at, self.no_effect
        ):
            run_blocking(claim._report("no_effect", claim._describe(exception)))
        else:
            run_blocking(claim._give_up("unknown", claim._describe(exception), ended=True))

    def _get_record(self, idempotency_key: str) -> DataRecord:
        operation, key = _identity(idempotency_key)
        try:
            record = self.client.records.get(record_id(operation, key, self.principal), with_outcome=True)
        except Refused as refused:
            if refused.code == "not_found":
                raise IdempotencyItemNotFoundError from refused
            raise
        state = record.get("state")
        if state == "in_progress":
            return DataRecord(idempotency_key, status=STATUS_CONSTANTS["INPROGRESS"])
        if state == "indeterminate":
            raise Indeterminate(record)
        if state == "expired":
            raise Expired({"reason": "replay_over", **record})
        outcome = Outcome.of_wire(record["outcome"], completed_at=record.get("completed_at"))
        # The payload's own hash isn't kept, but its fingerprint is.
        wanted = [one["digest"] for one in record.get("fingerprints") or []]
        return self._completed(idempotency_key, outcome, _Hash.of(wanted))

    def _completed(self, idempotency_key: str, outcome: Outcome, payload_hash: Optional[str]) -> DataRecord:
        if outcome.body is None or NOT_STORED in outcome.headers:
            raise NotStored({"answer": "completed"})
        expires = None
        if outcome.completed_at is not None:
            completed = datetime.fromisoformat(outcome.completed_at.replace("Z", "+00:00")).timestamp()
            expires = int(completed) + self.expires_after_seconds
            # The service says what is expired: this is for whoever shows it, and a clock of ours that is ahead says nothing.
            expires = expires if expires > time.time() else None
        return DataRecord(
            idempotency_key,
            status=STATUS_CONSTANTS["COMPLETED"],
            expiry_timestamp=expires,
            response_data=outcome.body.decode("utf-8"),
            payload_hash="" if payload_hash is None else payload_hash,
        )

    def _take(self, idempotency_key: str) -> Claim:
        with self._lock:
            claims = self._owned.get(idempotency_key, {})
            claim = claims.popitem()[1] if len(claims) == 1 else claims.pop(threading.get_ident(), None)
            if not claims:
                self._owned.pop(idempotency_key, None)
        if claim is None:
            raise RuntimeError("this layer holds no claim for the key; give each decorated function its own layer")
        return claim


class _OwnedElsewhere(DataRecord):  # type: ignore[misc, unused-ignore]
    """An in-progress record that raises when its status is read.

    In a durable function's replay Powertools takes INPROGRESS as permission to run the handler. Raising from
    `save_inprogress` would stop that too, but Powertools would wrap the error as a failure of the store.
    """

    @property
    def status(self) -> str:
        raise IdempotencyAlreadyInProgressError(
            f"Execution already in progress with idempotency key: {self.idempotency_key}. Retry later. "
            "In a durable function, use idempotent_function inside a step instead of decorating the handler."
        )


def _is_message(event: Any) -> bool:
    """Whether it is an event or a record of SQS, SNS, S3, Kinesis, DynamoDB, Kafka, Amazon MQ or EventBridge."""
    if isinstance(event, list):  # From EventBridge Pipes.
        return any(map(_is_message, event[:1]))
    return isinstance(event, Mapping) and any(name in event for name in ("Records", "eventSource", "EventSource", "detail-type"))


class _Hash(str):
    """A payload hash of which the fingerprint alone is known: equal to whatever has that fingerprint."""

    digests: Tuple[str, ...] = ()

    @classmethod
    def of(cls, digests: Any) -> _Hash:
        own = cls()
        own.digests = tuple(digests)
        return own

    def __eq__(self, other: object) -> bool:
        return isinstance(other, str) and Fingerprint.raw(other.encode("utf-8")).hex in self.digests

    def __ne__(self, other: object) -> bool:
        return not self == other

    def __hash__(self) -> int:
        return hash(self.digests)


def _identity(idempotency_key: str) -> Tuple[str, str]:
    """`FUNCTION#HASH` as operation and key: so that a function's records can be listed, and quotas set for it."""
    operation, _, key = idempotency_key.rpartition("#")
    plain = "".join(c if " " <= c <= "~" else "?" for c in operation) or "lambda"
    if plain != operation or len(plain) > OPERATION_BYTES_MAX:
        digest = hashlib.sha256(operation.encode("utf-8")).hexdigest()[:32]
        plain = f"{plain[: OPERATION_BYTES_MAX - 33]}~{digest}"
    return plain, key
