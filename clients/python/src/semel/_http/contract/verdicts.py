"""What a response says about the effect. Every status that frees a key is decided here."""

from __future__ import annotations

from typing import Literal, NamedTuple

from ..._values import rules
from . import forms, paths, redirects
from .message import Headers, Request
from .outcomes import EXPOSE_HEADERS
from .scheme2 import form_digest
from .settings import Settings

#: The last two leave the key indeterminate: the handler has ended, or may still be running.
Verdict = Literal["completed", "released", "failed", "in_flight"]


class Attempt(NamedTuple):
    #: This and `recovering` come from the store's answer, not from the options.
    on_failure: str | None = None
    recovering: bool = False
    #: An error handler made the response from an exception other than the framework's deliberate HTTP error.
    raised: bool = False
    #: The principal depends on the request, and this one has none.
    is_guest: bool = False


class Decision(NamedTuple):
    verdict: Verdict
    #: Whether to add both Should-Retry headers, set to `true`.
    invites_retry: bool = False


def decide(settings: Settings, request: Request, status: int, headers: Headers, attempt: Attempt) -> Decision:
    if _is_accepted_call(status, headers):
        return Decision("released")  # The call has its own record, and only the handler can ask for its result.
    verdict = _classify(settings, request, status, headers)
    if verdict == "completed" and attempt.is_guest and _asks_for_login(settings, request, status, headers):
        return Decision("released")
    if verdict == "released" and attempt.raised:
        # Authentication often refuses by raising. Other statuses may be a provider's, after the handler has acted.
        is_refusal = status in (*rules.STATUS_RELEASED_AFTER_EXCEPTION, *settings.release)
        return Decision("released" if is_refusal else "failed")
    if verdict == "completed" and attempt.recovering and attempt.on_failure in ("resend", "receipt"):
        # Any other response may have come before the provider was asked about the earlier attempt.
        is_final = 200 <= status < 300 or status in (*rules.STATUS_RECOVERY_COMPLETES, *settings.record_statuses)
        return Decision("completed" if is_final else "failed")
    may_run_again = verdict in ("failed", "in_flight") and attempt.on_failure not in (None, "hold")
    return Decision(verdict, may_run_again and not any(name in headers for name in rules.HEADER_SHOULD_RETRY))


def instructions(
    settings: Settings, request: Request, status: int, headers: Headers, attempt: Attempt
) -> list[tuple[str, str]]:
    """The header lines that tell the caller of a failed handler what to do."""
    decision = decide(settings, request, status, headers, attempt)
    if decision.verdict in ("completed", "released"):
        return []
    lines = [] if rules.HEADER_EFFECT in headers else [(rules.HEADER_EFFECT, "unknown")]
    if decision.invites_retry:
        lines += [(name, "true") for name in rules.HEADER_SHOULD_RETRY]
    if "origin" in request.headers:
        lines.append((EXPOSE_HEADERS, rules.REPLAY_EXPOSED))
    return lines


def _is_accepted_call(status: int, headers: Headers) -> bool:
    codes = headers.lines(rules.HEADER_ERROR)
    return status == rules.CALL_ACCEPTED_STATUS and codes == [rules.CALL_ACCEPTED_CODE.encode()]


def _classify(settings: Settings, request: Request, status: int, headers: Headers) -> Verdict:
    if rules.HEADER_ERROR in headers:
        return "in_flight"  # The handler may have acted, and then relayed another service's error.
    if status in settings.release:
        return "released"
    if status in settings.record_statuses:
        return "completed"
    if (
        status in (*settings.in_flight_statuses, *rules.STATUS_IN_FLIGHT)
        or not 200 <= status < rules.STATUS_IN_FLIGHT_FROM
    ):
        return "in_flight"
    if status >= 500:
        return "failed"
    if settings.preset and status >= 300:
        # A forged or misrouted delivery must not use up the id of the real one.
        is_refusal = status < 400 or status in (*rules.STATUS_RELEASED, *rules.STATUS_RELEASED_BY_WEBHOOK)
        return "released" if is_refusal else "failed"
    if status in rules.STATUS_REDIRECTS:
        return "released" if _is_same_resource_elsewhere(request, headers) else "completed"
    if status in rules.STATUS_RELEASED:
        return "released"
    # The handler may have acted, and then relayed a provider's rate limit.
    asks_for_retry = any(headers.first(name).lower() == b"true" for name in rules.HEADER_SHOULD_RETRY)
    return "failed" if status in rules.STATUS_FAILED or (status >= 400 and asks_for_retry) else "completed"


def _is_same_resource_elsewhere(request: Request, headers: Headers) -> bool:
    location = redirects.location(headers.first("location"), request.path)
    if not location or len(headers.lines("location")) != 1:
        return False
    origin, path, query = location
    return _is_same_resource(request, path, query) and (bool(origin) or path != request.path)


def _asks_for_login(settings: Settings, request: Request, status: int, headers: Headers) -> bool:
    """Whether it redirects to a login page that leads back here. Any other redirect may follow an effect."""
    if status not in rules.LOGIN_STATUSES or status in settings.record_statuses or len(headers.lines("location")) != 1:
        return False
    _, path, query = redirects.location(headers.first("location"), request.path) or (b"", b"", b"")
    value = forms.field(query)[1] or b""
    back = redirects.location(value, path) if b"/" in value and b"&" not in query else None
    is_login = paths.fold(path).decode().endswith(tuple(rules.LOGIN_PAGES))
    return is_login and back is not None and _is_same_resource(request, *back[1:])


def _is_same_resource(request: Request, path: bytes, query: bytes) -> bool:
    return paths.fold(path) == paths.fold(request.path) and form_digest(query) == form_digest(request.query or b"")
