"""The answers to a claim that was not granted."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from .._results import NOT_STORED
from ..errors import Conflict, Expired, Indeterminate, InProgress, NotStored, ProtocolError
from ..outcome import Outcome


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
