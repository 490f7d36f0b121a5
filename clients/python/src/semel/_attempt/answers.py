"""Turns the store's answers into outcomes, and a handler's errors into reports. FORMAT.md has stored refusals."""

from __future__ import annotations

import logging
import time
from collections.abc import Mapping
from typing import Any

from .._stored.results import DECLINED, NOT_STORED, Done, not_stored
from .._transport.bridge import resolved
from .._values.plain import dumps
from .._values.unusable import UnusableResult
from ..errors import (
    Conflict,
    Declined,
    Expired,
    Indeterminate,
    InProgress,
    NoEffect,
    NotStored,
    ProtocolError,
    SemelError,
)
from ..outcome import Outcome
from ..records import Answer, Commands
from .runner import ClaimSession

log = logging.getLogger("semel")

DATA_BYTES_MAX = 16 << 10


def replayed_outcome(answer: Mapping[str, Any]) -> Outcome:
    """Returns the recorded outcome, or raises the error that says why there is none."""
    kind_of = answer.get("answer")
    if kind_of == "completed":
        if answer.get("not_stored") or not isinstance(answer.get("outcome"), dict):
            raise NotStored(answer)
        outcome = Outcome.of_wire(answer["outcome"], answer.get("stale") is True, answer.get("completed_at"))
        if NOT_STORED in outcome.headers:
            raise NotStored(answer)
        return outcome
    kinds = {"conflict": Conflict, "in_progress": InProgress, "indeterminate": Indeterminate, "expired": Expired}
    kind = kinds.get(str(kind_of))
    raise kind(answer) if kind else ProtocolError(f"unknown claim answer {kind_of!r}; upgrade the client")


def outcome_of_refusal(refusal: Declined) -> Outcome:
    """The refusal stands even if its data cannot be stored."""
    try:
        if len(body := dumps(refusal.data)) > DATA_BYTES_MAX:
            raise ValueError(f"it is larger than {DATA_BYTES_MAX} bytes")
    except Exception as error:
        log.error("storing Declined without its data: %s", error)
        body = b"null"
    return Outcome(422, body, "application/json", {DECLINED: "true"})


def raise_if_declined(outcome: Outcome) -> None:
    if DECLINED in outcome.headers:
        raise Declined(None if NOT_STORED in outcome.headers else body_of(outcome))


def replay(outcome: Outcome) -> Done:
    """What `run` gives a retry. A request with steps of an earlier release may have recorded a refusal."""
    raise_if_declined(outcome)
    return Done(outcome, True)


def body_of(outcome: Outcome) -> object:
    """A person who resolves a record may give it any body, or none."""
    try:
        return outcome.value()
    except ValueError:
        return (outcome.body or b"").decode(errors="replace") or None


def outcome_without_body(error: NotStored) -> Outcome:
    found = error.answer.get("outcome") or {}
    return not_stored(found.get("status", 200), found.get("headers") or ())


async def is_cancelled(records: Commands[Any], record: Answer) -> bool:
    """For an owner that has lost this record. False if the store does not say."""
    try:
        body = {"record": records._client.named(record), "stored_principal": True}
        answer = await resolved(records.call("/v1/key-status", body))
    except SemelError:
        return False
    return bool(answer.get("state") == "cancelled")


def describe(error: BaseException, client: ClaimSession) -> str:
    """An exception as the reason or evidence of a report. Its text may quote the request, so it is left out."""
    if not (client._exception_text or isinstance(error, (NoEffect, UnusableResult))):
        return type(error).__name__
    try:
        return f"{type(error).__name__}: {error}"
    except Exception:
        return type(error).__name__


def has_ended(error: BaseException) -> bool:
    """Whether a handler that raised this has stopped. A cancellation or interrupt may leave its threads running."""
    return isinstance(error, Exception)


def proves_no_effect(
    error: BaseException, claimed_at: float, types: tuple[type[BaseException], ...] = (NoEffect,)
) -> bool:
    """Whether this exception frees a key that was claimed at `claimed_at`.

    An exception frees one key only. When it escapes a nested call, it says nothing about the outer handler's effects.
    """
    if not isinstance(error, types) or (isinstance(error, NoEffect) and not str(error.evidence).strip()):
        return False
    if vars(error).get("_semel_used_at", float("-inf")) >= claimed_at:
        return False
    vars(error)["_semel_used_at"] = time.monotonic()
    return True
