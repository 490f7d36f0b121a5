"""What the shared suite in test_receipt_suite.py does not cover."""

from __future__ import annotations

import contextlib
import dataclasses
import decimal
import functools
import itertools
import json
import os
import signal
import sqlite3
import time
from concurrent.futures import ThreadPoolExecutor
from unittest import mock

import psycopg
import pytest
import semel
from semel import receipts
from semel._stored.fingerprints import Parameters
from semel.consumer import consume
from semel.records import MISSING
from semel.resolver import Question

from . import shops
from .databases import WithShop
from .node import LONG_S, until
from .support import ClientTest, must_not_run, raising


class Cases(WithShop):
    """What must hold for every adapter."""

    def test_a_retry_replays_and_the_receipt_has_the_shared_format(self):
        first, again = self.order(lambda: decimal.Decimal("1.50")), self.order()
        self.assertEqual((first.replayed, again.replayed, again.value), (False, True, decimal.Decimal("1.50")))
        self.assertEqual(self.orders(), 1)
        record = self.client.records.get(self.record())
        [row] = self.sql(f"SELECT * FROM semel_receipts WHERE id = '{record['downstream_key']}'")
        self.assertEqual(row[1:3], (int(record["fence"]), semel.Fingerprint.json(1).digest))
        self.assertEqual(json.loads(row[3])["body"], "IjEuNTAi")

    def test_a_failure_rolls_back_and_frees_the_key(self):
        for then, error in [(raising(KeyError()), KeyError), (object, TypeError), (lambda: "x" * 2**20, ValueError)]:
            self.assertRaises(error, self.order, then, "SELECT 1")
            self.assertEqual((self.orders(), self.state()), (0, "absent"))
        self.assertEqual((self.order().value, self.orders()), ("retry", 1))

    def test_a_business_refusal_is_replayed_without_its_changes(self):
        self.assertEqual(self.order(raising(receipts.Rollback("sold out"))).value, "sold out")
        self.assertEqual((self.order().value, self.orders()), ("sold out", 0))

    def test_a_handler_that_commits_and_then_fails_does_not_run_again(self):
        self.assertRaises(KeyError, self.order, raising(KeyError()), "COMMIT")
        if self.kind is shops.SQLiteShop:  # Its connection ignores that commit, so nothing was written.
            self.assertEqual((self.orders(), self.order().value), (0, "retry"))
        else:
            self.assertRaises(semel.NotStored, self.order)
        self.assertEqual(self.orders(), 1)


class PostgresCases(Cases):
    server = "SEMEL_TEST_POSTGRES"

    def test_an_owner_paused_inside_its_transaction_cannot_commit(self):
        owner = self.owner("before-commit", "SIGSTOP")
        self.assertTrue(os.WIFSTOPPED(os.waitpid(owner.pid, os.WUNTRACED)[1]))
        self.assertEqual(self.order(wait_s=30).value, "retry")
        owner.send_signal(signal.SIGCONT)
        owner.wait(LONG_S)
        self.assertEqual((self.order().value, self.orders()), ("retry", 1))


