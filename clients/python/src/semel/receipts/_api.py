"""The blocking and asyncio interfaces to receipts."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Any

from .._importer import Importer, ImportReport, Row
from .._results import Done
from .._transport.bridge import run_blocking
from ..aio import AsyncClaim
from ..claim import Claim
from ..resolver import Question, Verdict
from ._databases import Tx
from ._imports import apply_batch, settle_row
from ._protocol import ReceiptProtocol, declare_receipt


class Receipts(ReceiptProtocol[Tx]):
    """Runs operations whose whole effect is one transaction in one database."""

    _is_async = False

    def create_table(self) -> None:
        """Creates the receipts table if it does not exist."""
        run_blocking(self._table.create())

    def run(self, operation: str, key: str, handler: Callable[[Tx, Claim], Any], **options: Any) -> Done:
        """Like `Client.run`, but calls `handler(connection, claim)` in a transaction that also stores its result.

        The handler must not commit or roll back, and is called again after a serialization failure. If it raises, the
        transaction rolls back and a retry runs. After a crash, the retry reads the receipt and replays or runs.

        Inside Django's `atomic()`, or given a SQLAlchemy `session`, it joins that transaction and calls the handler
        once. The key completes when the application commits.
        """
        return run_blocking(self._run(operation, key, handler, options))

    def commit(self, headers: Any, handler: Callable[[Tx], Any], *, session: Any = None) -> Done:
        """Commits `handler(connection)` and a receipt for an HTTP request's key. It joins transactions like `run`.

        `headers` is the request of an `idempotent` route, or behind `semel proxy` its headers. The handler returns the
        response, as an `Outcome` or the JSON value of a 200, because a resolver records it as it is. Raises
        `OwnershipLost` if the key was settled while this request was delayed.
        """
        return run_blocking(self._commit_request(headers, handler, session))

    def resolve(self, question: Question) -> Verdict:
        """The function to give to `Resolver`. A missing receipt frees only a record that promised one."""
        return run_blocking(self._verdict(question))

    def import_batches(
        self,
        operation: str,
        rows: Iterable[Row],
        handler: Callable[[Tx, list[Row]], object],
        *,
        key: Callable[[Row], object],
        **options: Any,
    ) -> ImportReport:
        """Calls `handler(connection, new_rows)` in one transaction a batch. Takes the options of `import_rows`.

        A later run settles the batch that a crash interrupted, so every row is imported exactly once.
        """
        self._check_handler(handler)
        declare_receipt(options)
        importer = Importer(self._client, operation, key, **options)
        return importer.run(
            rows, lambda batch: apply_batch(self, handler, batch), lambda row: settle_row(self, row, importer.service)
        )

    def clean_up(self, older_than_s: float, *, tenants: list[str] | None = None) -> int:
        """Deletes receipts untouched for `older_than_s`, except those of open records, and returns their number.

        Pass at least the longest evidence window. Needs the `reconcile` permission. `tenants` is ignored: the open
        records of every tenant count.
        """
        return run_blocking(self._clean_up(older_than_s))


class AsyncReceipts(ReceiptProtocol[Tx]):
    """`Receipts` for an `AsyncClient` and an async driver."""

    _is_async = True

    async def create_table(self) -> None:
        """See `Receipts.create_table`."""
        await self._table.create()

    async def run(self, operation: str, key: str, handler: Callable[[Tx, AsyncClaim], Any], **options: Any) -> Done:
        """See `Receipts.run`."""
        return await self._run(operation, key, handler, options)

    async def commit(self, headers: Any, handler: Callable[[Tx], Any], *, session: Any = None) -> Done:
        """See `Receipts.commit`."""
        return await self._commit_request(headers, handler, session)

    async def resolve(self, question: Question) -> Verdict:
        """See `Receipts.resolve`."""
        return await self._verdict(question)

    async def clean_up(self, older_than_s: float, *, tenants: list[str] | None = None) -> int:
        """See `Receipts.clean_up`."""
        return await self._clean_up(older_than_s)
