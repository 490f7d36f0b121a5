"""The import loop, which claims up to 256 rows in one call."""

from __future__ import annotations

import itertools
import logging
import threading
import time
import uuid
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from datetime import datetime, timedelta
from typing import Any, NamedTuple, TypeVar

from .._stored.fingerprints import before_added_fields
from .._stored.kept import identify
from .._stored.message_keys import message_key
from .._stored.results import result_of
from .._transport.bridge import run_blocking
from .._transport.telemetry import continuing
from .._values.former import former_identities, located, with_former_request
from .._values.item_values import is_lazy
from .._values.recovery import check_recovery, check_time_function, creation_time, resend_seconds
from ..errors import ConfigurationError, Indeterminate, OwnershipLost, Refused, SemelError, Unrecorded, refused
from ..fingerprint import Fingerprint, FingerprintError
from ..outcome import Outcome
from ..records import Answer, given, prints, record_id, statement
from . import batches
from .driver import Clock
from .proof import Granted, proof_of
from .protocol import PAUSE_MS_MIN, Lease
from .reports import Report, is_final, log_fields, name_of
from .runner import AsyncRunner, ClaimSession

Row = TypeVar("Row")

log = logging.getLogger("semel")

BATCH_ROWS_MAX = 256
#: A batch ends early at this size of kept requests, so that its claims fit into one call.
BATCH_KEPT_BYTES_MAX = 1 << 20
#: Rows that may run again are begun ahead, as many as run in this time.
BEGIN_AHEAD_S = 1.0
LEASE_S = 10.0
PROBLEMS_KEPT_MAX = 1000
POLL_S = 0.25

IMPORTED = result_of(None).outcome
_IMPORTED_WIRE = given(**IMPORTED.to_wire())
_DETAILS = {
    "cancelled": "the row's key was cancelled, so it was not imported",
    "conflict": "a different row was already imported with this key",
    "in_progress": "the row is still held by an import; run again later",
    "indeterminate": "an earlier import stopped during this row, so it is held; see `semel list --needs-person`",
}


class RowProblem(NamedTuple):
    """A row that was not imported."""

    #: The row's position in the input, from 1.
    number: int
    row: Any
    #: `cancelled`, `conflict`, `in_progress`, `indeterminate`, `invalid` or `no_effect`.
    status: str
    detail: str


@dataclass
class ImportReport:
    """The counts of one run."""

    imported: int = 0
    #: Rows that were imported before, by an earlier run or as an equal row of this one.
    skipped: int = 0
    failed: int = 0
    #: The first 1,000 failed rows.
    problems: list[RowProblem] = field(default_factory=list)

    @property
    def total(self) -> int:
        """The rows handled so far."""
        return self.imported + self.skipped + self.failed


class Item:
    """One row on its way through a batch. `report` is the command to send for it if the batch ends now."""

    fingerprints: list[Fingerprint]
    #: The id that each claim names, and that of the record which answered the last one.
    claimed: dict[str, Any]
    record: dict[str, Any]
    fence: str
    downstream_key: str
    report: tuple[str, dict[str, Any]]
    #: What `key` gave for the row when it was read.
    key: object

    def __init__(self, number: int, row: Any) -> None:
        self.number, self.row = number, row
        self.status, self.detail = "in_progress", ""
        self.kept_request: str | None = None
        self.created_at: str | None = None
        self.grant: Answer = {}
        #: Set for an indeterminate row that this import cannot settle.
        self.is_held = False

    @property
    def may_begin_ahead(self) -> bool:
        """Whether a rerun repeats the row. A recovering one waits, because `begin` checks its resend window."""
        return self.grant.get("on_failure") in ("resend", "retry") and not self.grant.get("recovering")

    @property
    def is_repeat(self) -> bool:
        return bool(self.grant.get("recovering") and self.grant["attempt"] > 1)

    def complete(self, status: str, outcome: Outcome | None = None) -> None:
        self.status, self.report = status, ("complete", {"outcome": outcome.to_wire() if outcome else _IMPORTED_WIRE})

    def release(self, evidence: str) -> None:
        self.status, self.report = "in_progress", ("release", {"evidence": statement(evidence)})

    def in_doubt(self, reason: str, *, ended: bool = False) -> None:
        self.status, self.report = "indeterminate", ("suspend", {"reason": statement(reason), "in_flight": True})
        if ended:
            self.report[1]["ended"] = True

    def command(self, verb: str, fields: dict[str, Any]) -> Answer:
        return {verb: {"record": self.record, "fence": self.fence, **fields}}


