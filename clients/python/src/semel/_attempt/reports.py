"""The background queue for reports (complete, release, suspend) that the store did not take during their call."""

from __future__ import annotations

import atexit
import hashlib
import itertools
import json
import logging
import os
import sys
import threading
import time
import weakref
from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any, Protocol

from .._stored.results import UNSTORABLE, not_stored
from .._transport.bridge import resolved, run_blocking, sleep
from .._transport.retry import Backoff, Repeats
from .._transport.telemetry import Telemetry, continuing, start_detached
from ..errors import ConfigurationError, Refused, RefusedAtLast, SemelError
from ..records import Commands
from .proof import send_proving

log = logging.getLogger("semel")

PAUSE_S_MIN = 0.05
PAUSE_S_MAX = 1.0
#: Reports that are sent at once after a successful probe.
SENDERS_MAX = 16
#: How long a node that answers again gets to apply the claims that were waiting in its sockets.
SECOND_LOOK_S = 1.0

Name = tuple[str, ...]
Call = Callable[[str, Mapping[str, Any]], Any]
Sleep = Callable[[float], Any]

_queues: weakref.WeakSet[ReportQueue] = weakref.WeakSet()


def name_of(record: Mapping[str, Any]) -> Name:
    return tuple(str(record.get(part) or "") for part in ("tenant", "principal", "operation", "key"))


def log_fields(record: Mapping[str, Any], fence: str, status: object) -> str:
    key_hash = hashlib.sha256(record["key"].encode()).hexdigest()[:16]
    return f"operation={record['operation']!r} key_hash={key_hash} fence={fence} status={status}"


class Running(Protocol):
    def _log_fields(self) -> list[str]: ...


def is_final(error: BaseException) -> bool:
    """Whether sending the report again cannot help. A refused token may be renewed, and a cluster trusted."""
    error = error.refusal if isinstance(error, RefusedAtLast) else error
    if isinstance(error, Refused):
        return not error.retryable and error.code not in ("unauthenticated", "forbidden", "internal")
    return isinstance(error, (TypeError, ValueError, AttributeError))  # It cannot be encoded.


class NoRecordYet(Exception):
    """A withdrawal has found no record, but its read may have overtaken its claim."""


@dataclass(eq=False)
class Report:
    #: The name that was claimed. The body names the record that answered, which may be a former one.
    claimed: Name
    verb: str
    body: dict[str, Any]
    trace: Mapping[str, str]
    #: For a `complete`: what proves its grant to a restored store.
    proof: Mapping[str, Any] = field(default_factory=dict)
    labels: Mapping[str, str] = field(default_factory=dict)
    queued_at: float = field(default_factory=time.monotonic)
    #: Whether the store has refused the result, so that the body now completes the key without it.
    is_omitted: bool = False

    def __str__(self) -> str:
        status = self.body.get("outcome", {}).get("status", self.verb)
        return log_fields(self.body["record"], self.body["fence"], status)

    def identity(self) -> tuple[str, str]:
        return self.verb, self.body["fence"]

    async def deliver(self, records: Commands[Any], give_up: float, repeats: Repeats, *, may_omit: bool) -> Any:
        """The owner's own try. Returns the store's answer."""

        def post(path: str, body: Mapping[str, Any]) -> Any:
            return records._call(path, body, True, give_up, for_claim=False, repeats=repeats)

        return await (self.send(post) if may_omit else self._post(post))

    async def send(self, call: Call) -> Any:
        try:
            return await self._post(call)
        except SemelError as error:
            if self.verb != "complete" or error.code not in UNSTORABLE:
                raise
            log.warning("completing a key without its result (%s): %s", self, error)
        outcome = not_stored(self.body["outcome"]["status"], self.body["outcome"].get("headers") or ())
        self.body, self.is_omitted = {**self.body, "outcome": outcome.to_wire()}, True
        return await self._post(call)

    async def _post(self, call: Call) -> Any:
        proof = self.proof if self.verb == "complete" else {}
        labels = {"labels": self.labels} if self.labels and self.verb == "complete" else {}
        return await send_proving(lambda more: call(f"/v1/{self.verb}", {**self.body, **labels, **more}), proof)


