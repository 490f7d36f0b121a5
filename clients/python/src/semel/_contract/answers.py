"""The response to a request whose claim was not granted."""

from __future__ import annotations

from typing import NamedTuple

from ..errors import _HELD
from ..outcome import Outcome
from . import rules
from .claims import is_browser_form, preferred_wait_ms, proof_of_refusal
from .identity import Resolved, binds_credentials
from .message import Request, Response
from .outcomes import EXPOSE_HEADERS, replay
from .problems import CODES, Problem
from .settings import Settings

#: The store's errors that the client gets as they are.
CALLER_ERRORS = ("invalid_argument", "quota_exceeded", "rate_limited")
_EXPIRED = {
    "too_old": rules.PROBLEM_TOO_OLD,
    "forgotten": rules.PROBLEM_FORGOTTEN,
    "cancelled": rules.PROBLEM_CANCELLED,
}


class Answer(NamedTuple):
    #: The store's answer or error code, or one of `store_too_old` and `setting_refused`. Any other is an outage.
    kind: str
    outcome: Outcome | None = None
    #: The `reason` of `expired`, the `held` of `indeterminate`, or an error's `detail`.
    reason: str = ""
    retry_after_ms: int | None = None
    #: The time since the `since` of `in_progress`.
    age_ms: int = 0
    #: The name of the step that holds the request.
    step: str = ""


def respond(settings: Settings, request: Request, resolved: Resolved, answer: Answer) -> Response:
    try:
        if answer.outcome is None:
            raise problem_of(answer, binds_credentials(settings, resolved))
        response = replay(request, answer.outcome)
    except Problem as problem:
        if (response := refuse(settings, request, problem)).status not in (200, 409):
            return response
    if seconds := (preferred_wait_ms(settings, request) or 0) // 1000:
        return response._replace(headers={**response.headers, "preference-applied": f"wait={seconds}"})
    return response


def refuse(settings: Settings, request: Request, problem: Problem) -> Response:
    if settings.preset and problem.code.name in ("key_expired", "outcome_not_stored"):
        # A webhook sender takes anything but a 2xx for a failed delivery, and may disable the endpoint.
        is_cancelled = problem.effect == "none"
        return Response(200, {} if is_cancelled else {rules.HEADER_REPLAYED: "true"}, b"")
    is_program = any(word.encode() in request.headers.joined("accept") for word in rules.PAGE_UNLESS_ACCEPTED)
    response = problem.response(settings, as_page=is_browser_form(request) and not is_program)
    headers = {**response.headers, **dict(proof_of_refusal(request) if problem.effect == "none" else ())}
    if "origin" in request.headers:
        headers[EXPOSE_HEADERS] = rules.REPLAY_EXPOSED
    return response._replace(headers=headers)


def held_at(step: str) -> Problem:
    return problem_of(Answer("indeterminate", step=step), False)


def problem_of(answer: Answer, binds: bool) -> Problem:
    kind, reason, after = answer.kind, answer.reason, answer.retry_after_ms
    if kind == "conflict":
        return Problem(rules.PROBLEM_REUSED_OR_OTHER_CALLER if binds else rules.PROBLEM_REUSED)
    if kind == "in_progress":
        # Half the age, so that retries back off without overshooting a short request.
        hint = min(max(answer.age_ms // 2, 0), rules.LIMIT_RETRY_HINT_MS)
        return Problem(rules.PROBLEM_IN_PROGRESS, retry_after_ms=hint if after is None else min(hint, after))
    if kind == "indeterminate":
        text = rules.PROBLEM_INDETERMINATE
        if answer.step:
            text = text._replace(detail=rules.HELD_STEP.replace("{value}", answer.step))
        elif reason in _HELD:
            text = text._replace(detail=f"{text.detail}; {_HELD[reason]}")
        return Problem(text, retry_after_ms=after or rules.DEFAULT_INDETERMINATE_RETRY_AFTER_MS, needs_operator=True)
    if kind in CALLER_ERRORS:
        return Problem(rules.ProblemText(kind, CODES[kind].status, CODES[kind].effect, reason), retry_after_ms=after)
    texts = {
        "completed": rules.PROBLEM_NOT_STORED,
        "expired": _EXPIRED.get(reason, rules.PROBLEM_EXPIRED),
        "store_too_old": rules.PROBLEM_STORE_TOO_OLD,
        "setting_refused": rules.PROBLEM_SETTING_REFUSED,
    }
    return Problem(texts.get(kind, rules.PROBLEM_STORE_DOWN), reason)
