"""Receipts and plain runs inside the application's own transaction."""

import asyncio
import contextlib
import contextvars
import os
from concurrent.futures import ThreadPoolExecutor
from unittest import mock

import pytest
import semel
from django.db import DatabaseError, connections, transaction
from semel import receipts
from semel.consumer import consume
from semel.imports import import_rows
from sqlalchemy import text
from sqlalchemy.exc import DBAPIError
from sqlalchemy.orm import Session

from . import shops
from .databases import WithShop, connect
from .node import LONG_S, until
from .support import ClientTest, must_not_run, raising

POSTGRES, MYSQL = "SEMEL_TEST_POSTGRES", "SEMEL_TEST_MYSQL"


class Undo(Exception):
    pass


@contextlib.contextmanager
def undone(block):
    with contextlib.suppress(Undo), block as value:
        yield value
        raise Undo


class Joining(WithShop):
    """`transaction` yields the options that make a call join it."""

    def assert_orders(self, count, state):
        self.assertEqual((self.orders(), self.state()), (count, state))

    def test_the_key_completes_only_with_the_commit(self):
        with undone(self.transaction()) as join:
            self.order(**join)
        self.assert_orders(0, "absent")
        with self.transaction() as join:
            self.assertEqual(self.order(lambda: "first", **join).value, "first")
            self.assertRaises(semel.InProgress, self.order, **join)
        self.assert_orders(1, "completed")
        self.assertEqual(self.order().value, "first")

    def test_a_commit_without_the_work_frees_the_key(self):
        with self.transaction() as join, undone(self.savepoint()):
            self.order(**join)
        self.assert_orders(0, "absent")
        with self.transaction() as join:
            self.assertRaises(KeyError, self.order, raising(KeyError()), "SELECT 1", **join)
        self.assert_orders(0, "absent")
        with self.transaction() as join:
            self.order(raising(receipts.Rollback("sold out")), **join)
        self.assertEqual((self.order().value, self.orders()), ("sold out", 0))

    def test_an_uncommitted_receipt_does_not_complete_a_later_attempt(self):
        with undone(self.transaction()) as join:
            self.order(**join)
            self.client.records.suspend(self.record(), self.client.records.get(self.record())["fence"], "lapsed")
            self.assertTrue(self.order(**join).replayed)
        self.assertEqual((self.order().replayed, self.orders()), (False, 1))

    def test_a_held_key_is_settled_beside_the_transaction(self):
        self.abandoned(on_failure=None)()
        with self.transaction() as join:
            self.assertEqual(self.order(**join).value, "late")

    def test_a_write_beside_the_transaction_is_refused(self):
        self.assertRaisesRegex(semel.ConfigurationError, "writes outside", self.order, self.other_writer())
        self.assert_orders(0, "absent")

    def test_a_run_refuses_a_write_through_another_engine_or_thread(self):
        other = self.kind(self.client, self.url)
        self.addCleanup(other.close)
        self.assertRaisesRegex(semel.ConfigurationError, "writes outside", self.order, lambda: self.write_far(other))
        self.assert_orders(0, "absent")
        self.order(int)
        with self.transaction() as join:
            self.order(int, key="joined", **join)
        self.assert_orders(2, "completed")

    def catch_and_insert(self, fail):
        """A handler that goes on after an error which has ended its transaction."""

        def handler(tx, _):
            with contextlib.suppress(Exception):
                fail(tx)
            self.shop.insert(tx, self.operation)
            self.flush(tx)

        return lambda **join: self.shop.call("run", self.operation, "k", handler, request=1, **join)

    def assert_writes_nothing(self, run):
        self.assertRaisesRegex(semel.ConfigurationError, "rolled back", run)
        self.assert_orders(0, "absent")
        with contextlib.suppress(Exception), self.transaction() as join:
            pytest.raises((semel.ConfigurationError, DatabaseError, DBAPIError), run, **join)
        self.assert_orders(0, "absent")
        self.assertEqual((self.order().replayed, self.orders()), (False, 1))


class OnSQLite:
    def test_a_write_after_the_transaction_has_ended_is_undone(self):
        sql = "INSERT OR ROLLBACK INTO semel_receipts (id) VALUES (NULL)"
        self.assert_writes_nothing(self.catch_and_insert(lambda tx: self.execute_in(tx, sql)))


