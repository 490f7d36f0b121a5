"""Receipts for the batches of an import."""

from __future__ import annotations

import contextlib
import logging
from collections.abc import Callable
from typing import Any

from .._attempt.answers import describe
from .._attempt.importer import IMPORTED, Batch, Item
from .._stored.fingerprints import before_added_fields
from .._transport.bridge import run_blocking
from ..errors import SemelError, refused
from ..outcome import Outcome
from ._claimed import Claimed
from ._protocol import ReceiptProtocol
from ._settling import Settler, Settling, explain
from ._table import Attempt

log = logging.getLogger("semel")


def _attempts_of(receipts: ReceiptProtocol[Any], items: list[Item]) -> list[Attempt]:
    """Reads the records of the recovering rows with empty fields, in one call. See `Attempt.with_record`."""
    attempts = {item: Attempt(item.downstream_key, int(item.fence), item.fingerprints) for item in items}
    if again := [item for item in items if item.grant.get("recovering") and before_added_fields(item.fingerprints)]:
        answers = receipts._client.records.batch({"get": {"record": item.record}} for item in again)
        for item, answer in zip(again, answers, strict=False):
            if "refused" in answer:
                raise refused(answer["refused"])
            attempts[item] = attempts[item].with_record(answer["get"])
    return list(attempts.values())


def apply_batch(receipts: ReceiptProtocol[Any], handler: Callable[..., object], batch: Batch) -> None:
    items = {item.downstream_key: item for item in batch.items}
    attempts = _attempts_of(receipts, batch.items)

    async def work(tx: object, allowed: list[Attempt]) -> Outcome:
        batch.confirm()  # Under the row locks: after a long pause, `clean_up` may have deleted a later receipt.
        await Claimed(receipts)._call(handler, tx, [items[attempt.id].row for attempt in allowed])
        return IMPORTED

    for item in batch.items:
        item.in_doubt("the import failed during this row's transaction")
    try:
        stopped = run_blocking(receipts._table.commit(attempts, work))
    except BaseException as error:
        with contextlib.suppress(Exception):  # If the database cannot say, the rows stay in doubt.
            found = run_blocking(receipts._table.fence_off(attempts))
            for attempt in attempts:
                if outcome := found[attempt.id].outcome_for(attempt):
                    items[attempt.id].complete("imported", outcome)
                else:
                    items[attempt.id].release(f"no receipt, and fenced off: {describe(error, receipts._client)}")
        raise
    for attempt in attempts:
        item, receipt = items[attempt.id], stopped.get(attempt.id)
        if receipt is None:
            item.complete("imported")
        elif outcome := receipt.outcome_for(attempt):
            item.complete("skipped", outcome)
        elif receipt.outcome is None:
            item.release("fenced off before the row was written")
        else:
            item.release("the receipt belongs to a different row")
            item.status = "conflict"


def settle_row(receipts: ReceiptProtocol[Any], item: Item, service: str | None) -> float:
    """Tries to settle an indeterminate row. Returns the seconds to wait before claiming it again."""
    try:
        client = receipts._client
        settling = run_blocking(Settler(receipts).settle(client.records, item.record, service or client.service))
        item.is_held = settling is Settling.HELD
        return 0.25 if settling is Settling.RACED else 0.0
    except SemelError as error:
        if error.code != "owner_may_act":
            raise
        log.warning("cannot settle an interrupted batch yet: %s", explain(error))
        return (error.retry_after_ms or 1000) / 1000
