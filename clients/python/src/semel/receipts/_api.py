"""The blocking and asyncio interfaces to receipts."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Any

from .._attempt.importer import Importer, ImportReport, Row
from .._stored.results import Done
from .._transport.bridge import run_blocking
from ..aio import AsyncClaim
from ..claim import Claim
from ..resolver import Question, Verdict
from ._claimed import Claimed, declare_receipt
from ._databases import Tx
from ._imports import apply_batch, settle_row
from ._protocol import ReceiptProtocol
from ._settling import Settler
from ._transaction import TransactionStep


class _Receipts(ReceiptProtocol[Tx]):
    def _new_step(self, session: Any) -> TransactionStep[Tx]:
        return TransactionStep(self, session)


class Receipts(_Receipts[Tx]):
    """Runs operations whose whole effect is one transaction in one database.

    A handler can end in these ways:

    - It returns. Its changes and result commit. If Semel is down by then, `run` returns after at most one try, and the
      result is reported in the background.
    - It raises `Rollback(result)`. Its changes are undone, and `result` is recorded and replayed.
    - It raises, or returns what cannot be stored. Its changes are undone, the error propagates, and a retry runs. So it
      is if it catches an error that has ended the transaction, and goes on. But if a later write may have committed,
      the key is completed without a result.
    - It hits a serialization failure, a deadlock or MariaDB's error 1020. Unless it has joined your transaction, it is
      called again, up to five times in all.
    - It writes through another SQLAlchemy session or engine, or another Django database. That statement raises
      `ConfigurationError`, unless `allow_other_writes` is set. Other connections can't be seen.
    - It commits by itself, then fails. The key is completed without a result, so the committed part never runs again.

    A handler can return SQLModel rows, which are flushed first. A replay is a detached copy, which `session.add`
    attaches. With a blocking `session`, its relationships load through that session, as they are now. Otherwise those
    that the handler had loaded are stored, three levels deep and without cycles, or none if they take over 15 KiB
    compressed. Reading a missing one raises `DetachedInstanceError`.

    `table` may name a schema. In SQLite, a paused owner blocks all writers.
    """

    _is_async = False

    def create_table(self) -> None:
        """Creates the receipts table if it does not exist. In Django, install the app `semel.receipts` instead."""
        run_blocking(self._table.create())

    def run(self, operation: str, key: str, handler: Callable[[Tx, Claim], Any], **options: Any) -> Done:
        """Like `Client.run`, but calls `handler(connection, claim)` in a transaction that also stores its result.

        The handler must not commit or roll back, and is called again after a serialization failure. If it raises, the
        transaction rolls back and a retry runs. After a crash, the retry reads the receipt and replays or runs.

        Inside Django's `atomic()`, or given a SQLAlchemy `session`, it joins that transaction and calls the handler
        once. The key completes when the application commits.

        Until then the key is in progress, also for a second call inside the transaction. The lease is renewed for up to
        five minutes after the handler, and a later commit is still safe. `session.commit()` in the handler flushes, and
        commits once the receipt is written. If the session is bound to a connection whose transaction outlasts it, the
        next retry or a resolver settles the key, and middleware records the response without waiting for that commit.
        The other adapters and methods refuse an open transaction.
        """
        return run_blocking(Claimed(self)._run(operation, key, handler, options))

    def commit(self, headers: Any, handler: Callable[[Tx], Any], *, session: Any = None) -> Done:
        """Commits `handler(connection)` and a receipt for an HTTP request's key. It joins transactions like `run`.

        `headers` is the request of an `idempotent` route, or behind `semel proxy` its headers. The handler returns the
        response, as an `Outcome` or the JSON value of a 200, because a resolver records it as it is. Raises
        `OwnershipLost` if the key was settled while this request was delayed.

        Give the route `on_failure="receipt"`, which requires a key. After a failure the route runs again and gets the
        stored result, so put every write, and any validation that the write itself would fail, into this one handler.
        Once the receipt has committed, the caller gets the response even if Semel is down. If the first attempt's
        transaction rolls back and the route fails, its key is freed. Behind the proxy, that takes a reconciler.

        A route that succeeds without calling this logs a warning. If it has written through SQLAlchemy or Django
        instead, retries of its failed requests get 409 until one of its requests does call this. Each process learns
        that by itself, so a retry that is the first request of a process still runs.

        In a joined transaction, a status below 400 is recorded only after the commit. Without one, the caller gets 502
        and the attempt has failed. To undo the writes and still succeed, raise `Rollback(result)`. Transaction
        middleware further out gets the response first, and must replace it if its commit fails.
        """
        return run_blocking(Claimed(self)._commit_request(headers, handler, session))

    def resolve(self, question: Question) -> Verdict:
        """The function to give to `Resolver`. A missing receipt frees only a record that promised one."""
        return run_blocking(Settler(self).verdict(question))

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
        Claimed(self)._check_handler(handler, "rows")
        declare_receipt(options)
        importer = Importer(self._client, operation, key, **options)
        return importer.run(
            rows, lambda batch: apply_batch(self, handler, batch), lambda row: settle_row(self, row, importer.service)
        )

    def clean_up(self, older_than_s: float) -> int:
        """Deletes receipts untouched for `older_than_s`, except those of open records, and returns their number.

        Pass at least the longest evidence window. Needs the `reconcile` permission. The open records of every tenant
        count.
        """
        return run_blocking(self._clean_up(older_than_s))


class AsyncReceipts(_Receipts[Tx]):
    """`Receipts` for an `AsyncClient` and an async driver."""

    _is_async = True

    async def create_table(self) -> None:
        """See `Receipts.create_table`."""
        await self._table.create()

    async def run(self, operation: str, key: str, handler: Callable[[Tx, AsyncClaim], Any], **options: Any) -> Done:
        """See `Receipts.run`."""
        return await Claimed(self)._run(operation, key, handler, options)

    async def commit(self, headers: Any, handler: Callable[[Tx], Any], *, session: Any = None) -> Done:
        """See `Receipts.commit`."""
        return await Claimed(self)._commit_request(headers, handler, session)

    async def resolve(self, question: Question) -> Verdict:
        """See `Receipts.resolve`."""
        return await Settler(self).verdict(question)

    async def clean_up(self, older_than_s: float) -> int:
        """See `Receipts.clean_up`."""
        return await self._clean_up(older_than_s)
