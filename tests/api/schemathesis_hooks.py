"""Tells schemathesis about the few validation rules that JSON Schema cannot express."""

import json
import re

import schemathesis
from schemathesis.core.failures import AcceptedNegativeData, Failure, ResponseTimeExceeded
from schemathesis.openapi.checks import RejectedPositiveData

# Reasons for which a request that matches the schema is rightly rejected.
BEYOND_THE_SCHEMA = re.compile(
    "|".join(
        [
            # Depends on the server's state or clock.
            "the cursor is not valid",
            "a token must expire between",
            "evidence is required to release a begun record",
            "evidence_s would be shorter than replay_s",
            "lease_ms_default would be longer than lease_ms_max",
            "on_failure=resend",
            "on_lapse=retake was removed",
            "but one attempt may take",
            "keys like this one belong to users",
            "no record has this operation",
            "only a call of a durable function can be stopped",
            # Concerns the JSON inside a string.
            "(kept_request|context|data) must be a string that holds JSON",
            # Compares values with each other.
            "without a user, `result` needs a key that can't be guessed",
            "on_failure replaces on_lapse",
            "only a durable function has steps",
            "steps cannot be combined with",
            "step_of needs on_failure",
            "a step's key must start with",
            "durable needs (steps|kept_request)",
            "resumes needs durable",
            "context and keep need durable",
            "(start|settles_after_ms|data|item_of|needs_person) needs",
            "give later_ms or retry_after_ms",
            "give either record and its formerly, or exactly one label",
            "(later_ms|retry_after_ms|checked|wait_ms) cannot be combined",
            "step_of.(each needs|link needs|link.inside must)",
            "(after|reads|reached) needs step_of",
            "reads (must name steps of the same request|names a step twice|needs the ending wait)",
            "reads: only the last read",
            "after must name a step of the same request",
            "ended needs an in-flight suspend",
            "evidence_s must not be below replay_s",
            "each scheme may be given once",
            "two names that differ only in case",
            "cannot be both set and removed",
            "must be between 1970-01-01",
        ]
    )
)


@schemathesis.hook
def filter_failure(
    context: schemathesis.HookContext, failure: Failure, case: schemathesis.Case, response: schemathesis.Response
) -> bool:
    if isinstance(failure, RejectedPositiveData):
        detail = response.json()["detail"]
        # `maxLength` counts characters, and the server counts bytes.
        is_multibyte = "bytes long; at most" in detail and "\\u" in json.dumps(case.body)
        # JSON Schema takes 1.0 for an integer. The API documents that it does not.
        is_float = "fraction, exponent" in detail and re.search(r"\d\.0[,}]", json.dumps(case.body))
        return not (is_multibyte or is_float or BEYOND_THE_SCHEMA.search(detail))
    if isinstance(failure, AcceptedNegativeData) and response.status_code == 413:
        # A rejection too, but not among the statuses that schemathesis expects.
        return not response.json()["detail"].startswith(("kept_request is ", "context is ", "data is "))
    if isinstance(failure, AcceptedNegativeData) and case.path == "/v1/batch":
        # A batch reports an invalid item inside a 200 response.
        return all(item.get("refused", {}).get("code") != "invalid_argument" for item in response.json()["items"])
    if isinstance(failure, ResponseTimeExceeded) and case.path == "/v1/due":
        # It waits for a due call for as long as it is asked to.
        return not case.body.get("wait_ms")
    return True
