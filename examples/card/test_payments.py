"""The guide's code with Stripe's SDK, PostgreSQL and a Semel node."""

import importlib
import os
import re
import threading
import time
import uuid
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from pathlib import Path
from unittest.mock import patch
from urllib.parse import urlsplit

import psycopg
import pytest
import requests
import semel
import stripe
from fake_stripe import KEY_LIFE_S, WEBHOOK_SECRET, FakeStripe, sign
from kit import ROOT, Sandbox, start_dev, start_postgres, until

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
            "STRIPE_WEBHOOK_SECRET": WEBHOOK_SECRET,
        }
        box.enter_context(patch.dict(os.environ, box.env | self.env, clear=True))
        self.code = importlib.reload(importlib.import_module("payments"))
        box.enter_context(self.code.client)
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

    def pending(self, card="pm_visa", **faults):
        self.stripe.faults.update(faults)
        return pytest.raises(semel.Pending, self.pay, card).value

    def redirect(self):
        """Pays with 3-D Secure, and returns the bank's URL once the call is no longer due."""
        url = self.code.bank_url(self.pending("pm_3ds").data["authenticate"])
        self.rest()
        return url

    def rest(self):
        """Runs the look that follows a new label or a wake. After that, only a wake can end the wait in time."""

        def is_resting():
            self.code.client.finish_due()
            end = self.code.client.status("pay", "1:0", principal="shop").waits_until
            return end and datetime.fromisoformat(end) > datetime.now(UTC) + timedelta(minutes=4)

        until(is_resting, "a wait of minutes")

    def webhook(self, index=-1):
        self.code.on_webhook(self.stripe.events[index], sign(self.stripe.events[index]))

    def advance(self, seconds):
        """The wake stands in for the end of the call's wait."""
        self.stripe.advance(seconds)
        assert self.code.client.wake(order=1)

    def finish(self):
        """The first payment's result, with nothing but a worker."""

        def result():
            self.code.client.finish_due()
            with suppress(semel.Pending):
                return self.code.pay.result(key="1:0", principal="shop")

        return until(result, "a finished payment")

    def order(self):
        return self.sql("SELECT state, declines, payment_intent FROM orders").fetchone()

    def statuses(self):
        return [one["status"] for one in self.stripe.intents.values()]

    def assert_starts_nothing(self, card):
        posts = self.stripe.posts
        self.pending(card)
        assert self.stripe.posts == posts

    def assert_paid_once(self, declines=0):
        (paid,) = [one for one in self.stripe.intents.values() if one["status"] == "succeeded"]
        assert (self.order(), paid["amount"]) == (("paid", declines, paid["id"]), 4200)
        posts = self.stripe.posts
        assert self.pay("pm_other") == "paid"
        assert self.stripe.posts == posts


def visit(url):
    """Returns the path to which the bank sends the customer back."""
    return urlsplit(requests.get(url, allow_redirects=False, timeout=60).headers.get("Location", "")).path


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


def test_a_step_key_fits_paypal_only_as_a_uuid(shop):
    shop.pay()
    assert [(len(key), len(semel.downstream_uuid(key))) for key in shop.stripe.keys] == [(44, 36)] * 2


def test_duplicates_charge_once_even_after_stripe_forgot_the_key(shop):
    def pay():
        with suppress(semel.Pending):  # A duplicate waits only 5 s for the first call.
            return shop.pay()

    with ThreadPoolExecutor() as pool:
        assert list(pool.map(lambda _: until(pay, "a result"), range(3))) == ["paid"] * 3
    shop.stripe.advance(KEY_LIFE_S)
    shop.assert_paid_once()


def test_two_tabs_with_two_cards_charge_once(shop):
    with ThreadPoolExecutor() as pool:
        with shop.stripe.lock:  # The tab that gets the key waits here, so the other one ends first.
            tabs = [pool.submit(shop.pay, card) for card in ("pm_visa", "pm_other")]
            (second,) = until(lambda: [tab for tab in tabs if tab.done()], "the second tab")
        assert isinstance(second.exception(), semel.Pending)
    shop.assert_paid_once()


@pytest.mark.parametrize("action", ["create", "confirm"])
@pytest.mark.parametrize("fault", ["lost request", "lost response", "429"])
def test_only_the_same_card_finishes_an_open_payment(shop, action, fault):
    shop.pending(**{action: fault})
    shop.assert_starts_nothing("pm_other")
    shop.pay()
    shop.assert_paid_once()


def test_a_database_error_after_the_charge(shop):
    shop.sql("ALTER TABLE orders ADD CONSTRAINT broken CHECK (payment_intent IS NULL)")
    assert isinstance(shop.pending().__cause__, psycopg.Error)
    shop.assert_starts_nothing("pm_other")
    shop.sql("ALTER TABLE orders DROP CONSTRAINT broken")
    shop.pay()
    shop.assert_paid_once()


