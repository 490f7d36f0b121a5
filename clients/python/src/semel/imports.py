"""Resumable imports: run the same import again after a crash, and no row takes effect twice.

For rows that go into your own database, `Receipts.import_batches` also settles the batch that a crash interrupted.
"""

from __future__ import annotations

import inspect
import time
from collections.abc import Callable, Iterable
from typing import Any

from ._attempt.ambient import open_connections
from ._attempt.answers import describe, proves_no_effect
from ._attempt.importer import Batch, Importer, ImportReport, Row, RowProblem
from ._values.signatures import check_parameters, check_plain
from .client import Client
from .errors import ConfigurationError

__all__ = ["ImportReport", "RowProblem", "import_rows"]


def import_rows(
    client: Client,
    operation: str,
    rows: Iterable[Row],
    handler: Callable[[Row, str], object],
    *,
    key: Callable[[Row], object],
    **options: Any,
) -> ImportReport:
    """Calls `handler(row, downstream_key)` for each row whose key is new. Rows are read one batch at a time.

    If the handler raises `NoEffect`, the row is reported as failed, its key stays free and the import goes on. Any
    other exception makes that row indeterminate, frees the rows not yet started, and propagates. A killed process
    leaves only the row that it was at indeterminate. If `on_failure` is `resend` or `retry`, about a second's worth of
    rows share a call to the store, and after a kill the next run repeats them.

    Options: `request(row)` is what to fingerprint (the row). `progress(report)` is called after each batch.
    `created_at(row)` is when the row came to exist, not when it was exported, which lets new rows run after a restore.
    `batch_size` (256). `wait_s` (120) bounds a batch's wait for rows that another import holds. `lease_s` (10),
    `principal`, `evidence_s`, `on_failure`, `resend_for_s`, `keep_request`, `service`, `formerly` and
    `reserve_former` are as in `Client.claim`.
    """
    check_plain(handler)
    check_parameters(handler, "row", "key")
    if isinstance(client, Client) and client._wait_for_commit and open_connections():
        raise ConfigurationError("a rollback would leave rows marked as imported; call import_rows outside atomic()")

    def apply(batch: Batch) -> None:
        for item in batch.items:
            if not batch.begin(item):
                continue
            started_at = time.monotonic()
            item.in_doubt("the import was interrupted during this row")
            try:
                if inspect.iscoroutine(result := handler(item.row, item.downstream_key)):
                    result.close()
                    raise ConfigurationError("the handler returned a coroutine; imports take a blocking function")
            except Exception as error:
                if not proves_no_effect(error, started_at):
                    item.in_doubt(describe(error, client), ended=True)
                    raise
                item.release(describe(error, client))
                item.status, item.detail = "no_effect", str(error)
            else:
                item.complete("imported")

    return Importer(client, operation, key, **options).run(rows, apply)
