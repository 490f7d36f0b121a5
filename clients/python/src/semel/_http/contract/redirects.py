"""Recognizes a request that conflicts with its own key only because its client followed a redirect."""

from __future__ import annotations

import re
from typing import Literal

from ..._values import rules
from ...outcome import Outcome
from . import keys, paths
from .message import Request

_LOCATION = re.compile(rb"((?:https?:)?//[^/?#]+)?([^?#]*)\??([^#]*)", re.IGNORECASE)


def location(value: bytes, base: bytes) -> tuple[bytes, bytes, bytes] | None:
    """The origin, path and query of a `Location` in the response to a request for the path `base`."""
    found = _LOCATION.match(value)
    origin, path, query = found.groups(b"") if found else (b"", b"", b"")
    if not origin and not path:
        return None
    if not origin and not path.startswith(b"/"):
        path = paths.normalize(base.rpartition(b"/")[0] + b"/" + path)
    return origin, path, query


def relation(request: Request, first: bytes) -> Literal["slashes", "elsewhere"] | None:
    """How the request's path differs from the one that its key was first sent to, if a redirect can explain that."""
    sent, first = paths.normalize(request.path), paths.normalize(first)
    if sent != first and _segments(sent) == _segments(first):
        return "slashes"
    return "elsewhere" if paths.fold(sent) != paths.fold(first) else None


def _segments(path: bytes) -> list[bytes]:
    return list(filter(None, path.split(b"/")))


def target(outcome: Outcome | None, first: bytes) -> bytes | None:
    """The folded path to which this outcome of a request for `first` sends its method and body."""
    if outcome is None or outcome.status not in rules.STATUS_REDIRECTS:
        return None
    found = location(outcome.headers.get("location", "").encode(), first)
    return paths.fold(found[1]) if found else None


def next_key(key: str) -> str:
    return keys.fit((key + rules.CALLER_REDIRECT_KEY_SUFFIX).encode())
