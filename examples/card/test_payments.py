"""The guide's code with Stripe's SDK, PostgreSQL, a Semel node and `semel reconcile`."""

import importlib
import os
import re
import shlex
import sys
import threading
import uuid
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import replace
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
        self.sql("INSERT INTO orders (cents) VALUES (4200)")
        self.code.receipts.create_table()

    def serve(self, server):
        threading.Thread(target=self.box.enter_context(server).serve_forever, args=[0.02]).start()
        self.box.callback(server.shutdown)
        return f"http://127.0.0.1:{server.server_port}"

    def pay(self, card="pm_visa"):
        return self.code.pay_order(1, card)

    def fail(self, fault, error=stripe.StripeError, card="pm_visa"):
        self.stripe.fault = fault
        with pytest.raises(semel.Pending) as raised:
            self.pay(card)
        assert isinstance(raised.value.__cause__, error)
        return raised.value.__cause__

    def reconcile(self, expected, resolver=None):
        flags = ["--service=shop", "--operation=charge", "--once", "--resolver-timeout=2m"]
        flags.append(resolver or f"--url={self.resolver}")
        output = until(lambda: self.box.run("reconcile", *flags, **self.env).stdout, "a question")
        assert output.split()[0] == expected, output

    def order(self):
        return self.sql("SELECT declines, payment_intent FROM orders").fetchone()

    def assert_paid_once(self, declines=0):
        (paid,) = [one for one in self.stripe.intents if one["status"] == "succeeded"]
        assert (self.order(), paid["amount"]) == ((declines, paid["id"]), 4200)
        posts = self.stripe.posts
        assert self.pay("pm_other") == "paid"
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
    assert (blocks := re.findall("```python\n(.*?)```", guide, re.S))
    for block in blocks:
        assert block in (HERE / "payments.py").read_text()


def test_duplicates_charge_once_even_after_stripe_forgot_the_key(shop):
    def pay():
        with suppress(semel.Pending):  # A duplicate waits only 5 s for the first call.
            return shop.pay()

    with ThreadPoolExecutor() as pool:
        assert list(pool.map(lambda _: until(pay, "a result"), range(3))) == ["paid"] * 3
    shop.stripe.now += KEY_LIFE_S
    shop.assert_paid_once()


def test_two_tabs_with_two_cards_charge_once(shop):
    with ThreadPoolExecutor() as pool:
        with shop.stripe.lock:  # The tab that gets the key waits here, so the other one ends first.
            tabs = [pool.submit(shop.pay, card) for card in ("pm_visa", "pm_other")]
            (refused,) = until(lambda: [tab for tab in tabs if tab.done()], "a refused tab")
        assert isinstance(refused.exception(), semel.Conflict)
    shop.assert_paid_once()


@pytest.mark.parametrize("fault", ["lost request", "lost response", "429"])
def test_only_the_same_card_finishes_an_open_payment(shop, fault):
    shop.fail(fault)
    pytest.raises(semel.Conflict, shop.pay, "pm_other")
    shop.pay()
    shop.assert_paid_once()


def test_a_database_error_after_the_charge(shop):
    shop.sql("ALTER TABLE orders ADD CONSTRAINT broken CHECK (payment_intent IS NULL)")
    shop.fail(None, psycopg.Error)
    pytest.raises(semel.Conflict, shop.pay, "pm_other")
    shop.sql("ALTER TABLE orders DROP CONSTRAINT broken")
    shop.pay()
    shop.assert_paid_once()


def test_another_card_pays_once_the_first_is_known_to_be_declined(shop):
    shop.fail("lost response", card="pm_declined")
    pytest.raises(semel.Conflict, shop.pay)
    assert [shop.pay("pm_declined"), shop.pay()] == ["declined", "paid"]
    shop.assert_paid_once(declines=1)


def test_an_invalid_request_frees_the_key(shop):
    shop.sql("UPDATE orders SET cents = 0")
    pytest.raises(semel.NoEffect, shop.pay)
    shop.sql("UPDATE orders SET cents = 4200")
    shop.pay()
    shop.assert_paid_once()


def test_an_invalid_request_says_nothing_about_an_earlier_attempt(shop):
    shop.sql("UPDATE orders SET cents = 0")
    shop.fail("lost request")
    shop.fail(None, semel.NoEffect)
    pytest.raises(semel.Conflict, shop.pay, "pm_other")


def test_key_in_use_is_no_outcome(shop):
    shop.fail("still running")
    assert shop.fail(None).http_status == 409
    shop.reconcile("unknown")
    shop.stripe.finish_running()
    shop.pay()
    shop.assert_paid_once()


def test_a_payment_is_finished_for_a_customer_who_never_retries(shop):
    shop.fail("lost request")
    until(shop.code.client.finish_due, "a finished payment")
    shop.assert_paid_once()


def test_a_stored_500_is_settled_once_the_search_shows_the_charge(shop):
    shop.fail("500 after")
    assert shop.fail(None).http_status == 500
    shop.reconcile("unknown")
    shop.stripe.now += SEARCH_LAG_S
    shop.reconcile("completed", "--exec=" + shlex.join([sys.executable, str(HERE / "payments.py")]))
    shop.pay()
    shop.assert_paid_once()


@pytest.mark.parametrize("fault", ["500 before", "processing"])
def test_without_a_successful_charge_the_order_stays_open(shop, fault):
    shop.fail(fault, (stripe.APIError, shop.code.StillProcessing))
    shop.stripe.now += SEARCH_LAG_S
    shop.reconcile("unknown")
    assert shop.order() == (0, None)


def test_an_order_can_be_paid_after_a_stored_500_without_a_charge(shop):
    shop.code.client.records.set_policy({"effect_ms_max": 0})

    def resolve(verdict):
        (step,) = shop.code.client.records.list(operation="charge", state="indeterminate")
        shop.box.run("resolve", "charge", step["record"]["key"], verdict, "--evidence=no charge", **shop.env)

    shop.fail("500 before")
    resolve("--no-effect")
    assert shop.fail(None).http_status == 500
    resolve("--declined")
    assert [shop.pay(), shop.pay()] == ["declined", "paid"]
    shop.assert_paid_once(declines=1)


def test_a_parameter_mismatch_is_no_outcome(shop):
    shop.fail("lost response")
    charge = shop.code.charge
    with patch.object(shop.code, "charge", lambda payment, key: charge(replace(payment, cents=1), key)):
        shop.fail(None, stripe.IdempotencyError)
        shop.stripe.now += SEARCH_LAG_S
        shop.reconcile("completed")
        shop.pay()
    shop.assert_paid_once()


def test_nothing_is_resent_after_the_window(shop):
    shop.fail("lost response")
    shop.stripe.now += KEY_LIFE_S
    # The window ends `effect_ms_max` and a lease before `within`. This leaves 1 ms of it.
    shop.code.client.records.set_policy({"effect_ms_max": 23 * 3600_000 - 5000 - 1})
    shop.fail(None, semel.Indeterminate)
    shop.reconcile("completed")
    shop.pay()
    assert shop.stripe.posts == 1
    shop.assert_paid_once()
