"""The guide's code with Stripe's SDK, PostgreSQL, a Semel node and `semel reconcile`."""

import importlib
import os
import re
import shlex
import sys
import threading
import uuid
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from unittest.mock import patch
from wsgiref.simple_server import make_server

import psycopg
import pytest
import semel
import stripe
from kit import ROOT, Sandbox, start_dev, start_postgres, until
from semel.resolver import Resolver

from fake_stripe import KEY_LIFE_S, SEARCH_LAG_S, FakeStripe

HERE = Path(__file__).parent
CART = {"item": "lamp", "cents": 4200, "payment_method": "pm_visa"}


class Shop:
    """A fresh provider, orders table and tenant."""

    def __init__(self, box, endpoint, database):
        self.box = box
        self.stripe = FakeStripe()
        self.env = {
            "SEMEL_ENDPOINT": endpoint,
            "SEMEL_TENANT": uuid.uuid4().hex,
            "DATABASE_URL": database,
            "STRIPE_API_KEY": "sk_test_fake",
            "STRIPE_API_BASE": self.serve(self.stripe),
            "PYTHONPATH": str(ROOT / "clients/python/src"),
        }
        box.enter_context(patch.dict(os.environ, box.env | self.env, clear=True))
        self.code = importlib.reload(importlib.import_module("payments"))
        box.enter_context(self.code.client)
        self.resolver = self.serve(make_server("127.0.0.1", 0, Resolver(self.code.resolve, secret=None).wsgi))
        self.sql = box.enter_context(psycopg.connect(database, autocommit=True)).execute
        self.sql("DROP TABLE IF EXISTS orders;" + (HERE / "schema.sql").read_text())

    def serve(self, server):
        threading.Thread(target=self.box.enter_context(server).serve_forever, args=[0.02]).start()
        self.box.callback(server.shutdown)
        return f"http://127.0.0.1:{server.server_port}"

    def check_out(self, **changes):
        return self.code.check_out("payment-1", CART | changes)

    def fail(self, fault, error=stripe.StripeError, **changes):
        self.stripe.fault = fault
        with pytest.raises(error) as raised:
            self.check_out(**changes)
        return raised.value

    def reconcile(self, expected, resolver=None):
        flags = ["--service=shop", "--once", "--resolver-timeout=2m", resolver or f"--url={self.resolver}"]
        output = until(lambda: self.box.run("reconcile", *flags, **self.env).stdout, "a question")
        assert output.split()[0] == expected, output

    def orders(self):
        return self.sql("SELECT status, cart, payment_intent FROM orders").fetchall()

    def assert_paid_once(self):
        assert self.orders() == [("paid", CART, "pi_1")]
        assert [(one["amount"], one["status"]) for one in self.stripe.intents] == [(4200, "succeeded")]
        posts = self.stripe.posts
        assert self.check_out().value() == {"order": 1, "status": "paid"}
        assert self.stripe.posts == posts


@pytest.fixture(scope="module")
def servers(tmp_path_factory):
    with Sandbox(tmp_path_factory.mktemp("servers")) as box:
        yield start_dev(box).url, start_postgres(box)


@pytest.fixture
def shop(box, servers):
    return Shop(box, *servers)


def test_the_guide_shows_this_code():
    guide = (ROOT / "docs/guides/charge-a-card.md").read_text()
    for language, file in [("python", "payments.py"), ("sql", "schema.sql")]:
        assert (blocks := re.findall(f"```{language}\n(.*?)```", guide, re.S))
        for block in blocks:
            assert block in (HERE / file).read_text()


def test_duplicates_are_replayed_even_after_stripe_forgot_the_key(shop):
    with ThreadPoolExecutor() as pool:
        assert list(pool.map(lambda _: shop.check_out().status, range(3))) == [201] * 3
    shop.stripe.now += KEY_LIFE_S
    shop.assert_paid_once()


@pytest.mark.parametrize("fault", ["lost request", "lost response", "429"])
def test_a_retry_finishes_the_order(shop, fault):
    shop.fail(fault)
    shop.fail(None, semel.Conflict, cents=1)
    shop.check_out()
    shop.assert_paid_once()


def test_a_database_error_after_the_charge(shop):
    shop.sql("ALTER TABLE orders ADD CONSTRAINT broken CHECK (status = 'pending')")
    shop.fail(None, psycopg.Error)
    shop.sql("ALTER TABLE orders DROP CONSTRAINT broken")
    shop.check_out()
    shop.assert_paid_once()


def test_a_stored_decline_is_an_outcome(shop):
    shop.fail("lost response", payment_method="pm_declined")
    assert [shop.check_out(payment_method="pm_declined").status for _ in range(2)] == [402, 402]
    assert (shop.stripe.posts, len(shop.stripe.intents), shop.orders()[0][0]) == (2, 1, "declined")


def test_an_invalid_request_frees_the_key(shop):
    shop.fail(None, semel.NoEffect, cents=0)
    shop.check_out()
    shop.assert_paid_once()


def test_an_invalid_request_says_nothing_about_an_earlier_attempt(shop):
    shop.fail("lost request", cents=0)
    shop.fail(None, stripe.InvalidRequestError, cents=0)
    shop.fail(None, semel.Conflict)


def test_key_in_use_is_no_outcome(shop):
    shop.fail("still running")
    assert shop.fail(None).http_status == 409
    shop.reconcile("unknown")
    shop.stripe.finish_running()
    shop.check_out()
    shop.assert_paid_once()


def test_the_resolver_program_charges_for_a_customer_who_never_retries(shop):
    shop.fail("lost request")
    shop.reconcile("completed", "--exec=" + shlex.join([sys.executable, str(HERE / "payments.py")]))
    shop.assert_paid_once()


def test_a_stored_500_is_settled_once_the_search_shows_the_charge(shop):
    shop.fail("500 after")
    assert shop.fail(None).http_status == 500
    shop.reconcile("unknown")
    shop.stripe.now += SEARCH_LAG_S
    shop.reconcile("completed")
    shop.assert_paid_once()


@pytest.mark.parametrize("fault", ["500 before", "processing"])
def test_without_a_successful_charge_the_order_stays_pending(shop, fault):
    shop.fail(fault, (stripe.APIError, shop.code.Pending))
    shop.stripe.now += SEARCH_LAG_S
    shop.reconcile("unknown")
    assert shop.orders() == [("pending", None, None)]


def test_a_parameter_mismatch_is_no_outcome(shop):
    shop.fail("lost response")
    with patch.object(shop.code, "open_order", return_value=2):
        shop.fail(None, stripe.IdempotencyError)
        shop.stripe.now += SEARCH_LAG_S
        shop.reconcile("completed")
    shop.assert_paid_once()


def test_nothing_is_resent_after_the_window(shop):
    shop.fail("lost response")
    shop.stripe.now += KEY_LIFE_S
    # The window ends `effect_ms_max` and a lease before `resend_for`. This leaves 1 ms of it.
    shop.code.client.records.set_policy({"effect_ms_max": 23 * 3600_000 - 5000 - 1})
    shop.fail(None, semel.Indeterminate)
    shop.reconcile("completed")
    assert shop.stripe.posts == 1
    shop.assert_paid_once()
