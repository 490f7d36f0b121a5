"""Concurrent calls in one request to `/v1/calls`. See "Shared requests" in conformance/clients/README.md.

These are the rules, without I/O. They cover one attempt: retries and failover stay with each call.
"""

from __future__ import annotations

import json
import re
import time
from collections.abc import Mapping
from typing import Any, Protocol, Union

from ..errors import SemelError

PATH = "/v1/calls"
CALLS_MAX = 64
REQUEST_BYTES_MAX = 64 << 10
BODY_BYTES_MAX = 16 << 10
#: How long nothing is shared with a node that mishandled a shared request.
PAUSE_S = 60.0
#: So many failed shared requests in a row, with successful single calls between them, start a pause.
FAILURES_MAX = 3
#: Set on the exception that interrupts a claim before it is sent, so that the claim is not withdrawn.
NOT_SENT = "_semel_not_sent"

_METHODS = {
    f"/v1/{name}": name.encode()
    for name in ("claim", "begin", "renew", "checkpoint", "complete", "release", "suspend", "get")
}
_ANSWER = re.compile(r"[1-5][0-9][0-9] \{")
_COUNT = re.compile(r"[0-9]{1,9}")

#: The status, the headers, and the body or its parsed JSON.
Reply = tuple[int, Mapping[str, str], Union[bytes, dict[str, Any]]]


def is_shareable(path: str, body: Mapping[str, Any]) -> bool:
    # This client waits only after an `in_progress`, so the node would answer `alone`.
    return path in _METHODS and not body.get("wait_ms")


def parse_lines(headers: Mapping[str, str], data: bytes, count: int) -> list[Reply | None]:
    """None stands for `alone`. Raises unless all is well-formed: after a lost line, a call gets another's answer."""
    *lines, rest = data.decode().split("\n", count)
    if rest or len(lines) != count or not all(_ANSWER.match(line) or line == "alone" for line in lines):
        raise ValueError(f"expected {count} answers")
    return [None if line == "alone" else (int(line[:3]), headers, json.loads(line[4:])) for line in lines]


class Support:
    """Whether a node takes shared requests."""

    def __init__(self) -> None:
        self.calls_max = 0
        self._paused_until = 0.0
        self._failures = 0
        #: Nothing has succeeded since the last failure, so further ones may be the same outage.
        self._is_failing = False

    def observe(self, status: int, headers: Mapping[str, str]) -> None:
        if status == 200:
            self._is_failing = False
            advertised = headers.get("semel-calls", "")
            self.calls_max = min(int(advertised), CALLS_MAX) if _COUNT.fullmatch(advertised) else 0

    def count_request(self, *, node_answered: bool) -> None:
        if node_answered:
            self._failures = 0
        elif not self._is_failing:
            self._failures, self._is_failing = self._failures + 1, True
            if self._failures >= FAILURES_MAX:
                self.pause()

    def pause(self) -> None:
        self._paused_until = time.monotonic() + PAUSE_S

    def takes(self, body: bytes) -> bool:
        return self.calls_max > 1 and len(body) <= BODY_BYTES_MAX and time.monotonic() >= self._paused_until


class Waiter(Protocol):
    """The part of a future that wakes a caller. It is also done once the caller has given up."""

    def done(self) -> bool: ...
    def set_result(self, result: None, /) -> None: ...


class Call:
    """One attempt. Its body is compact JSON, which has no line breaks, and its traceparent is validated."""

    def __init__(self, path: str, headers: Mapping[str, str], body: bytes, until: float, waiter: Waiter) -> None:
        self.line = b"%b %b %b\n" % (_METHODS[path], headers.get("traceparent", "-").encode(), body)
        self.until = until
        self.waiter = waiter
        self.sent_at: float | None = None
        self.result: Reply | SemelError | None = None

    def wake(self) -> None:
        if not self.waiter.done():
            self.waiter.set_result(None)

    def interrupted_by(self, error: BaseException) -> None:
        if self.sent_at is None and self.line.startswith(b"claim "):
            vars(error)[NOT_SENT] = True
