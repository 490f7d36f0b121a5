"""A response as a stored outcome, and back. The format is the proxy's."""

from __future__ import annotations

import base64
import contextlib
import itertools
import re
from collections.abc import Sequence

from ..._values import rules
from ...outcome import Outcome
from . import names
from .encoding import accepts, read_body
from .message import Headers, Request, Response
from .problems import Problem
from .settings import Settings

_ALLOW_ORIGIN = "access-control-allow-origin"
EXPOSE_HEADERS = "access-control-expose-headers"
_SESSION_ID = re.compile(
    f"([;?&])(?:{'|'.join(rules.REPLAY_SESSION_NAMES)})=[^{re.escape(rules.REPLAY_SESSION_ENDS)}]*(&?)".encode(),
    re.IGNORECASE,
)


def is_stream(status: int, headers: Headers) -> bool:
    """Whether the client reads the response as it arrives, so that only its end may be held back."""
    has_body = 200 <= status < 300 and status != 204 and headers.first("content-length") != b"0"
    return has_body and (headers.media_type in rules.REPLAY_STREAM_TYPES or headers.first("x-accel-buffering") == b"no")


def record(settings: Settings, request: Request, status: int, headers: Headers, body: bytes | None) -> Outcome:
    """`body` is None if it outgrew `outcome_bytes_max`."""
    if body is not None and len(body) <= settings.outcome_bytes_max:
        for optional in (rules.REPLAY_IF_ROOM, ()):
            with contextlib.suppress(ValueError):
                return Outcome(status, body, *_head(request, headers, [*settings.record_headers, *optional]))
    return Outcome(status, headers={rules.OUTCOME_NOT_STORED: "true"})


def _head(request: Request, headers: Headers, more: Sequence[str]) -> tuple[str | None, dict[str, str]]:
    # A recorded `true` would make SDKs fetch the same replay again and again.
    no_retry = [name for name in rules.HEADER_SHOULD_RETRY if headers.first(name) == b"false"]
    wanted = (*rules.REPLAY_ALWAYS, *rules.REPLAY_SAME_ORIGIN, *no_retry, *more)
    kept = dict(_recorded(name, headers.joined(name)) for name in wanted if name in headers)
    if not accepts(request.headers, headers):
        kept[rules.OUTCOME_FIXED_ENCODING] = b"true"
    if "origin" in request.headers:
        kept[rules.OUTCOME_ORIGIN] = request.headers.first("origin")
    content_type = headers.joined("content-type")
    if (
        len(kept) > rules.LIMIT_OUTCOME_HEADERS
        or sum(len(name) + len(value) for name, value in kept.items()) > rules.LIMIT_OUTCOME_HEADER_BYTES
        or len(content_type) > rules.LIMIT_CONTENT_TYPE_BYTES
    ):
        raise ValueError("too large")
    return _text(content_type) or None, {name: _text(value) for name, value in kept.items()}


def _recorded(name: str, value: bytes) -> tuple[str, bytes]:
    """The store takes only text, so any other value is kept in base64."""
    value = _without_session_ids(value.replace(b"\t", b" "))
    try:
        _text(value)
    except ValueError:
        return rules.RAW_HEADER_PREFIX + name, base64.b64encode(value)
    return name, value


def _without_session_ids(value: bytes) -> bytes:
    """Servers write them into URLs, as in `/done;jsessionid=1A`. Whoever got one in a replay could use that session."""
    while found := _SESSION_ID.search(value):
        joint = b"?" if found.groups() == (b"?", b"&") else found[2]
        value = value[: found.start()] + joint + value[found.end() :]
    return value


def _text(value: bytes) -> str:
    text = value.decode().replace("\t", " ")
    if re.search(r"[\x00-\x1f\x7f-\x9f]", text):
        raise ValueError("a control character")
    return text


def replay(request: Request, outcome: Outcome) -> Response:
    """Raises `Problem` if the outcome can't be replayed."""
    if outcome.stale:
        raise Problem(rules.PROBLEM_STALE)
    if outcome.body is None or rules.OUTCOME_NOT_STORED in outcome.headers or not 200 <= outcome.status <= 999:
        raise Problem(rules.PROBLEM_NOT_STORED)
    headers = _replayed_headers(request, outcome)
    body = b"" if outcome.status in rules.STATUS_WITHOUT_BODY else outcome.body
    recorded = Headers(headers.items())
    if body and rules.OUTCOME_FIXED_ENCODING not in outcome.headers and not accepts(request.headers, recorded):
        # If it can't be decompressed here, the recorded bytes are better than nothing.
        with contextlib.suppress(Problem):
            if (decoded := read_body(recorded, body, rules.LIMIT_DECODED_REPLAY_BYTES).decoded) is not None:
                body = decoded
                headers = {name: value for name, value in headers.items() if name not in rules.REPLAY_OF_ENCODING}
    return Response(outcome.status, headers, body)


def _replayed_headers(request: Request, outcome: Outcome) -> dict[str, str]:
    origin = request.headers.first("origin") if "origin" in request.headers else None
    first_origin = outcome.headers.get(rules.OUTCOME_ORIGIN)
    is_same_origin = origin == (None if first_origin is None else first_origin.encode())
    may_read = is_same_origin or outcome.headers.get(_ALLOW_ORIGIN) == "*"
    dropped = [*(() if may_read else rules.REPLAY_SAME_ORIGIN)]
    if 400 <= outcome.status < 500:
        dropped += rules.REPLAY_NOT_WITH_4XX  # A retry would only get the same refusal.
    # A resolver, an operator or release 0.7.0 may have supplied the outcome, so its headers are filtered again.
    headers = {
        name: _without_session_ids(value).decode("latin-1")
        for name, value in itertools.starmap(_as_sent, outcome.headers.items())
        if names.is_recordable(name) and name not in dropped
    }
    if origin is not None:
        headers[EXPOSE_HEADERS] = ", ".join(filter(None, (headers.get(EXPOSE_HEADERS), rules.REPLAY_EXPOSED)))
    if outcome.content_type:
        headers["content-type"] = outcome.content_type.encode().decode("latin-1")
    if outcome.completed_at:
        headers[rules.HEADER_COMPLETED_AT] = outcome.completed_at
    return {**headers, rules.HEADER_REPLAYED: "true"}


def _as_sent(name: str, text: str) -> tuple[str, bytes]:
    """Undoes `_recorded`. Raises `Problem` if that gives no header line."""
    if not name.startswith(rules.RAW_HEADER_PREFIX):
        return name, text.encode()
    with contextlib.suppress(ValueError):
        name, value = name.removeprefix(rules.RAW_HEADER_PREFIX), base64.b64decode(text, validate=True)
        if name and not re.search(rb"[\x00-\x08\n-\x1f\x7f]", value):
            return name, value
    raise Problem(rules.PROBLEM_NOT_STORED)
