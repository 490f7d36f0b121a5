"""The middleware's own error responses (RFC 9457), with the codes that the proxy uses."""

from __future__ import annotations

import json
import logging
import math
import time
from datetime import datetime

from .._gateway import Response
from ..errors import ConfigurationError, Conflict, Expired, Indeterminate, InProgress, NotStored, Refused, SemelError

log = logging.getLogger("semel")

TYPE_BASE = "https://docs.rs/semel/latest/semel/problems/#"
SHOULD_RETRY = ("stripe-should-retry", "x-should-retry")
RETRY_AFTER_S_MAX = 30

#: Code: (status, title, retryable, effect).
_CODES = {
    "invalid_argument": (400, "The request is not valid", False, "none"),
    "key_missing": (400, "Idempotency-Key is missing", False, "none"),
    "key_invalid": (400, "Idempotency-Key is not valid", False, "none"),
    "in_progress": (409, "A request is outstanding for this Idempotency-Key", True, "unknown"),
    "outcome_indeterminate": (409, "The outcome is not known", True, "unknown"),
    "outcome_not_stored": (409, "The outcome was not stored", False, "unknown"),
    "key_expired": (410, "Idempotency-Key has expired", False, "unknown"),
    "body_too_large": (413, "The request body is too large", False, "none"),
    "key_reused": (422, "Idempotency-Key is already used", False, "none"),
    "quota_exceeded": (429, "Quota exceeded", True, "none"),
    "rate_limited": (429, "Rate limit exceeded", True, "none"),
    "unavailable": (503, "The service is overloaded", True, "none"),
    "store_unavailable": (503, "The idempotency store is unavailable", True, "none"),
}


class Problem(Exception):
    def __init__(self, code: str, detail: str, retry_after_s: float = 1, effect: str | None = None) -> None:
        super().__init__(detail)
        status, title, retryable, usual_effect = _CODES[code]
        should_retry = json.dumps(retryable and code != "outcome_indeterminate")
        headers = [("content-type", "application/problem+json"), ("cache-control", "no-store")]
        headers += [(name, should_retry) for name in SHOULD_RETRY]
        if retryable:
            headers.append(("retry-after", str(max(1, math.ceil(retry_after_s)))))
        document = {
            "type": TYPE_BASE + code.replace("_", "-"),
            "title": title,
            "status": status,
            "detail": detail,
            "code": code,
            "retryable": retryable,
            "effect": effect or usual_effect,
        }
        self.response = Response(status, headers, json.dumps(document).encode())


def unclaimed(error: SemelError, credentials_count: bool) -> Problem:
    """The response to a request whose key could not be claimed. The application was not called."""
    retry_after_s = (error.retry_after_ms or 0) / 1000
    if isinstance(error, Conflict):
        other = (
            "request, or with other credentials (also a renewed token or cookie)" if credentials_count else "request"
        )
        return Problem("key_reused", f"this key was already used with a different {other}; this request was not run")
    if isinstance(error, InProgress):
        age_s = (
            time.time() - datetime.fromisoformat(error.since.replace("Z", "+00:00")).timestamp() if error.since else 0
        )
        detail = "a request with this key is running, or waiting to run again; send the same request again later"
        return Problem("in_progress", detail, min(age_s / 2, RETRY_AFTER_S_MAX))
    if isinstance(error, Indeterminate):
        detail = "the first request with this key may have taken effect; retry with the same key once it is reconciled"
        return Problem("outcome_indeterminate", detail, retry_after_s)
    if isinstance(error, Expired):
        return Problem("key_expired", "the request with this key completed too long ago to be replayed")
    if isinstance(error, NotStored):
        return Problem("outcome_not_stored", "the request with this key completed, but its response was not stored")
    if isinstance(error, Refused) and not isinstance(error, ConfigurationError):
        if error.code == "request_too_large":
            return Problem("body_too_large", error.detail)
        if error.code in ("invalid_argument", "quota_exceeded", "rate_limited"):
            return Problem(error.code, error.detail, retry_after_s)
    log.error("refused a request because its key could not be claimed: %s", error)
    return Problem("store_unavailable", "the key could not be checked, so the request was not run; retry later")