class Psycopg(PostgresCases, ClientTest):
    kind = shops.PsycopgShop

    def test_killed_before_the_commit(self):
        self.assertEqual(self.owner("before-commit", "SIGKILL").wait(LONG_S), -signal.SIGKILL)
        self.assertEqual((self.order(wait_s=30).value, self.orders()), ("retry", 1))

    def test_killed_after_the_commit(self):
        self.assertEqual(self.owner("after-commit", "SIGKILL").wait(LONG_S), -signal.SIGKILL)
        self.assertEqual((self.order(wait_s=30).value, self.orders()), ("first", 1))

    def test_an_owner_paused_before_its_transaction_is_fenced_off(self):
        commit = self.abandoned()
        self.assertEqual(self.verdict().to_wire()["basis"], "receipt")
        self.assertRaises(semel.OwnershipLost, commit)
        self.assertEqual((self.order().value, commit().value, self.orders()), ("retry", "retry", 1))

    def test_the_receipt_outweighs_a_wrong_verdict(self):
        self.abandoned()()
        self.assertEqual(self.verdict().outcome.value(), "late")
        self.set_policy(effect_ms_max=0)
        self.resolve_no_effect()
        self.assertRaises(semel.Conflict, self.order, request=2)
        self.assertEqual((self.order().value, self.orders(), self.state()), ("late", 1, "completed"))

    def test_concurrent_retries_settle_once(self):
        self.abandoned()

        def retry():
            with contextlib.suppress(semel.Indeterminate):
                return self.order(wait_s=30)

        with ThreadPoolExecutor(8) as pool:
            results = list(pool.map(lambda _: until("it is settled", retry), range(8)))
        self.assertEqual((sum(not done.replayed for done in results), self.orders()), (1, 1))

    def test_a_commit_whose_answer_is_lost(self):
        for key, failures in [("database is back", [1]), ("database stays down", [1, 2])]:

            @contextlib.contextmanager
            def connect(failures=failures):
                with psycopg.connect(self.url, row_factory=psycopg.rows.dict_row) as connection:
                    yield connection
                if failures and failures.pop():
                    raise psycopg.OperationalError("connection lost")

            self.shop = self.kind(self.client, connect)
            if len(failures) == 2:
                self.assertRaises(psycopg.OperationalError, self.order, lambda: "first", key=key, lease_s=2)
                self.wait_for("indeterminate", key)
            self.assertEqual(self.order(lambda: "first", key=key).replayed, key == "database stays down")
        self.assertEqual(self.orders(), 2)

    def test_adopting_takes_only_undeclared_records_after_the_wait(self):
        self.shop = self.kind(self.client, self.url, adopt=True)
        commit = self.abandoned(on_failure=None)
        with self.assertRaises(semel.Indeterminate) as caught:
            self.order()
        self.assertEqual(caught.exception.__cause__.code, "owner_may_act")
        self.assertIsNone(self.client.records.get(self.record()).get("investigation"))
        self.set_policy(effect_ms_max=0)
        self.assertEqual((self.order().value, commit().value), ("retry", "retry"))
        for method in ["hold", "retry"]:
            self.abandoned(method, on_failure=method)
            self.assertRaises(semel.Indeterminate, self.order, key=method)
        self.assertEqual(self.orders(), 1)

    def test_a_renamed_operation_settles_the_former_record(self):
        self.abandoned(on_failure=None)()
        former, self.operation = self.operation, f"{self.operation}.new"
        self.assertEqual((self.order(formerly=[former]).replayed, self.orders()), (True, 0))
        self.operation = former
        self.assertEqual((self.state(), self.orders()), ("completed", 1))

    def test_recovery_makes_only_the_calls_of_an_owner(self):
        self.abandoned()
        with mock.patch.object(self.client.transport, "post", wraps=self.client.transport.post) as post:
            self.order(lease_s=60, keep_request=True)
        self.assertEqual([call.args[0] for call in post.mock_calls], ["/v1/claim", "/v1/begin", "/v1/complete"])

    def test_the_tombstone_is_the_version(self):
        self.abandoned()
        wire = {**self.client.records.get(self.record()), "version": str(2**60)}
        self.shop.call("resolve", Question.of_wire(wire))
        self.assertEqual(
            self.sql(f"SELECT fence FROM semel_receipts WHERE id = '{wire['downstream_key']}'"), [(2**60,)]
        )

    def test_misuse_is_refused(self):
        self.assertRaises(semel.ConfigurationError, self.kind, self.client, self.url, table="my receipts")
        self.assertRaises(semel.ConfigurationError, self.shop.call, "commit", {}, must_not_run)
        self.assertRaises(semel.ConfigurationError, self.order, raising(psycopg.Rollback()))
        with psycopg.connect(self.url) as connection:
            connection.execute("SELECT 1")
            self.shop = self.kind(self.client, lambda: contextlib.nullcontext(connection))
            self.assertRaises(semel.ConfigurationError, self.order, must_not_run)
        self.assertEqual((self.state(), self.orders()), ("absent", 0))


class AsyncPsycopg(PostgresCases, ClientTest):
    kind = shops.AsyncPsycopgShop


class Asyncpg(PostgresCases, ClientTest):
    kind = shops.AsyncpgShop


class SQLAlchemy(PostgresCases, ClientTest):
    kind = shops.SQLAlchemyShop

    def test_autocommit_is_refused(self):
        engine = self.shop.engine.execution_options(isolation_level="AUTOCOMMIT")
        self.shop.receipts = receipts.Receipts(self.client, receipts.SQLAlchemy(engine))
        self.assertRaises(semel.ConfigurationError, self.order, must_not_run)


class Django(PostgresCases, ClientTest):
    kind = shops.DjangoShop