class OnMariaDB:
    def create_counter(self):
        if "MariaDB" not in self.sql("SELECT version()")[0][0]:
            self.skipTest("MySQL has no snapshot conflicts")
        self.sql("CREATE TABLE IF NOT EXISTS counter (id int PRIMARY KEY, n int)")
        self.sql("INSERT IGNORE INTO counter VALUES (1, 0)")

    def change_after_reading(self, tx):
        """Fails with error 1020."""
        self.execute_in(tx, "SET innodb_snapshot_isolation = ON")
        self.execute_in(tx, "SELECT * FROM counter")
        self.sql("UPDATE counter SET n = n + 1")
        self.execute_in(tx, "UPDATE counter SET n = 0")

    def test_a_snapshot_conflict_is_retried_also_from_a_savepoint(self):
        def in_savepoint(tx):
            with self.savepoint_in(tx):
                self.change_after_reading(tx)

        self.create_counter()
        tries = [self.change_after_reading, in_savepoint, lambda tx: self.shop.insert(tx, self.operation)]
        self.shop.call("run", self.operation, "k", lambda tx, _: tries.pop(0)(tx), request=1)
        self.assert_orders(1, "completed")

    def test_a_write_after_the_transaction_has_ended_is_undone(self):
        self.create_counter()
        self.assert_writes_nothing(self.catch_and_insert(self.change_after_reading))


class OnServer:
    def beside(self, function):
        def call():
            try:
                return function()
            finally:
                self.close_thread()

        pool = ThreadPoolExecutor(1)
        self.addCleanup(pool.shutdown)
        return pool.submit(call)

    def wait_for_a_blocked(self, statement):
        # MySQL counts only whole seconds.
        waited = "time > 1" if os.environ.get("SEMEL_TEST_MYSQL_SERVER") == "mysql" else "time_ms > 50"
        sql = f"SELECT 1 FROM information_schema.processlist WHERE info LIKE '{statement}%' AND {waited}"
        if self.server == POSTGRES:
            sql = "SELECT 1 FROM pg_stat_activity WHERE wait_event_type = 'Lock' AND datname = current_database()"
        until("it waits for the lock", lambda: self.sql(sql))

    def test_a_settler_waits_for_the_owner(self):
        for block, verdict in [(undone(self.transaction()), "no_effect"), (self.transaction(), "completed")]:
            with block as join:
                self.order(**join)
                settler = self.beside(self.verdict)
                self.wait_for_a_blocked("INSERT INTO semel_receipts")
            self.assertEqual(settler.result(LONG_S).verdict, verdict)

    def test_a_receipt_that_is_newer_than_the_snapshot_counts(self):
        commit = self.abandoned()
        with self.transaction() as join:
            self.execute("SELECT count(*) FROM semel_receipts")
            self.beside(commit).result(LONG_S)
            self.assertEqual(self.order(**join).value, "late")
        self.assert_orders(1, "completed")


class Django(Joining):
    kind, close_thread = shops.DjangoShop, connections.close_all

    @contextlib.contextmanager
    def transaction(self):
        with transaction.atomic(self.shop.alias):
            yield {}

    savepoint = transaction

    def execute(self, sql):
        connections[self.shop.alias].cursor().execute(sql)

    def other_writer(self):
        other = self.kind(self.client, self.url)
        return lambda: other.insert(None, self.operation)

    def write_far(self, _):
        def write():
            with contextlib.closing(connections[self.shop.alias]):
                self.shop.insert(None, self.operation)

        with ThreadPoolExecutor(1) as pool:
            pool.submit(contextvars.copy_context().run, write).result()

    def execute_in(self, _, sql):
        self.execute(sql)

    def savepoint_in(self, _):
        return self.savepoint()

    def flush(self, _):
        pass

    def plain(self, key="k", request=1, **options):
        handler = self.shop.handler(self.operation, lambda: "done")
        return consume(self.client, self.operation, key, handler, request=request, **options)


