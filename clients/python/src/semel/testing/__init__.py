"""Tests an application against a real, temporary Semel node. With pytest, use the fixture `semel_store`.

Each test process starts one `semel dev`, from SEMEL_BIN, the environment's scripts or the PATH, which ends with that
process. It runs one test at a time, and does not relay `watch`. Policies that a test sets last for that test.
"""

from __future__ import annotations

import atexit
import functools
import os
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from unittest import mock

from .._attempt.reports import drain_all
from .._transport.nodes import Node, Nodes
from ..client import Client
from ..errors import ConfigurationError
from ._node import dev_node
from ._relay import Relay, Scene

__all__ = ["Store", "temporary_store"]

#: How long the reports that a test has left in the background may take.
_DRAIN_S = 5.0
_CALLS = (
    "claim",
    "begin",
    "renew",
    "checkpoint",
    "complete",
    "release",
    "suspend",
    "get",
    "batch",
    "key-status",
    "cancel",
)


class Store:
    """One test's empty key space, and the faults that it can provoke."""

    def __init__(self, scene: Scene, endpoint: str) -> None:
        self._scene = scene
        #: For other processes. It is also in SEMEL_ENDPOINT during the test.
        self.endpoint = endpoint
        self.client = Client(endpoint, drain_timeout_s=0)

    def lose_answer(self, call: str = "complete") -> None:
        """The next such call is applied, and its answer is dropped."""
        if call not in _CALLS:
            raise ConfigurationError(f"lose_answer: expected one of {', '.join(_CALLS)}, not {call!r}")
        self._scene.faults.append(call)

    def crash_after_effect(self, step: str | None = None) -> None:
        """The next handler runs, its report is lost for good, and its key is indeterminate as after a crash.

        So are the other keys held then, such as an enclosing route's. The caller gets `Unrecorded` or a 502, but
        `Receipts.run` returns. As after a real crash, `on_failure="retry"` waits for the policy's `effect_ms_max`.

        With `step`, the crash waits for the step or the operation of that name. The test fails if that never runs.
        """
        self._scene.crash_step = step
        self._scene.faults.append("crash")

    def make_due(self) -> int:
        """Ends the wait or the backoff of each open call, so that `finish_due` runs it. Returns how many.

        In a temporary store, a step's `settles_after` is over at once.
        """
        return sum(
            int(self.client.records.call("/v1/wake", {"record": one}).get("woken", 0))
            for one in self._scene.take_waiting()
        )

    @contextmanager
    def store_down(self) -> Iterator[None]:
        """Within the block, every call fails at once as `unavailable`."""
        was_down, self._scene.is_down = self._scene.is_down, True
        try:
            yield
        finally:
            self._scene.is_down = was_down


@contextmanager
def temporary_store() -> Iterator[Store]:
    """Within the block, every client of this process uses a fresh key space, whatever endpoint it was created with."""
    relay, node = _shared(os.getpid())
    if not relay.scene.is_down:
        raise ConfigurationError("a temporary store is already in use; run parallel tests in separate processes")
    inherited = {name: value for name, value in os.environ.items() if name.startswith("SEMEL_")}
    connection = ("SEMEL_ENDPOINT", "SEMEL_TOKEN", "SEMEL_CA", "SEMEL_CERT", "SEMEL_KEY")
    with mock.patch.object(Nodes, "current", lambda _: node):
        relay.scene = Scene()
        for name in connection:
            os.environ.pop(name, None)
        os.environ["SEMEL_ENDPOINT"] = node.endpoint
        try:
            yield Store(relay.scene, node.endpoint)
            if (step := relay.scene.crash_step) is not None:
                raise AssertionError(f"crash_after_effect({step!r}) has tested nothing, because no such step has run")
        finally:
            relay.scene.is_down = False
            drain_all(_DRAIN_S)  # Or they would go to the next test, or to the client's own endpoint.
            relay.scene.is_down = True
            os.environ.pop("SEMEL_ENDPOINT", None)
            os.environ.update({name: inherited[name] for name in connection if name in inherited})


@functools.cache
def _shared(pid: int) -> tuple[Relay, Node]:
    stack = ExitStack()
    relay = Relay(stack.enter_context(dev_node()))
    atexit.register(lambda: stack.close() if os.getpid() == pid else None)
    return relay, Node("http", "127.0.0.1", relay.server_address[1], told=False)