class SQLite(Cases, ClientTest):
    kind = shops.SQLiteShop

    def clean_up_everything(self):
        self.sql("UPDATE semel_receipts SET touched_at = '2001-01-01 00:00:00'")
        return self.shop.call("clean_up", 3600)

    def test_a_write_after_the_transaction_has_ended_is_undone(self):
        def handler(tx, _):
            with contextlib.suppress(sqlite3.IntegrityError):
                tx.execute("INSERT OR ROLLBACK INTO semel_receipts (id) VALUES (NULL)")
            shop.insert(tx, self.operation)

        # On the application's own connection a commit would go unseen, so that key must not run again.
        own = self.kind(self.client, lambda: sqlite3.connect(self.url, isolation_level=None))
        for shop, state in ((self.shop, "absent"), (own, "completed")):
            self.assertRaises(semel.ConfigurationError, shop.call, "run", self.operation, "k", handler, request=1)
            self.assertEqual((self.orders(), self.state()), (0, state))

    def test_a_write_that_commits_after_a_rollback_is_not_repeated(self):
        def handler(tx, _):
            tx.rollback()
            with tx:
                shop.insert(tx, self.operation)

        shop = self.kind(self.client, lambda: sqlite3.connect(self.url))
        for error in (semel.ConfigurationError, semel.NotStored):
            self.assertRaises(error, shop.call, "run", self.operation, "k", handler, request=1)
        self.assertEqual(self.orders(), 1)

    def test_clean_up_refuses_a_negative_or_non_finite_age(self):
        for age in (-1, -0.5, float("nan"), float("inf"), float("-inf")):
            with self.subTest(age=age), self.assertRaisesRegex(semel.ConfigurationError, "older_than_s"):
                self.shop.call("clean_up", age)

    def test_clean_up_keeps_the_open_keys_of_another_tenant_and_fails_closed(self):
        self.client.tenant = "another"
        self.abandoned()()
        self.client.tenant = None
        self.sql(
            "INSERT INTO semel_receipts (id, fence, touched_at) VALUES "
            + ",".join(f"('sml_{n:040}', 0, '')" for n in range(600))
        )
        with mock.patch.object(self.client.records, "call", side_effect=semel.TimedOut(1)):
            self.assertRaises(semel.TimedOut, self.clean_up_everything)
        self.assertEqual(self.clean_up_everything(), 600)
        self.assertEqual((self.order(tenant="another").value, self.orders()), ("late", 1))

    def test_a_paused_owner_does_not_outlive_a_cleaned_up_receipt(self):
        def run(paused):
            paused.run(self.operation, "k", must_not_run, request=1, lease_s=60)

        def load(paused):
            paused.import_batches(self.operation, [1], must_not_run, key=lambda _: "k", lease_s=60)

        for owner, clock in [(run, "monotonic"), (run, "time"), (load, "monotonic"), (load, "time")]:
            self.operation += "x"
            with contextlib.ExitStack() as later, semel.Client(self.node.endpoint) as client:
                paused = receipts.Receipts(client, receipts.SQLite(functools.partial(self.connect_late, later, clock)))
                self.assertRaises(semel.OwnershipLost, owner, paused)
            self.assertEqual(self.orders(), 1)

    def connect_late(self, later, clock):
        """Connects after another attempt has completed, its receipt is gone, and one clock has moved on."""
        if not self.orders():
            self.client.records.suspend(self.record(), self.client.records.get(self.record())["fence"], "paused")
            self.order()
            self.clean_up_everything()
            now = getattr(time, clock)
            moved = later.enter_context(mock.patch("semel._attempt.driver.time", wraps=time))
            setattr(moved, clock, lambda: now() + 3600)
        return sqlite3.connect(self.url)

    def test_an_owner_paused_inside_its_transaction_keeps_the_key_indeterminate(self):
        owner = self.owner("before-commit", "SIGSTOP")
        self.assertTrue(os.WIFSTOPPED(os.waitpid(owner.pid, os.WUNTRACED)[1]))
        self.shop = self.kind(self.client, lambda: sqlite3.connect(self.url, timeout=0.1))
        options = {"request": 1, "wait_s": 30, "dead_letter_indeterminate": True}
        decision = consume(self.shop.receipts, self.operation, "k", must_not_run, **options)
        self.assertEqual((decision.action, type(decision.error)), ("retry", semel.Indeterminate))
        owner.send_signal(signal.SIGCONT)
        self.assertEqual((owner.wait(LONG_S), self.order().value, self.orders()), (0, "first", 1))


@dataclasses.dataclass
class Order:
    item: str = "tea"
    coupon: str | None = None


@dataclasses.dataclass
class OrderWithNote(Order):
    note: str | None = None