def send_batch(client: ClaimSession, commands: list[Answer], limit_s: float) -> list[Answer]:
    return run_blocking(batches.send_batch(client.records, commands, limit_s))


class Batch:
    """Rows that this process owns. Their leases are renewed together until they are reported."""

    def __init__(self, client: ClaimSession, items: list[Item], clock: Clock, lease_ms: int) -> None:
        #: The rows that are not reported yet.
        self.items = items
        self._client = client
        self._count_lease(clock, lease_ms)
        self._reported = self._has_failed = False
        #: The rows that the last call began, and when. The wall clock also counts a suspension of the machine.
        self._begun: set[Item] = set()
        self._begun_at = 0.0
        self._trace = client._telemetry.trace()
        client._reports.running[self] = threading.get_ident()
        self._schedule()

    @property
    def is_live(self) -> bool:
        """Whether enough of the lease is left to start an effect."""
        clock, lease = self._lease
        now, slept_ms = clock.read()
        lease.shorten(now, slept_ms)
        return now < lease.last_start_at

    def begin(self, item: Item) -> bool:
        """Whether the row may start. One call reports the rows before it, and begins it and those that may follow."""
        if not self.is_live:
            return False
        elapsed_s = abs(time.time() - self._begun_at)
        if item in self._begun and elapsed_s < BEGIN_AHEAD_S:
            return True
        at = self.items.index(item)
        ended, self.items, self._has_failed = self.items[:at], self.items[at:], True
        size = int(len(ended) * BEGIN_AHEAD_S / max(elapsed_s, 0.001))
        group = list(itertools.takewhile(lambda row: row.may_begin_ahead, self.items[:size])) or [item]
        answers = self._report(ended, *(row.command("begin", {}) for row in group))
        self._has_failed, self._begun_at = False, time.time()
        self._begun = {row for row, answer in zip(group, answers, strict=False) if "refused" not in answer}
        if item not in self._begun and not isinstance(error := refused(answers[0]["refused"]), OwnershipLost):
            raise error
        return item in self._begun and self.is_live

    def confirm(self) -> None:
        """Renews the leases if they may have expired, and raises if that fails."""
        if not self.is_live:
            self._renew()

    def report(self) -> None:
        try:
            if self._has_failed:
                self._queue(self.items)  # The caller has waited for the store once already.
            else:
                self._report(self.items)
        finally:
            self._client._reports.running.pop(self, None)
            self._reported = True
            self._client.renewals.cancel(self._ticket)

    def _report(self, items: list[Item], *further: Answer) -> list[Answer]:
        """Returns the answers to the further commands."""
        unsent, commands = items, [*(item.command(*item.report) for item in items), *further]
        try:
            answers = send_batch(self._client, commands, self._client.report_s)
            self._prove(items, answers)
            unsent = [
                item
                for item, answer in zip(items, answers, strict=False)
                if "refused" in answer and not is_final(refused(answer["refused"]))
            ]
            for item, answer in zip(items, answers, strict=False):
                # A refused release or suspend is safe: the lease expires instead.
                if "refused" in answer and item.report[0] == "complete":
                    raise refused(answer["refused"])
            return answers[len(items) :]
        except SemelError as error:
            if any(item.report[0] == "complete" for item in items):
                raise Unrecorded(IMPORTED, error) from error
            raise
        finally:
            self._queue(unsent)

    def _queue(self, items: list[Item]) -> None:
        for item in items:
            [(verb, body)] = item.command(*item.report).items()
            self._client._reports.add(
                Report(name_of(item.claimed), verb, body, self._trace, proof=proof_of(item.grant))
            )

    def _prove(self, items: list[Item], answers: list[Answer]) -> None:
        """Repeats with its proof each `complete` whose fence the store does not know, and replaces its answer."""
        again = {
            at: item.command("complete", {**item.report[1], **proof})
            for at, item in enumerate(items)
            if item.report[0] == "complete" and answers[at].get("refused", {}).get("code") == "stale_fence"
            if (proof := proof_of(item.grant))
        }
        if again:
            for at, answer in zip(
                again, send_batch(self._client, list(again.values()), self._client.report_s), strict=False
            ):
                answers[at] = answer

    def _log_fields(self) -> list[str]:
        return [log_fields(item.record, item.fence, item.status) for item in self.items]

    def _count_lease(self, clock: Clock, lease_ms: int) -> None:
        lease = Lease()
        lease.extend(clock.started_at * 1000, lease_ms)
        self._lease = clock, lease

    def _schedule(self) -> None:
        at_ms = max(self._lease[1].renew_at, time.monotonic() * 1000 + PAUSE_MS_MIN)
        self._ticket = self._client.renewals.at(at_ms / 1000, self._keep_alive)

    def _renew(self) -> None:
        clock, items = Clock(), self.items
        answers = send_batch(self._client, [item.command("renew", {}) for item in items], self._client.deadline_s)
        answers = answers[-len(self.items) :]  # The first ones may have been reported meanwhile.
        for answer in answers:
            if "refused" in answer:
                raise refused(answer["refused"])
        self._count_lease(clock, min(answer["renew"]["lease_ms"] for answer in answers))

    def _keep_alive(self) -> None:
        if self._reported:
            return
        try:
            with continuing(self._trace):
                self._renew()
        except OwnershipLost:
            return
        except SemelError as error:
            log.debug("could not renew the leases of a batch: %s", error)
        self._schedule()


