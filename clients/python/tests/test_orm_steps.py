"""Steps beside an ORM's sessions, transactions and hooks: a retry must end with the rows of an undisturbed run."""

import contextlib
import contextvars
import itertools
from concurrent.futures import ThreadPoolExecutor
from typing import Optional

import psycopg.sql
import semel
from django.db import connections, transaction
from semel.receipts import Receipts, SQLAlchemy
from sqlalchemy import event, orm
from sqlmodel import Field, SQLModel, create_engine

from . import shops
from .databases import WithShop, execute
from .support import ClientTest, must_not_run


class Wallet(SQLModel, table=True):
    id: int = Field(primary_key=True)
    cents: int = 100
    secret: Optional[str] = Field(None, exclude=True)


class Crash(Exception):
    pass


class Sessions(ClientTest):
    def setUp(self):
        super().setUp()
        self.path = str(self.directory() / "bank.db")
        self.engine = create_engine(shops.engine_url(self.path))
        self.addCleanup(self.engine.dispose)
        Wallet.__table__.create(self.engine)
        self.receipts = Receipts(self.client, SQLAlchemy(self.engine))
        self.receipts.create_table()

    def check(self, plan, cents, **session):
        """`plan` yields the function of each step, and gets its result. The first attempt fails after each in turn."""

        def handler(steps):
            with orm.Session(self.engine, **session) as db, contextlib.suppress(StopIteration):
                functions, value = plan(db), None
                for number in itertools.count():
                    value = steps.transaction("s", self.receipts, functions.send(value), id=number, session=db)
                    if number in crashes:
                        raise Crash(crashes.pop())

        crashes = []
        for point in itertools.count():
            execute(self.path, "REPLACE INTO wallet VALUES (1, 100, 'pin')")
            crashes.append(point)
            self.operation += "x"
            call = self.client.durable(self.operation)(handler)
            with contextlib.suppress(Crash, semel.Pending):
                call(key="k", principal="ann")
            call(key="k", principal="ann")
            self.assertEqual(execute(self.path, "SELECT cents, secret FROM wallet"), [(cents, "pin")], point)
            if crashes:
                return

    def test_a_change_before_its_step_is_applied_once(self):
        for flushes, expires in itertools.product([False, True], repeat=2):

            def plan(db, flushes=flushes):
                wallet = db.get(Wallet, 1)
                for _ in range(2):
                    wallet.cents -= 10
                    if flushes:
                        db.flush()
                    yield lambda _: None

            with self.subTest(flushes=flushes, expires=expires):
                self.check(plan, 80, expire_on_commit=expires)

    def test_a_handler_that_ends_its_session_runs_no_hook_early(self):
        def handler(db, _):
            event.listen(db, "after_commit", lambda _: seen.extend(execute(self.path, "SELECT count(*) FROM wallet")))
            for number in (1, 2):
                with db:
                    db.add(Wallet(id=number))
                    db.commit()

        seen = []
        self.receipts.run(self.operation, "k", handler, request=1)
        self.assertEqual(seen, [(2,)])


class Django(WithShop, ClientTest):
    kind, server = shops.DjangoShop, "SEMEL_TEST_POSTGRES"

    def durably(self, handler):
        try:
            return self.client.durable(f"{self.operation}.durable")(handler)(key="k", principal="ann")
        except semel.Pending as pending:
            raise pending.__cause__ from None

    def write(self, steps, then):
        return steps.transaction("order", self.shop.receipts, self.shop.handler(self.operation, then))

    def test_a_step_in_a_commit_hook_is_refused(self):
        def handler(steps):
            self.write(steps, lambda: transaction.on_commit(lambda: steps.once("mail", must_not_run), self.shop.alias))

        self.assertRaisesRegex(semel.ConfigurationError, "after-commit hooks", self.durably, handler)

    def test_a_write_on_another_thread_is_refused(self):
        def beside():
            pool.submit(contextvars.copy_context().run, self.shop.insert, None, self.operation).result()

        with ThreadPoolExecutor(1) as pool, contextlib.ExitStack() as stack:
            stack.callback(pool.submit, connections.close_all)
            pool.submit(lambda: connections[self.shop.alias].ensure_connection()).result()
            for run in (lambda: self.durably(lambda steps: self.write(steps, beside)), lambda: self.order(beside)):
                self.assertRaisesRegex(semel.ConfigurationError, "outside", run)
        self.assertEqual(self.orders(), 0)

    def test_composed_sql_beside_a_transaction_counts_as_its_text(self):
        def run(text):
            self.order(lambda: other.execute(connections[other.alias], psycopg.sql.SQL(text)))

        other = self.kind(self.client, self.url)
        self.assertRaisesRegex(semel.ConfigurationError, "outside", run, "DELETE FROM orders")
        run("SELECT 1")

    def test_a_charge_inside_a_transaction_is_refused(self):
        def handler(steps):
            with transaction.atomic(self.shop.alias):
                steps.resend("charge", must_not_run, within=3600)

        self.assertRaisesRegex(semel.ConfigurationError, "outside any transaction", self.durably, handler)

    def test_a_model_is_no_result(self):
        create = shops.django_order().objects.using(self.shop.alias).first
        self.assertRaisesRegex(semel.ConfigurationError, "rolled back", self.durably, lambda s: self.write(s, create))
        self.assertEqual(self.orders(), 0)
