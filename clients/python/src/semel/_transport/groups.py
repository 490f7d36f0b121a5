"""The calls of one shared request, and what each gets from its response."""

from __future__ import annotations

import copy
import json
import time
from collections.abc import Callable, Mapping
from typing import Optional

from ..errors import Lost, SemelError, TimedOut, Unreachable
from .cluster import EXPECT_CLUSTER
from .nodes import Node, Nodes
from .sharing import REQUEST_BYTES_MAX, Call, Reply, parse_lines

#: Only calls with equal targets share a request.
Target = tuple[Node, Optional[str], Optional[str], Optional[str]]


def target_of(node: Node, headers: Mapping[str, str]) -> Target:
    return node, headers.get("authorization"), headers.get("semel-no-forward"), headers.get(EXPECT_CLUSTER)


def _is_refusal(data: bytes) -> bool:
    """Whether it is an error from a node, and not from something in front of it."""
    try:
        problem = json.loads(data)
    except ValueError, RecursionError:
        return False
    return isinstance(problem, dict) and "code" in problem and "effect" in problem


class Group:
    """The calls of one shared request."""

    def __init__(self, nodes: Nodes, node: Node, headers: Mapping[str, str], first: Call) -> None:
        self._nodes = nodes
        self.node = node
        self.headers = {name: value for name, value in headers.items() if name not in ("traceparent", "tracestate")}
        self.headers["content-type"] = self.headers["accept"] = "application/vnd.semel.calls"
        #: Ends the request while it waits for its response.
        self.abort: Callable[[], object] | None = None
        self.calls = [first]
        self._sent: list[Call] = []
        self._bytes = len(first.line)

    def add(self, call: Call) -> bool:
        """False if the group is full."""
        if len(self.calls) >= self.node.sharing.calls_max or self._bytes + len(call.line) > REQUEST_BYTES_MAX:
            return False
        self.calls.append(call)
        self._bytes += len(call.line)
        return True

    def waiting(self) -> list[Call]:
        return [call for call in self.calls if not call.waiter.done()]

    def take_body(self) -> bytes:
        """The calls that are still wanted, which count as sent from now on. Call it once there is a connection."""
        now = time.monotonic()
        self._sent = [call for call in self.waiting() if now < call.until]
        for call in self._sent:
            call.sent_at = now
        return b"".join([call.line for call in self._sent])

    def receive(self, status: int, headers: Mapping[str, str], data: bytes) -> None:
        replies: list[Reply | None]
        node_answered = status == 200 or _is_refusal(data)
        self.node.sharing.count_request(node_answered=node_answered)
        if status == 200:
            try:
                replies = parse_lines(headers, data, len(self._sent))
            except ValueError, RecursionError:
                self.node.sharing.pause()
                self._nodes.failed(self.node)
                raise Lost(self.node.endpoint, "the response to a shared request is malformed") from None
        elif (status == 401 and node_answered) or status in (408, 429) or status >= 500:
            replies = [(status, headers, data)] * len(self._sent)
        else:  # A gateway that does not know the route.
            self.node.sharing.pause()
            replies = [None] * len(self._sent)
        for call, reply in zip(self._sent, replies, strict=False):
            call.result = reply
            if reply is None:
                call.sent_at = None

    def fail(self, error: BaseException) -> None:
        self.node.sharing.count_request(node_answered=False)
        if isinstance(error, SemelError):
            for call in self._sent or self.calls:
                call.result = error
        else:  # A call that was not sent goes alone, and meets the error there if it lasts.
            for call in self._sent:
                call.result = Lost(self.node.endpoint, f"the shared request ended with {type(error).__name__}")

    def wake(self) -> None:
        for call in self.calls:
            call.wake()

    def abort_if_unwanted(self) -> None:
        if not self.waiting() and (abort := self.abort):
            abort()

    def reply_to(self, call: Call) -> Reply | None:
        """For a caller that has stopped waiting. None means that it sends the call on its own route."""
        result, sent_at = call.result, call.sent_at
        if isinstance(result, tuple):
            return result
        if result is not None:
            raise copy.copy(result) from result.__cause__
        if sent_at is not None:
            self.abort_if_unwanted()
            self._nodes.failed(self.node)
            raise TimedOut(time.monotonic() - sent_at)
        if time.monotonic() >= call.until:
            raise Unreachable(self.node.endpoint, "the call timed out before it was sent")
        return None