def test_another_card_pays_once_the_first_is_known_to_be_declined(shop):
    shop.pending("pm_declined", confirm="lost response")
    shop.assert_starts_nothing("pm_visa")
    assert [shop.pay("pm_declined"), shop.pay("pm_declined"), shop.pay()] == ["declined", "declined", "paid"]
    assert shop.statuses() == ["canceled", "canceled", "succeeded"]
    shop.assert_paid_once(declines=2)


def test_an_order_can_be_paid_after_an_invalid_request_and_a_stored_500_at_creation(shop, caplog):
    shop.sql("UPDATE orders SET cents = 0")
    assert shop.pay() == "declined"
    shop.sql("UPDATE orders SET cents = 4200")
    shop.stripe.faults["create"] = "500 after"
    assert [shop.pay(), shop.pay()] == ["declined", "paid"]
    shop.assert_paid_once(declines=2)
    assert [one.exc_info[1].http_status for one in caplog.records if one.name == "payments"] == [400, 500]


@pytest.mark.parametrize(("customer", "result"), [("cus_ann", "paid"), ("cus_bob", "declined"), (None, "declined")])
def test_a_saved_card_pays_only_for_its_customer(shop, customer, result):
    shop.sql("UPDATE orders SET customer = %s", [customer])
    assert shop.pay("pm_saved") == result


def test_a_card_that_is_entered_again_gets_the_open_redirect(shop):
    url = shop.redirect()
    assert shop.code.bank_url(shop.pending("pm_with_a_new_id").data["authenticate"]) == url
    visit(url)
    assert shop.code.bank_url("pi_1") is None
    shop.webhook()
    assert shop.finish() == "paid"
    shop.assert_paid_once()


def test_the_client_secret_is_neither_stored_nor_logged(shop, caplog):
    secret = "pi_1_secret"
    assert secret in shop.redirect()
    stored = str(pytest.raises(semel.Pending, shop.code.pay.result, key="1:0", principal="shop").value.data)
    assert "pi_1" in stored and secret not in stored + caplog.text


@pytest.mark.parametrize("fault", [None, "lost request", "lost response", "500 before", "500 after"])
def test_an_order_that_is_cancelled_while_its_payment_settles_is_refunded_once(shop, fault):
    shop.pending("pm_slow", refunds=fault)
    shop.sql("UPDATE orders SET state = 'cancelled'")
    shop.stripe.decide("pi_1")
    shop.webhook()
    assert (shop.finish(), shop.order()[0], shop.stripe.refunds) == ("refunded", "cancelled", ["pi_1"])


def test_an_abandoned_payment_leaves_an_order_that_was_paid_another_way(shop):
    shop.redirect()
    shop.sql("UPDATE orders SET state = 'paid'")
    shop.advance(shop.code.AUTHENTICATE_S)
    assert (shop.finish(), shop.order()[0], shop.stripe.refunds) == ("cancelled", "paid", [])


def test_key_in_use_is_no_outcome(shop):
    shop.pending(confirm="still running")
    assert shop.pending().__cause__.http_status == 409
    shop.stripe.finish_running()
    shop.pay()
    shop.assert_paid_once()


@pytest.mark.parametrize("fault", ["lost request", "500 after"])
def test_a_payment_is_finished_for_a_customer_who_never_retries(shop, fault):
    shop.pending(confirm=fault)
    assert shop.finish() == "paid"
    shop.assert_paid_once()


def test_a_redirect_is_found_behind_a_stored_500(shop):
    assert shop.pending("pm_3ds", confirm="500 after").data is None
    assert visit(shop.redirect()) == "/payments/1:0"


@pytest.mark.parametrize(("fault", "status"), [("500 before", 500), ("still running", 409)])
def test_an_unconfirmed_payment_is_cancelled_and_cannot_charge_later(shop, fault, status):
    shop.pending(confirm=fault)
    assert shop.pending().__cause__.http_status == status
    shop.stripe.advance(shop.code.CONFIRM_S)
    assert [shop.finish(), shop.pay("pm_other")] == ["declined", "paid"]
    shop.stripe.finish_running()
    assert shop.statuses() == ["canceled", "succeeded"]
    shop.assert_paid_once(declines=1)


def test_nothing_is_resent_after_the_window(shop):
    shop.pending(confirm="lost response")
    shop.stripe.advance(KEY_LIFE_S)
    # The window ends `effect_ms_max` and a lease before `within`. This leaves 1 ms of it.
    shop.code.client.records.set_policy({"effect_ms_max": 23 * 3600_000 - 5000 - 1})
    assert (shop.pay(), shop.stripe.posts) == ("paid", 2)
    shop.assert_paid_once()


def test_only_a_signed_webhook_ends_the_wait_for_3d_secure(shop):
    url = shop.redirect()
    shop.assert_starts_nothing("pm_other")
    visit(url)
    body = shop.stripe.events[-1]
    for signature in (None, sign(body, "whsec_other"), sign(body, age_s=3600), sign(body + b" ")):
        pytest.raises(stripe.SignatureVerificationError, shop.code.on_webhook, body, signature)
    assert shop.code.client.status("pay", "1:0", principal="shop").activity == "waiting"
    shop.webhook()
    assert shop.finish() == "paid"
    shop.webhook()
    shop.assert_paid_once()


