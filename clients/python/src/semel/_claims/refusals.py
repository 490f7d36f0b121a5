"""`Declined` as a stored outcome. See FORMAT.md."""

from __future__ import annotations

import logging

from .._results import DECLINED, NOT_STORED, not_stored
from .._values.declared import dumps
from ..errors import Declined, NotStored
from ..outcome import Outcome

log = logging.getLogger("semel")

DATA_BYTES_MAX = 16 << 10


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


def body_of(outcome: Outcome) -> object:
    """A person who resolves a record may give it any body, or none."""
    try:
        return outcome.value()
    except ValueError:
        return (outcome.body or b"").decode(errors="replace") or None


def outcome_without_body(error: NotStored) -> Outcome:
    found = error.answer.get("outcome") or {}
    return not_stored(found.get("status", 200), found.get("headers") or ())