@dataclass
class Importer:
    client: ClaimSession
    operation: str
    key: Callable[[Any], object]
    request: Callable[[Any], Any] | None = None
    progress: Callable[[ImportReport], object] | None = None
    batch_size: int = BATCH_ROWS_MAX
    lease_s: float | None = None
    wait_s: float = 120.0
    principal: str | None = None
    evidence_s: int | None = None
    on_failure: str | None = None
    resend_for_s: float | timedelta | None = None
    keep_request: bool = False
    service: str | None = None
    formerly: Sequence[str] = ()
    reserve_former: bool = True
    created_at: Callable[[Any], datetime | float | str | None] | None = None

    def run(
        self, rows: Iterable[Any], apply: Callable[[Batch], None], settle: Callable[[Item], float] | None = None
    ) -> ImportReport:
        if isinstance(self.client, AsyncRunner):
            raise ConfigurationError("imports are blocking: pass client.blocking, and call from asyncio.to_thread")
        if not 1 <= self.batch_size <= BATCH_ROWS_MAX:
            raise ConfigurationError(f"batch_size must be between 1 and {BATCH_ROWS_MAX}")
        check_recovery(vars(self), allow_receipt=settle is not None)
        check_time_function(self.created_at)
        report, items = ImportReport(), itertools.starmap(self._item, enumerate(rows, 1))
        while chunk := list(self._next_batch(items)):
            # Only after the last row of a full batch has nothing been read.
            self._check_intact(chunk[: self.batch_size - 1])
            self._finish(chunk, apply, settle)
            for item in chunk:
                if item.status == "imported":
                    report.imported += 1
                elif item.status == "skipped":
                    report.skipped += 1
                else:
                    report.failed += 1
                    if report.failed <= PROBLEMS_KEPT_MAX:
                        detail = item.detail or _DETAILS[item.status]
                        report.problems.append(RowProblem(item.number, item.row, item.status, detail))
            if self.progress:
                self.progress(report)
        return report

    def _next_batch(self, items: Iterator[Item]) -> Iterator[Item]:
        kept_bytes = 0
        for item in itertools.islice(items, self.batch_size):
            yield item
            kept_bytes += len((item.kept_request or "").encode())
            if kept_bytes >= BATCH_KEPT_BYTES_MAX:
                return

    def _check_intact(self, items: list[Item]) -> None:
        """Refuses rows that a later read has changed, because each would run with the values of the last."""
        for at, item in enumerate(item for item in items if item.status != "invalid"):
            again = self._item(item.number, item.row) if at == 0 else None
            has_changed = again and (again.status == "invalid" or again.fingerprints != item.fingerprints)
            if has_changed or is_lazy(item.row) or self.key(item.row) != item.key:
                raise ConfigurationError(
                    f"reading the next row changes row {item.number}, as a reused object or a group of groupby does; "
                    "yield a copy of each row, or pass batch_size=1"
                )

    def _item(self, number: int, row: Any) -> Item:
        item = Item(number, row)
        item.key = key = self.key(row)
        item.created_at = creation_time(self.created_at(row)) if self.created_at else None
        try:
            # `str` gives the member of a string enum the key that it has had since release 0.2.0.
            text = message_key(str(key) if isinstance(key, str) else key)
            item.claimed = self.client.named(record_id(self.operation, text, self.principal))
            request = self.request(row) if self.request else row
            item.fingerprints, item.kept_request = identify(request, keep_request=self.keep_request)
        except (FingerprintError, Refused) as error:
            item.status, item.detail = "invalid", str(error)
        return item

    def _finish(
        self, items: list[Item], apply: Callable[[Batch], None], settle: Callable[[Item], float] | None
    ) -> None:
        """Claims the rows again and again, until each has a final status or `wait_s` is over."""
        unfinished = ("in_progress", "indeterminate") if settle else ("in_progress",)
        give_up, pause = time.monotonic() + self.wait_s, 0.0
        while items := [item for item in items if item.status in unfinished and not item.is_held]:
            if pause:
                if time.monotonic() + pause > give_up:
                    return
                time.sleep(pause)
            self._round(items, apply)
            # A key that occurs twice in a batch waits for its first occurrence, which needs no pause.
            pause = POLL_S if all(item.status in unfinished for item in items) else 0.0
            for item in items:
                if settle and item.status == "indeterminate" and (pause := settle(item)):
                    break

    def _claim(self, item: Item) -> Answer:
        # Where attempts may overlap, the store picks a shorter lease.
        lease_s = self.lease_s or (None if self.on_failure in ("resend", "receipt") else LEASE_S)
        renamed = former_identities(item.claimed, self.formerly, self.reserve_former)
        return given(
            record=item.claimed,
            formerly=with_former_request(item.claimed, renamed, prints(before_added_fields(item.fingerprints))) or None,
            never_retake=True,
            # With receipts nothing is in doubt, and a batch starts as a whole.
            staged=self.on_failure != "receipt" or None,
            fingerprints=prints(item.fingerprints),
            attempt_id=str(uuid.uuid4()),
            lease_ms=lease_s and int(lease_s * 1000),
            evidence_s=self.evidence_s,
            on_failure=self.on_failure,
            resend_for_s=resend_seconds(self.resend_for_s),
            service=self.service or self.client.service,
            kept_request=item.kept_request,
            created_at=item.created_at,
        )

    def _round(self, items: list[Item], apply: Callable[[Batch], None]) -> None:
        self.client.check_open()
        for item in items:
            run_blocking(self.client._reports.before_claim(item.claimed, self.client.records.call))
        clock = Clock()
        sent = [self._claim(item) for item in items]
        answers = send_batch(self.client, [{"claim": body} for body in sent], self.client.deadline_s)
        owned, leases_ms, failure = [], [], None
        for item, body, answer in zip(items, sent, answers, strict=False):
            claim = answer.get("claim")
            item.record, item.detail = located(item.claimed, claim or {}), ""
            if claim is None:
                error = refused(answer["refused"])
                if error.code == "invalid_argument" and not isinstance(error, ConfigurationError):
                    item.status, item.detail = "invalid", error.detail
                else:
                    failure = error
            elif claim["answer"] == "new":
                item.fence, item.downstream_key = claim["fence"], claim["downstream_key"]
                item.grant = Granted(claim, body)
                item.release("the import never started this row")
                owned.append(item)
                leases_ms.append(claim["lease_ms"])
            elif claim["answer"] == "expired" and claim.get("reason") == "cancelled":
                item.status = "cancelled"
            else:
                item.status = "skipped" if claim["answer"] in ("completed", "expired") else claim["answer"]
                if claim.get("held"):
                    item.detail = str(Indeterminate(claim))
        if owned:
            batch = Batch(self.client, owned, clock, min(leases_ms))
            # A kill uses up an attempt of every recovering row that is claimed. So these are released and claimed
            # singly, or a row that always kills the process would get the rows after it held.
            singly = self.on_failure != "receipt" and sum(item.is_repeat for item in owned) > 1
            try:
                if not singly:
                    apply(batch)
            finally:
                batch.report()
            for item in owned if singly else ():
                self._round([item], apply)
        # Under a rate limit each round gets some rows through; stop only when one gets none.
        if failure is not None and not (owned and failure.code == "rate_limited"):
            raise failure