class TypedRequests(WithShop, ClientTest):
    """A record keeps the fingerprints of its first attempt. Release 0.3.0 sent only scheme 1."""

    kind = shops.SQLiteShop
    whole = semel.Fingerprint.json({"item": "tea", "coupon": None})
    filled = semel.Fingerprint(4, semel.Fingerprint.json({"item": "tea"}).digest)

    def crash(self, *fingerprints):
        self.operation += "x"
        grant = self.client.records.claim(self.record(), fingerprints=fingerprints, on_failure="receipt")
        self.client.records.suspend(self.record(), grant["fence"], "crashed")
        return grant

    def run_one(self, request):
        return self.order(request=request, wait_s=30)

    def import_one(self, request):
        handler = self.shop.handler(self.operation, lambda: None)
        return self.shop.call("import_batches", self.operation, [request], handler, key=lambda _: "k")

    def test_a_retry_writes_a_receipt_that_settles_a_record_without_scheme_4(self):
        for retry in (self.run_one, self.import_one):
            with self.subTest(retry.__name__):
                self.crash(self.whole)
                retry(Order())
                # What a resolver would be asked if the retry had died before its report.
                question = Question.of_wire({**self.client.records.get(self.record()), "on_failure": "receipt"})
                self.assertEqual((self.shop.call("resolve", question).verdict, self.orders()), ("completed", 1))

    def test_a_retry_finds_a_receipt_with_another_digest_of_the_record(self):
        for retry in (self.run_one, self.import_one):
            with self.subTest(retry.__name__):
                grant = self.crash(self.filled, self.whole)
                headers = {"Semel-Fence": grant["fence"], "Semel-Downstream-Key": grant["downstream_key"]}
                handler = self.shop.handler(self.operation, lambda: "first")
                self.shop.call("commit", {**headers, "Semel-Fingerprint": self.whole.hex}, handler)
                retry(OrderWithNote())
                self.assertEqual((self.state(), self.orders()), ("completed", 1))

    def test_only_a_retry_reads_the_record_and_it_does_not_run_without_it(self):
        post = self.client.transport.post

        def without_get(path, body, *args, **kwargs):
            if path == "/v1/get" or any("get" in item for item in body.get("items", ())):
                raise semel.Refused({"code": "forbidden", "detail": "no reads", "effect": "none"})
            return post(path, body, *args, **kwargs)

        for retry, error in ((self.run_one, semel.Indeterminate), (self.import_one, semel.Refused)):
            with self.subTest(retry.__name__):
                with mock.patch.object(self.client.transport, "post", without_get):
                    self.operation += "x"
                    retry(Order())
                    self.crash(self.whole)
                    self.assertRaises(error, retry, Order())
                self.assertEqual((self.state(), self.orders()), ("indeterminate", 0))
                retry(Order())
                self.assertEqual(self.orders(), 1)

    def test_a_retry_may_spell_its_arguments_in_another_way(self):
        def checkout(item, count=2):
            pass

        def call(*args, **kwargs):
            parameters = Parameters(checkout)
            self.order(
                request=MISSING, fingerprint=parameters.fingerprints(args, kwargs, parameters.bind(args, kwargs), ())
            )

        calls = [(["tea"], {}), ([], {"item": "tea"}), (["tea", 2], {})]
        for (first, retry), is_old in itertools.product(itertools.permutations(calls, 2), [False, True]):
            self.operation += "x"
            with mock.patch("semel.receipts._claimed.Claimed._report", side_effect=KeyError):
                self.assertRaises(KeyError, call, *first[0], **first[1])
            if is_old:  # As release 0.4.0 wrote it.
                digest = semel.Fingerprint.json({"args": first[0], "kwargs": first[1]}).hex
                self.sql(f"UPDATE semel_receipts SET fingerprint = X'{digest}'")
            call(*retry[0], **retry[1])
            self.assertEqual(self.orders(), 1)

    def test_a_paused_retry_does_not_take_the_fingerprints_of_the_next_request(self):
        get = self.client.records.get

        def get_late(record):
            self.client.records.suspend(record, get(record)["fence"], "paused")
            version = get(record)["version"]
            self.client.records.resolve(record, version=version, verdict="no_effect", evidence="none", actor="t")
            self.order(request="another")
            return get(record)

        self.crash(self.whole)
        self.set_policy(effect_ms_max=0)
        with mock.patch.object(self.client.records, "get", get_late):
            self.assertRaises(semel.Indeterminate, self.run_one, Order())
        self.assertEqual(self.orders(), 1)


class SQLAlchemyOnSQLite(Cases, ClientTest):
    kind = shops.SQLAlchemyShop


class DjangoOnSQLite(Cases, ClientTest):
    kind = shops.DjangoShop


@pytest.mark.slow
class AsyncSQLAlchemy(PostgresCases, ClientTest):
    kind = shops.AsyncSQLAlchemyShop


@pytest.mark.slow
class SQLAlchemyOnMySQL(Cases, ClientTest):
    kind, server = shops.SQLAlchemyShop, "SEMEL_TEST_MYSQL"


@pytest.mark.slow
class DjangoOnMySQL(Cases, ClientTest):
    kind, server = shops.DjangoShop, "SEMEL_TEST_MYSQL"