class ReportQueue:
    """Sends each report until the store accepts it or refuses it for good. It has a thread only while it has reports.

    The lock may predate gevent's patches, so nothing that can switch greenlets happens under it.
    """

    def __init__(
        self, post: Call, telemetry: Telemetry, count_max: int, bytes_max: int, drain_timeout_s: float
    ) -> None:
        for name, value, least in (
            ("reports_max", count_max, 1),
            ("report_bytes_max", bytes_max, 1),
            ("drain_timeout_s", drain_timeout_s, 0),
        ):
            if type(value) not in (int, float) or not least <= value < float("inf"):
                raise ConfigurationError(f"{name}: expected a number from {least}, not {value!r}")
        self._post, self._telemetry, self._count_max, self._bytes_max = post, telemetry, count_max, bytes_max
        self.drain_timeout_s = drain_timeout_s
        self._reset()
        _queues.add(self)

    def _reset(self) -> None:
        #: Each owner whose handler is running, with the id of its thread.
        self.running: dict[Running, int] = {}
        self._lock = threading.Lock()
        self._sizes: dict[Report, int] = {}
        self._by_name: dict[Name, tuple[Report, ...]] = {}
        self._bytes = 0
        #: When the latest wait for a second look began.
        self._no_record_at = float("-inf")
        self._has_thread = self._is_woken = False

    def add(self, report: Report) -> None:
        """Takes the report even if the queue is full: the limits stop new claims."""
        report.queued_at = time.monotonic()
        size = len(json.dumps([report.body, report.proof, report.labels], default=str))
        with self._lock:
            others = self._by_name.get(report.claimed, ())
            if any(one.identity() == report.identity() for one in others):
                return
            self._sizes[report], self._by_name[report.claimed] = size, (*others, report)
            self._bytes += size
            had_thread, self._has_thread = self._has_thread, True
        self._emit(report, "queued")
        if not had_thread:
            log.warning("the store did not take a report; retrying in the background (%s)", report)
            _drain_before_worker_exit()
            if not _start(self._work):
                self._has_thread = False

    def wake(self) -> None:
        """Ends the backoff, because the store has answered."""
        self._is_woken = True

    async def before_claim(self, record: Mapping[str, Any], call: Call, sleep: Sleep = sleep) -> None:
        """Sends the record's queued reports, so that a retry gets the replay. Raises if it may not be claimed now."""
        if not self._sizes:
            return
        for report in self._by_name.get(name_of(record), ()):
            if error := await self._deliver(report, call, sleep):
                raise _unavailable(f"an earlier attempt with this key is not recorded yet ({error})") from error
        if len(self._sizes) >= self._count_max or self._bytes >= self._bytes_max:
            raise _unavailable("too many outcomes are waiting for the store (reports_max, report_bytes_max)")

    def drain(self, since: float | None = None, timeout_s: float | None = None) -> None:
        """Waits for the handlers of other threads and for the queue, then logs and drops the reports that are left."""
        give_up = (since or time.monotonic()) + (self.drain_timeout_s if timeout_s is None else timeout_s)
        while (self._others_running() or self._sizes) and time.monotonic() < give_up:
            if self._has_thread or not self._send_next(1):
                time.sleep(PAUSE_S_MIN)
        for report in list(self._sizes):
            if self._remove(report, "dropped"):
                log.error("shutting down with an unrecorded report, so its key may be held: %s", report)
        for owner in self._others_running():
            self.running.pop(owner, None)
            for fields in owner._log_fields():
                log.error("shutting down before an attempt is recorded: %s", fields)

    async def wait_until_empty(self, since: float, sleep: Sleep) -> None:
        """Waits as long as `drain` would, and leaves the remaining reports in the queue."""
        while self._sizes and time.monotonic() < since + self.drain_timeout_s:
            await resolved(sleep(PAUSE_S_MIN))

    def _others_running(self) -> list[Running]:
        return [owner for owner, thread in self.running.copy().items() if thread != threading.get_ident()]

    def _work(self) -> None:
        backoff, count = Backoff(), 1
        while True:
            with self._lock:
                if not self._sizes:
                    self._has_thread = False
                    return
            self._is_woken = False
            if self._send_next(count):
                backoff, count = Backoff(), SENDERS_MAX
                continue
            count, resume_at = 1, time.monotonic() + min(backoff.pause_s(None), PAUSE_S_MAX - PAUSE_S_MIN)
            time.sleep(PAUSE_S_MIN)
            while not self._is_woken and time.monotonic() < resume_at:
                time.sleep(PAUSE_S_MIN)

    def _send_next(self, count: int) -> bool:
        """Tries the oldest reports once each, and says whether any has left the queue."""
        with self._lock:
            reports = list(itertools.islice(self._sizes, count))
            for report in reports:  # To the back, so that one that keeps failing does not block the others.
                self._sizes[report] = self._sizes.pop(report)
        threads = [_start(self._try, report) for report in reports[1:]]
        if reports:
            self._try(reports[0])
        for thread in filter(None, threads):
            thread.join()
        return any(report not in self._sizes for report in reports)

    def _try(self, report: Report) -> None:
        def post(path: str, body: Mapping[str, Any]) -> Any:
            with self._telemetry.call(path, body):
                return self._post(path, body)

        with continuing(report.trace):
            run_blocking(self._deliver(report, post, sleep))

    async def _deliver(self, report: Report, call: Call, sleep: Sleep) -> Exception | None:
        """Returns the error if the report stays in the queue."""
        try:
            await self._send(report, call, sleep)
        except Exception as error:
            if not is_final(error):
                return error
            if self._remove(report, "refused"):
                log.error("the store refused a late report (%s): %s", report, error)
        else:
            self._remove(report, "recorded")
        return None

    async def _send(self, report: Report, call: Call, sleep: Sleep) -> None:
        """Gives a withdrawal its second look. All that are queued when one starts to wait share that wait."""
        asked_at = time.monotonic()
        try:
            await report.send(call)
            return
        except NoRecordYet:
            if self._no_record_at < report.queued_at:
                self._no_record_at = time.monotonic()
        due = self._no_record_at + SECOND_LOOK_S
        if asked_at < due:
            await resolved(sleep(max(0.0, due - time.monotonic())))
            with suppress(NoRecordYet):
                await report.send(call)

    def _remove(self, report: Report, result: str) -> bool:
        with self._lock:
            if report not in self._sizes:
                return False
            self._bytes -= self._sizes.pop(report)
            self._by_name[report.claimed] = tuple(one for one in self._by_name[report.claimed] if one is not report)
            if not self._by_name[report.claimed]:
                del self._by_name[report.claimed]
        self._emit(report, result)
        return True

    def _emit(self, report: Report, result: str) -> None:
        operation = report.body["record"]["operation"]
        self._telemetry.emit("report", report.verb, operation, result, report.queued_at)


def _unavailable(detail: str) -> Refused:
    return Refused({"code": "unavailable", "detail": f"{detail}; retry later", "retryable": True, "effect": "none"})


def _start(function: Callable[..., None], *args: object) -> threading.Thread | None:
    thread = threading.Thread(target=function, args=args, name="semel-reports", daemon=True)
    try:
        start_detached(thread)
    except RuntimeError:  # No thread starts during exit. `drain` then sends the reports.
        return None
    return thread


@atexit.register
def drain_all(timeout_s: float | None = None) -> None:
    since = time.monotonic()
    for queue in list(_queues):
        queue.drain(since, timeout_s)


_finalized: set[tuple[int, str]] = set()


def _drain_before_worker_exit() -> None:
    """The workers of a process pool leave through `os._exit`, which skips `atexit`."""
    for name in ("multiprocessing.util", "billiard.util"):
        if name in sys.modules and (os.getpid(), name) not in _finalized:
            _finalized.add((os.getpid(), name))
            sys.modules[name].Finalize(None, drain_all, exitpriority=0)


def _leave_to_parent() -> None:
    for queue in _queues:
        queue._reset()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_leave_to_parent)