class SQLAlchemy(Joining):
    kind, close_thread = shops.SQLAlchemyShop, mock.Mock()

    @contextlib.contextmanager
    def transaction(self):
        with Session(self.shop.engine) as self.session, self.session.begin():
            yield {"session": self.session}

    def savepoint(self):
        return self.session.begin_nested()

    def execute(self, sql):
        self.session.execute(text(sql))

    def other_writer(self):
        def write():
            with Session(self.shop.engine) as other, other.begin():
                self.shop.insert(other, self.operation)

        return write

    def write_far(self, other):
        with other.engine.begin() as connection:
            connection.execute(text(shops.INSERT.format(self.operation)))

    def execute_in(self, tx, sql):
        tx.execute(text(sql))

    def savepoint_in(self, tx):
        return tx.begin_nested()

    def flush(self, tx):
        tx.flush()

    def test_a_run_refuses_a_row_that_another_session_would_write_later(self):
        with self.transaction():
            self.assertRaises(
                semel.ConfigurationError, self.order, lambda: self.shop.insert(self.session, self.operation)
            )
        self.assert_orders(0, "absent")

    def test_a_commit_in_the_handler_includes_the_receipt_and_a_rollback_fails(self):
        with Session(self.shop.engine) as session:
            self.assertRaisesRegex(Exception, "closed transaction", self.order, session.rollback, session=session)
            self.assert_orders(0, "absent")
            self.order(lambda: session.commit() or "first", session=session)
        self.assertEqual((self.order().value, self.orders()), ("first", 1))


class DjangoOnPostgres(Django, OnServer, ClientTest):
    server = POSTGRES

    def test_a_plain_run_fails_with_its_transaction(self):
        with undone(self.transaction()):
            self.plain(on_failure="retry")
            self.plain("held")
        self.assertEqual((self.plain("held").action, self.orders()), ("retry", 0))
        with self.transaction():
            first, again, other = self.plain(on_failure="retry"), self.plain(wait_s=600), self.plain(request=2)
            self.assert_orders(0, "in_progress")
            with undone(self.savepoint()):
                self.plain("undone")
            self.assertEqual(self.plain("undone").action, "retry")
        self.assertEqual((first.done.replayed, again.done.value, other.action), (False, "done", "dead_letter"))
        self.assert_orders(1, "completed")
        self.assertEqual(self.state("undone"), "indeterminate")

    def test_a_transaction_that_ends_quietly_without_a_commit(self):
        for key, spoil in [("error", lambda: self.execute("SELECT 1/0")), ("closed", connections.close_all)]:
            with self.transaction(), contextlib.suppress(DatabaseError):
                self.plain(key)
                self.order()
                spoil()
            self.assertEqual((self.state(key), self.orders()), ("indeterminate", 0))
        self.assertFalse(self.order().replayed)

    def test_a_failing_commit_hook_does_not_lose_the_outcome(self):
        with self.assertRaises(KeyError), self.transaction():
            transaction.on_commit(raising(KeyError()), self.shop.alias)
            self.plain()
        self.assert_orders(1, "completed")

    def test_manual_transactions(self):
        transaction.set_autocommit(False, self.shop.alias)
        self.assertRaises(semel.ConfigurationError, self.order)
        self.assertRaises(semel.ConfigurationError, import_rows, self.client, "op", [1], must_not_run, key=str)
        for state, end in [("indeterminate", transaction.rollback), ("completed", transaction.commit)]:
            self.plain(state)
            end(self.shop.alias)
            self.assertEqual(self.state(state), state)

    def test_a_client_for_external_effects_does_not_wait(self):
        with semel.Client(self.node.endpoint, wait_for_commit=False) as client, undone(self.transaction()):
            client.run(self.operation, "k", id, request=1)
        self.assertEqual(self.state(), "completed")

    def test_the_transactions_of_a_test_case_do_not_count(self):
        from django.test import TestCase

        case = type("Case", (TestCase,), {"databases": {self.shop.alias}})
        for _ in ("class", "test"):
            self.addCleanup(case._rollback_atomics, case._enter_atomics())
        self.plain("a")
        with self.transaction():
            self.plain("b")
            self.order()
        with undone(self.transaction()):
            self.plain("c")
        self.assertEqual(list(map(self.state, "abkc")), ["completed"] * 3 + ["indeterminate"])

    @pytest.mark.slow
    def test_the_lease_is_renewed_for_a_bounded_time(self):
        with self.transaction():
            self.order(lease_s=3)
            self.plain("plain", lease_s=3)
            with mock.patch("semel._attempt.ambient.TRANSACTION_S_MAX", 0):
                self.order(key="endless", lease_s=4)
            self.wait_for("indeterminate", "endless")
            self.assertEqual((self.state(), self.state("plain")), ("in_progress", "in_progress"))
        self.assertEqual(self.state("endless"), "completed")