def test_an_early_or_stale_webhook_decides_nothing(shop):
    shop.stripe.before["confirm"] = shop.webhook
    url = shop.redirect()
    shop.webhook(0)
    shop.rest()
    assert (shop.redirect(), shop.order()) == (url, ("open", 0, None))


@pytest.mark.parametrize(("query", "result", "status"), [("", "paid", "succeeded"), ("&fail", "declined", "canceled")])
def test_a_customer_who_returns_needs_no_webhook(shop, query, result, status):
    def page():
        with suppress(semel.Pending):
            return shop.code.on_return(key)

    key = visit(shop.redirect() + query).removeprefix("/payments/")
    shop.code.client.start_worker()
    assert (until(page, "a result"), shop.statuses()) == (result, [status])
    assert shop.pay() == "paid"
    shop.assert_paid_once(declines=int(result == "declined"))


@pytest.mark.parametrize("fault", [None, "lost response", "500 before"])
def test_without_the_customer_the_payment_is_cancelled_and_then_the_order(shop, fault):
    url, seen = shop.redirect(), []
    shop.stripe.faults["cancel"] = fault
    shop.stripe.before["cancel"] = lambda: seen.append(shop.order())
    shop.advance(shop.code.AUTHENTICATE_S)
    assert shop.finish() == "cancelled"
    assert [*seen, shop.order()] == [("open", 0, None), ("cancelled", 0, "pi_1")]
    visit(url)
    assert (shop.pay(), shop.statuses()) == ("cancelled", ["canceled"])


def test_a_customer_who_pays_just_before_the_cancellation_gets_the_order(shop):
    shop.redirect()
    shop.stripe.before["cancel"] = lambda: shop.stripe.decide("pi_1")
    shop.advance(shop.code.AUTHENTICATE_S)
    assert shop.finish() == "paid"
    shop.assert_paid_once()


def test_a_payment_that_is_processing_outlasts_the_deadline(shop):
    shop.stripe.before["confirm"] = lambda: shop.stripe.advance(shop.code.AUTHENTICATE_S)
    assert shop.pending("pm_slow").waits_until
    shop.rest()
    shop.stripe.decide("pi_1")
    shop.webhook()
    assert shop.finish() == "paid"
    shop.assert_paid_once()


class LaterGuide:
    """The checkout of the guide to late outcomes, in which the customer's browser confirms the payment."""

    def __init__(self, shop):
        self.shop, self.parcels, intents = shop, [], shop.code.intents
        parameters = {"amount": 4200, "currency": "eur", "payment_method": "pm_declined"}
        self.names = {
            **{"semel": semel, "time": time, "timedelta": timedelta, "Cart": str},
            **{"client": shop.code.client, "receipts": shop.code.receipts, "provider": intents},
            "insert_order": lambda *_: 1,
            "create_payment": lambda _, key: intents.create(parameters, {"idempotency_key": key}).id,
            "book": self.parcels.append,
        }
        for block in re.findall("```py\n(.*?)```", (ROOT / "docs/guides/later.md").read_text(), re.S):
            if re.search(r"^def (checkout|confirmed)\(", block, re.M):
                exec(block, self.names)

    def look(self):
        """Runs the call as far as it goes."""
        self.shop.code.client.wake(payment="pi_1")
        try:
            self.names["checkout"]("ann", "tea", key="cart-1", principal="ann")
        except (semel.Pending, semel.Declined) as error:
            return type(error).__name__
        return "shipped"

    def enter(self, card):
        with suppress(stripe.CardError, stripe.InvalidRequestError):
            self.shop.code.intents.confirm("pi_1", {"payment_method": card, "return_url": "https://shop.example"})


@pytest.mark.parametrize("first", ["pm_declined", "pm_3ds", "pm_slow"])
@pytest.mark.parametrize("second", ["in time", "during the cancellation", "too late"])
def test_the_guide_to_late_outcomes_ships_exactly_what_is_paid(shop, first, second):
    def pay():
        guide.enter("pm_visa")
        if shop.statuses() == ["processing"]:
            shop.stripe.decide("pi_1")

    guide = LaterGuide(shop)
    assert guide.look() == "Pending"
    guide.enter(first)
    assert guide.look() == "Pending"
    if second == "during the cancellation":
        shop.stripe.before["cancel"] = lambda: shop.stripe.decide("pi_1")
    if second != "in time":
        shop.stripe.advance(3600)
        guide.look()
    pay()
    is_paid = second != "too late" or first == "pm_slow"
    ending = until(lambda: {guide.look()} - {"Pending"}, "the end of the call").pop()
    expected = ("shipped", ["succeeded"], [1]) if is_paid else ("Declined", ["canceled"], [])
    assert (ending, shop.statuses(), guide.parcels) == expected
