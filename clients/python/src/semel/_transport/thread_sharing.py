"""Shared requests for threads and greenlets.

Each has a short-lived thread of its own. If a caller sent it, that caller's deadline, signal handler,
`KeyboardInterrupt` or `gevent.Timeout` would hit the other calls too.
"""

from __future__ import annotations

import os
import socket
import threading
import time
from collections.abc import Mapping
from http.client import HTTPConnection
from typing import Protocol

from .groups import Group, Target, target_of
from .nodes import Node, Nodes
from .sharing import PATH, Call, Reply
from .telemetry import start_detached

#: With fewer concurrent calls, groups are too small to pay for their thread.
CONCURRENT_MIN = 6
#: A group is sent sooner if it is full, or has every running call.
HOLD_S_MAX = 0.002


class Sender(Protocol):
    """The part of the blocking transport that sends a request."""

    nodes: Nodes

    def send_alone(self, node: Node, path: str, headers: Mapping[str, str], text: bytes, until: float) -> Reply: ...
    def _connection(self, node: Node, until: float) -> HTTPConnection: ...
    def exchange(
        self,
        node: Node,
        connection: HTTPConnection,
        path: str,
        headers: Mapping[str, str],
        text: bytes,
        until: float,
        group: Group,
    ) -> tuple[int, dict[str, str], bytes]: ...


class _Waiter:
    """Wakes one thread, at a fraction of the cost of an `Event`. It is changed under the lock of `ThreadSharing`."""

    def __init__(self) -> None:
        self._is_done = False
        self._gate = threading.Lock()
        self._gate.acquire()

    def done(self) -> bool:
        return self._is_done

    def set_result(self, result: None, /) -> None:
        if not self._is_done:
            self._is_done = True
            self._gate.release()

    def wait(self, seconds: float) -> bool:
        return self._gate.acquire(timeout=max(0.0, seconds))


def _locks_block_greenlets() -> bool:
    """As after `patch_all(thread=False)`."""
    return socket.socket.__module__.startswith(("gevent", "eventlet")) and threading.get_ident.__module__ == "_thread"


class ThreadSharing:
    """The lock may predate gevent's patches, so nothing that can switch greenlets happens under it."""

    def __init__(self, transport: Sender) -> None:
        self._transport = transport
        self._reset()

    def _reset(self) -> None:
        self._lock = threading.Lock()
        #: The groups that calls can still join, each with what ends its hold.
        self._open: dict[Target, tuple[Group, _Waiter]] = {}
        self._running: set[object] = set()
        self._pid = os.getpid()

    def send(self, node: Node, path: str, headers: Mapping[str, str], body: bytes, until: float) -> Reply:
        if self._pid != os.getpid():  # The parent's calls are the parent's to send.
            self._reset()
        ticket = object()
        try:
            self._running.add(ticket)
            is_busy = self._open or len(self._running) >= CONCURRENT_MIN
            if is_busy and node.sharing.takes(body) and not _locks_block_greenlets():
                if reply := self._share(node, path, headers, body, until):
                    return reply
            return self._transport.send_alone(node, path, headers, body, until)
        finally:
            self._running.discard(ticket)

    def _share(self, node: Node, path: str, headers: Mapping[str, str], body: bytes, until: float) -> Reply | None:
        waiter, target = _Waiter(), target_of(node, headers)
        call, group, hold = Call(path, headers, body, until, waiter), None, None
        try:
            with self._lock:
                if not (group := self._join(target, call)):
                    group, hold = Group(self._transport.nodes, node, headers, call), _Waiter()
                    self._open[target] = group, hold
            if hold:
                self._start(target, group, hold)
                hold = None
            if not waiter.wait(until - time.monotonic()):
                with self._lock:
                    call.wake()
        except BaseException as error:
            with self._lock:
                call.wake()
            if group:
                if hold:  # Its thread may or may not have started.
                    self._dissolve(target, group)
                group.abort_if_unwanted()
            call.interrupted_by(error)
            raise
        return group.reply_to(call)

    def _join(self, target: Target, call: Call) -> Group | None:
        if target not in self._open:
            return None
        group, hold = self._open[target]
        has_joined = group.add(call)
        running = len(self._running)
        if not has_joined or (len(group.calls) >= running and len(group.waiting()) >= running):
            hold.set_result(None)
        return group if has_joined else None

    def _start(self, target: Target, group: Group, hold: _Waiter) -> None:
        work = (target, group, hold, time.monotonic() + HOLD_S_MAX)
        try:
            start_detached(threading.Thread(target=self._send, args=work, name="semel-calls", daemon=True))
        except RuntimeError:  # No thread starts at the system's limit, or during exit.
            self._dissolve(target, group)

    def _dissolve(self, target: Target, group: Group) -> None:
        """The calls that are not sent yet go alone."""
        self._close(target, group)
        with self._lock:
            for call in group.calls:
                if call.sent_at is None:
                    call.wake()

    def _close(self, target: Target, group: Group) -> None:
        with self._lock:
            if (found := self._open.get(target)) and found[0] is group:
                del self._open[target]

    def _send(self, target: Target, group: Group, hold: _Waiter, hold_until: float) -> None:
        try:
            try:
                hold.wait(hold_until - time.monotonic())
            finally:
                self._close(target, group)
            if len(calls := group.waiting()) > 1:
                self._exchange(group, max(call.until for call in calls))
        except BaseException as error:
            group.fail(error)
        finally:
            with self._lock:
                group.wake()

    def _exchange(self, group: Group, until: float) -> None:
        connection = self._transport._connection(group.node, until)
        with self._lock:
            body = group.take_body()
        if body:
            group.receive(*self._transport.exchange(group.node, connection, PATH, group.headers, body, until, group))
        else:
            connection.close()
