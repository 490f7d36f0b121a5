"""What a claim carries besides its identity."""

from __future__ import annotations

import base64
import json
import re

from ..._values import rules, times
from ..._values.text import is_printable
from . import forms, names
from .identity import Resolved, operation
from .message import Request, is_ascii_text
from .operations import principal_text
from .pages import is_browser_form
from .problems import Problem
from .settings import Settings

_ATTEMPT_ID = re.compile(rb"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}")
_PREFERENCE = re.compile(rb'(?:[^",]|"(?:[^"\\]|\\.)*"?)+')


def labels(request: Request) -> dict[str, str]:
    ids = (request.headers.first(name) for name in rules.HEADER_REQUEST_IDS if name in request.headers)
    found = {
        "method": request.method.encode(),
        "path": request.path,
        "request_id": next(filter(is_ascii_text, ids), b""),
    }
    return {name: value.decode() for name, value in found.items() if is_printable(value, rules.LIMIT_LABEL_BYTES)}


def within(request: Request) -> str | None:
    """The attempt id of a proxy in front. Only the store can tell whether it is genuine."""
    value = request.headers.joined(rules.HEADER_CLAIM)
    return value.decode() if _ATTEMPT_ID.fullmatch(value) else None


def proof_of_refusal(request: Request) -> list[tuple[str, str]]:
    """The header line that shows a proxy in front that its own request was refused, and not one that a handler sent."""
    attempt_id = within(request)
    return [(rules.HEADER_REFUSED, f"{attempt_id} {operation(request, None)}")] if attempt_id else []


def preferred_wait_ms(settings: Settings, request: Request) -> int | None:
    """`Prefer: wait=N` (RFC 7240), capped. Only the first counts, and not if it is malformed or 0."""
    for line in filter(is_ascii_text, request.headers.lines("prefer")):
        for preference in _PREFERENCE.findall(line):
            name, _, value = preference.partition(b";")[0].partition(b"=")
            if name.strip().lower() == b"wait":
                seconds = re.fullmatch(rb'("?)0*([1-9][0-9]*)\1', value.strip())
                return min(int(seconds[2][:10]) * 1000, settings.wait_ms_max) if seconds else None
    return None


def wait_ms(settings: Settings, request: Request) -> int:
    if (preferred := preferred_wait_ms(settings, request)) is not None:
        return preferred
    # After a double click, a browser shows only the second response.
    return round(settings.wait_s * 1000) or (settings.wait_ms_max if is_browser_form(request.headers) else 0)


def kept_request(settings: Settings, request: Request, raw_body: bytes, resolved: Resolved) -> str | None:
    """The JSON text that a resolver gets, if the request is to be kept. Raises `Problem`."""
    authenticated = callable(settings.principal) and bool(principal_text(resolved.principal))
    if not settings.keep_request or not (authenticated or settings.keep_anonymous):
        return None
    too_large = Problem(rules.PROBLEM_KEPT_TOO_LARGE, rules.LIMIT_KEPT_REQUEST_BYTES)
    if len(raw_body) > rules.LIMIT_KEPT_REQUEST_BYTES:
        raise too_large
    omitted = dict.fromkeys(name for name, _ in forms.fields(request.query) if names.is_secret(name.decode("latin-1")))
    query = forms.without(request.query or b"", omitted.__contains__)
    headers = [name for name in (*rules.HEADER_KEPT, *settings.keep_headers) if name in request.headers]
    kept = {
        "method": request.method,
        "url": (request.path + b"?" + query if query else request.path).decode(errors="replace"),
        "headers": {name: request.headers.joined(name).decode(errors="replace") for name in headers},
        "body": base64.b64encode(raw_body).decode(),
        "authenticated": authenticated,
        "omitted": [name.decode(errors="replace") for name in omitted],
    }
    text = json.dumps(kept, ensure_ascii=False, separators=(",", ":"))
    if len(text.encode()) > rules.LIMIT_KEPT_REQUEST_BYTES:
        raise too_large
    return text


def first_sent_at(request: Request) -> str | None:
    """The claim's `first_sent_at`. The first of the headers that is present decides, even if it is malformed."""
    name = next((name for name in rules.FIRST_SENT_HEADERS if name in request.headers), "")
    moment = times.parse(request.headers.joined(name).decode("latin-1"))
    return None if moment is None else times.to_wire(moment)