class SQLAlchemyOnMySQL(SQLAlchemy, OnMariaDB, OnServer, ClientTest):
    server = MYSQL

    def test_what_has_no_transactions_is_refused(self):
        self.sql("CREATE TABLE old_receipts LIKE semel_receipts")
        self.sql("ALTER TABLE old_receipts ENGINE=MyISAM")
        engine = self.shop.engine
        self.shop.receipts = receipts.Receipts(self.client, receipts.SQLAlchemy(engine), table="old_receipts")
        self.assertRaisesRegex(semel.ConfigurationError, "InnoDB", self.order)
        with Session(engine.execution_options(isolation_level="AUTOCOMMIT")) as session:
            self.assertRaisesRegex(semel.ConfigurationError, "AUTOCOMMIT", self.order, session=session)
        self.assertRaisesRegex(semel.ConfigurationError, "session", self.order, session=object())

    def test_a_deadlock_is_retried_and_a_swallowed_one_is_no_success(self):
        self.sql("CREATE TABLE stock (id int PRIMARY KEY, n int)")
        self.sql("INSERT INTO stock VALUES " + ", ".join(f"({row}, 0)" for row in range(1, 51)))

        def deadlock(tx, swallowed):
            with connect(self.url) as other:
                other.begin()
                other.query("UPDATE stock SET n = n + 1 WHERE id > 1")  # The smaller transaction is the victim.
                tx.execute(text("UPDATE stock SET n = 1 WHERE id = 1"))
                waiting = self.beside(lambda: other.query("UPDATE stock SET n = 2 WHERE id = 1"))
                try:
                    with contextlib.suppress(*swallowed):
                        tx.execute(text("UPDATE stock SET n = 1 WHERE id = 2"))
                finally:
                    waiting.result(LONG_S)

        def run(*tries):
            rest = list(tries)
            handler = lambda tx, _: deadlock(tx, rest.pop()) if rest else "again"  # noqa: E731
            return self.shop.call("run", self.operation, "k", handler, request=1)

        self.assertRaisesRegex(semel.ConfigurationError, "rolled back", run, [Exception])
        self.assertEqual(run([]).value, "again")

    def test_a_session_inside_a_connections_transaction_leaves_the_key_to_the_retry(self):
        with undone(self.shop.engine.begin()) as connection, Session(connection) as session, session.begin():
            self.order(session=session)
        self.assertEqual((self.order().replayed, self.orders()), (False, 1))


class AsyncSession(WithShop, ClientTest):
    kind, server = shops.AsyncSQLAlchemyShop, POSTGRES

    def test_the_key_completes_only_with_the_commit(self):
        from sqlalchemy.ext import asyncio as orm

        async def place(database):
            joining, handler = (
                receipts.AsyncReceipts(self.shop.client, database),
                self.shop.handler(self.operation, int),
            )
            for end, after in [("close", (0, "absent")), ("commit", (1, "completed"))]:
                async with orm.AsyncSession(self.shop.engine) as session:
                    await joining.run(self.operation, "k", handler, request=1, session=session)
                    self.assertEqual(self.state(), "in_progress")
                    await getattr(session, end)()
                    self.assertEqual((self.orders(), self.state()), after)

        asyncio.run(self.shop.connected(place))


@pytest.mark.slow
class DjangoOnMySQL(Django, OnMariaDB, OnServer, ClientTest):
    server = MYSQL

    def create_counter(self):
        super().create_counter()
        # Django's default, READ COMMITTED, has no snapshot to conflict with.
        self.execute("SET SESSION TRANSACTION ISOLATION LEVEL REPEATABLE READ")


@pytest.mark.slow
class DjangoOnSQLite(Django, OnSQLite, ClientTest):
    pass


@pytest.mark.slow
class SQLAlchemyOnPostgres(SQLAlchemy, OnServer, ClientTest):
    server = POSTGRES


@pytest.mark.slow
class SQLAlchemyOnSQLite(SQLAlchemy, OnSQLite, ClientTest):
    pass
