"""What a response says about the effect.

A key is freed only by a status that the user has listed in `release`, or by evidence that the handler didn't run. A
status alone is no evidence, because a handler may act and then pass on a provider's.
"""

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
    #: The principal depends on the request, and this one has none, or a placeholder.
    is_guest: bool = False
    #: The attempt is that of a proxy in front, which records the response.
    is_nested: bool = False


class Decision(NamedTuple):
    verdict: Verdict
    #: Whether to add both Should-Retry headers, set to `true`.
    invites_retry: bool = False


def decide(settings: Settings, request: Request, status: int, headers: Headers, attempt: Attempt) -> Decision:
    verdict = _classify(settings, request, status, headers, attempt)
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
    if attempt.is_nested and _may_mislead_proxy(settings, status, attempt, decision.verdict):
        lines.append((rules.HEADER_ERROR, rules.PROBLEM_INDETERMINATE.code))
    if decision.invites_retry:
        lines += [(name, "true") for name in rules.HEADER_SHOULD_RETRY]
    if "origin" in request.headers:
        lines.append((EXPOSE_HEADERS, rules.REPLAY_EXPOSED))
    return lines


def advice(verdict: Verdict, status: int, headers: Headers) -> str | None:
    """What the user can do about a failure that may be none."""
    if rules.HEADER_ERROR in headers:
        return rules.STATUS_RELAYED_ADVICE
    return rules.STATUS_RELEASE_ADVICE if verdict == "failed" and 300 <= status < 500 else None


def _may_mislead_proxy(settings: Settings, status: int, attempt: Attempt, verdict: Verdict) -> bool:
    """Whether a proxy may take this failure for a refusal: it sees no user and no exception, or is of release 0.7.0."""
    has_hidden_cause = attempt.raised and verdict == "failed"
    return status in rules.STATUS_MARKED_BEHIND_PROXY or (
        300 <= status < 500 and (has_hidden_cause or settings.preset is not None)
    )


def _classify(settings: Settings, request: Request, status: int, headers: Headers, attempt: Attempt) -> Verdict:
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
    # A webhook's sender never signs in, so its missing principal shows nothing.
    is_guest = attempt.is_guest and not settings.preset
    if is_guest and (status == rules.STATUS_UNAUTHENTICATED or _asks_for_login(request, status, headers)):
        return "released"
    if status in rules.STATUS_REDIRECTS and _is_same_resource_elsewhere(request, headers):
        return "failed" if attempt.raised else "released"  # A router raises nothing.
    if status >= (300 if settings.preset else 500):
        return "failed"
    # These ask the caller to try again, which a replay would make pointless.
    asks_for_retry = any(headers.first(name).lower() == b"true" for name in rules.HEADER_SHOULD_RETRY)
    return "failed" if status in rules.STATUS_FAILED or (status >= 400 and asks_for_retry) else "completed"


def _is_same_resource_elsewhere(request: Request, headers: Headers) -> bool:
    location = redirects.location(headers.first("location"), request.path)
    if not location or len(headers.lines("location")) != 1:
        return False
    origin, path, query = location
    return _is_same_resource(request, path, query) and (bool(origin) or path != request.path)


def _asks_for_login(request: Request, status: int, headers: Headers) -> bool:
    """Whether it redirects to a login page that leads back here. Any other redirect may follow an effect."""
    if status not in rules.LOGIN_STATUSES or len(headers.lines("location")) != 1:
        return False
    _, path, query = redirects.location(headers.first("location"), request.path) or (b"", b"", b"")
    value = forms.field(query)[1] or b""
    back = redirects.location(value, path) if b"/" in value and b"&" not in query else None
    is_login = paths.fold(path).decode().endswith(tuple(rules.LOGIN_PAGES))
    return is_login and back is not None and _is_same_resource(request, *back[1:])


def _is_same_resource(request: Request, path: bytes, query: bytes) -> bool:
    return paths.fold(path) == paths.fold(request.path) and form_digest(query) == form_digest(request.query or b"")
