"""Finishes requests with steps that nobody has retried."""

from __future__ import annotations

import json
import logging
import time
from collections.abc import Callable
from datetime import datetime
from typing import Any

from .._attempt.answers import outcome_of_refusal
from .._attempt.owner import Owner
from .._attempt.reports import Name, name_of
from .._claims.finishing import Abandoned
from .._http.contract.failures import http_answer
from .._http.contract.operations import is_template, spellings
from .._transport.bridge import resolved
from .._values import rules
from ..errors import Declined, NotOwned, SemelError
from ..fingerprint import Fingerprint
from ..outcome import Outcome
from ..records import Answer, given

log = logging.getLogger("semel")

#: A pass ends with the page on which it has tried this many requests.
PASS_REQUESTS_MAX = 100_000

_ROUTE_SCHEMES = (2, 3)
#: The exceptions with which handlers choose a status, and their members for the status and the text.
_HTTP_ERRORS = {
    "rest_framework.exceptions.APIException": ("status_code", "detail"),
    "starlette.exceptions.HTTPException": ("status_code", "detail"),
    "werkzeug.exceptions.HTTPException": ("code", "description"),
}


Function = Callable[[Abandoned, Any], Any]


async def finish(
    client: Any, session: Any, steps: Callable[[Owner], Any], operation: str, function: Function, older_than_s: float
) -> int:
    """One pass for either client. `session` is the blocking one."""
    finished, tried, unkept = 0, set[Name](), 0
    for name in spellings(operation):
        query = given(tenant=session.tenant, operation=name, state="indeterminate", services=[session.service or ""])
        query["older_than_ms"] = int(older_than_s * 1000)
        while len(tried) < PASS_REQUESTS_MAX:
            page: Answer = await resolved(client.records.call("/v1/list", query))
            for record in page["records"]:
                # A request that fails again moves to the end of the list.
                if not _is_due(record, older_than_s) or name_of(record["record"]) in tried:
                    continue
                if record.get("has_kept_request"):
                    tried.add(name_of(record["record"]))
                    finished += await _finish_one(client, steps, record["record"], function)
                else:
                    unkept += 1
            if page.get("cursor") is None:
                break
            query = {**query, "cursor": page["cursor"]}
    if unkept:
        log.warning("%d requests of %r cannot be finished, because they lack keep_request=True", unkept, operation)
    if is_template(operation) and not tried:
        log.warning("found no request of %r; a route with path parameters needs that as its `operation`", operation)
    return finished


def _is_due(record: Answer, older_than_s: float) -> bool:
    """The wait grows with each attempt, so that an outage does not use up the policy's `attempts_max`."""
    if not record.get("has_steps") or record.get("durable") or record.get("next") != "retry":
        return False
    if record["attempt"] <= 1 or not older_than_s:
        return True
    age_s = time.time() - datetime.fromisoformat(record["since"].replace("Z", "+00:00")).timestamp()
    return bool(age_s >= older_than_s * record["attempt"])


def _refusal(error: Exception, record: Answer, claim: Owner) -> Outcome | None:
    """What the request's own entry point would have recorded for this exception, if anything."""
    if not any(one["scheme"] in _ROUTE_SCHEMES for one in record["fingerprints"]):
        return outcome_of_refusal(error) if isinstance(error, Declined) else None
    kinds = {f"{kind.__module__}.{kind.__name__}" for kind in type(error).__mro__}
    if isinstance(error, Declined):
        status, headers, body = http_answer(error)
        outcome = Outcome(status, body, headers.pop("content-type"), headers)
    elif members := next((members for kind, members in _HTTP_ERRORS.items() if kind in kinds), None):
        outcome = Outcome.json(getattr(error, members[0]) or 500, {"detail": getattr(error, members[1])})
    else:
        return None
    if claim.on_failure == "resend":  # A restore may have lost steps.
        return outcome if outcome.status in rules.STATUS_RECOVERY_COMPLETES else None
    is_final = 400 <= outcome.status < 500 and outcome.status not in (*rules.STATUS_RELEASED, *rules.STATUS_IN_FLIGHT)
    return outcome if is_final else None


async def _finish_one(client: Any, steps: Callable[[Owner], Any], name: Answer, function: Function) -> bool:
    try:
        record: Answer = await resolved(client.records.get(name, with_outcome=True))
    except SemelError as error:
        if error.code != "not_found":
            raise
        return False
    # Without a step, nothing shows that the handler has accepted the request: its caller may have been refused.
    if not (record.get("steps") and record.get("kept_request")):
        return False
    options = {
        "fingerprint": [Fingerprint(one["scheme"], bytes.fromhex(one["digest"])) for one in record["fingerprints"]],
        "tenant": name["tenant"],
        "principal": name.get("principal") or "",
    }
    try:
        once = await resolved(client.claim(name["operation"], name["key"], **options, _steps=True, begun=True))
    except NotOwned:
        return False
    claim: Owner | None = once.claim
    if claim is None:
        return False
    if not claim.recovering:
        await claim._try_free("the request was freed before it could be finished")
        return False
    await claim._start()
    try:
        try:
            value = await resolved(function(Abandoned(name, json.loads(record["kept_request"])), steps(claim)))
        except Exception as error:
            if (value := _refusal(error, record, claim)) is None:
                if isinstance(error, Declined):
                    await claim._leave_unfinished(
                        "the handler declined a request of which a restore may have lost steps"
                    )
                raise
        await claim._record(value)
    except BaseException as error:
        await claim._exit(error)
        if not isinstance(error, Exception):
            raise
        log.warning("could not finish a request of %r; a later pass tries again", name["operation"], exc_info=error)
        return False
    return True
