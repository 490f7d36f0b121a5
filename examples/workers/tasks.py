"""A Celery task that writes one ledger row for each payment, and may be killed at any moment."""

import os
import sqlite3
import time
from contextlib import closing
from typing import Any

import semel
from celery import Celery, Task  # type: ignore[import-untyped]
from semel.consumer import Action, consume
from semel.receipts import Receipts, SQLite

DATABASE = "ledger.db"
#: Below the visibility time-out, or a waiting task would be delivered again and its copies would multiply.
RETRY_DELAY_S_MAX = 30

app = Celery("tasks", broker=os.environ.get("REDIS_URL", "redis://127.0.0.1:6379"))
app.conf.update(
    task_acks_late=True,
    task_reject_on_worker_lost=True,
    broker_transport_options={
        "visibility_timeout": 300,
        # By default, workers look for timed-out tasks every 100 s, under a lock that outlives them by 300 s.
        "unacked_restore_throttle": 1,
        "unacked_mutex_expire": 10,
    },
)
receipts = Receipts(semel.Client(), SQLite(DATABASE))


# `max_retries=None` means no limit only here. In `self.retry` it means the task's limit.
@app.task(bind=True, max_retries=None)  # type: ignore[untyped-decorator]
def credit(self: Task, payment_id: str, cents: int) -> None:
    decision = consume(
        receipts,
        "ledger.credit",
        payment_id,  # Not `self.request.id`, which is new each time the payment is published.
        lambda db, claim: insert(db, payment_id, cents),
        request=cents,
    )
    if decision.action is Action.RETRY:
        # This publishes a new message, so waiting uses up no broker's delivery limit.
        raise self.retry(countdown=min(decision.delay_s, RETRY_DELAY_S_MAX))
    if decision.action is Action.DEAD_LETTER:
        sql("UPDATE outbox SET error = ? WHERE payment = ? AND cents = ?", str(decision.error), payment_id, cents)
    else:
        sql("DELETE FROM outbox WHERE payment = ? AND cents = ?", payment_id, cents)


def insert(db: sqlite3.Connection, payment_id: str, cents: int) -> None:
    db.execute("INSERT INTO ledger VALUES (?, ?)", (payment_id, cents))


def submit(payment_id: str, cents: int) -> None:
    """Stores the payment before it publishes it, because Celery can lose a message on Redis."""
    sql("INSERT INTO outbox VALUES (?, ?, ?, NULL)", payment_id, cents, time.time())
    credit.delay(payment_id, cents)


def republish(older_than_s: float = 600) -> None:
    """Publishes unfinished payments again. Call it periodically."""
    unfinished = "SELECT payment, cents FROM outbox WHERE error IS NULL AND stored_at <= ?"
    for message in sql(unfinished, time.time() - older_than_s):
        credit.delay(*message)


def create_tables() -> None:
    receipts.create_table()
    sql("CREATE TABLE IF NOT EXISTS outbox (payment text NOT NULL, cents integer NOT NULL, stored_at real, error text)")
    # No unique constraint, so that a second effect would show as a second row.
    sql("CREATE TABLE IF NOT EXISTS ledger (payment text, cents integer)")


def sql(statement: str, *parameters: object) -> list[Any]:
    with closing(sqlite3.connect(DATABASE, timeout=60)) as db, db:
        return db.execute(statement, parameters).fetchall()
