"""The response to a request whose claim was not granted."""

from __future__ import annotations

from ..._values import rules
from .claims import preferred_wait_ms, proof_of_refusal
from .identity import Resolved, binds_credentials
from .message import Request, Response
from .outcomes import EXPOSE_HEADERS, replay
from .pages import wants_page
from .problems import Answer, Problem, problem_of
from .settings import Settings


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
    is_settled = problem.code.name in ("key_expired", "outcome_not_stored") and problem.text != rules.PROBLEM_TOO_OLD
    if settings.preset and is_settled:
        # A webhook sender takes anything but a 2xx for a failed delivery, and may disable the endpoint.
        is_cancelled = problem.effect == "none"
        return Response(200, {} if is_cancelled else {rules.HEADER_REPLAYED: "true"}, b"")
    response = problem.response(settings, as_page=wants_page(request.headers))
    headers = {**response.headers, **dict(proof_of_refusal(request) if problem.effect == "none" else ())}
    if "origin" in request.headers:
        headers[EXPOSE_HEADERS] = rules.REPLAY_EXPOSED
    return response._replace(headers=headers)
