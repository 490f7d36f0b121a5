"""A request's page says first what has happened to which order, in plain words."""

import re
import sys
from contextlib import suppress

import pytest
from kit import ROOT, start_dev, until

sys.path.insert(0, str(ROOT / "clients/python/src"))
import semel
from semel.receipts import Receipts, SQLite

JARGON = re.compile(r"fence|phase|lease|claimed|suspended|paused|indeterminate|by open", re.IGNORECASE)


@pytest.fixture
def node(box):
    node = start_dev(box)
    box.env["SEMEL_ENDPOINT"] = node.url
    return node


@pytest.fixture
def shop(node, visit):
    return visit("default", node.url, f"http://{node.admin}")


@pytest.fixture
def client(box, node):
    return box.enter_context(semel.Client(node.url))


def attempt(function, *arguments, key="k"):
    with suppress(semel.Pending):
        return function(*arguments, key=key, principal="ann")


def show(box, shop, operation, key="k"):
    shop.open("record", **box.json("get", operation, key, "--principal=ann")["record"])


def test_each_inner_call_has_its_label_in_the_rows_and_the_timeline(box, shop, client):
    @client.durable("fulfil")
    def fulfil(steps, order):
        def ship():
            if order != 1103:
                raise TimeoutError

        steps.label("order", order)
        steps.once("ship", ship)

    @client.durable("batch")
    def batch(steps):
        steps.map(lambda order: fulfil(order, key=f"o-{order}", principal="ann"), [1103, 1101, 1102], limit=3)

    attempt(batch)
    show(box, shop, "batch")
    assert sorted(shop.texts("#steps a")) == [f"fulfil order={order}" for order in (1101, 1102, 1103)]
    assert sorted(shop.texts("#steps .hint")) == ["of fulfil order=1101", "of fulfil order=1102"]
    assert "2 calls inside it" in shop.browser.text("#summary")
    assert "ship of fulfil order=1102 failed with an unknown outcome" in shop.browser.text(".timeline")
    shop.follow("#steps a[href*='o-1102']")
    assert "1102" in shop.browser.text("h1") and "1101" not in shop.browser.text()


@pytest.mark.parametrize("kind", ["retry", "transaction"])
@pytest.mark.parametrize("is_nested", [False, True])
def test_a_step_that_keeps_failing_and_its_error_come_first(box, shop, client, kind, is_nested):
    receipts = Receipts(client, SQLite(box.dir / "shop.db"))
    receipts.create_table()
    errors, seen = [LookupError("no such tariff")], []

    def rate(*_):
        seen.append(box.run("get", top, "k", "--principal=ann").stdout)
        if errors:
            raise errors[0]

    @client.durable("checkout")
    def checkout(steps):
        steps.once("charge", lambda: "ch_1")
        steps.retry("rate", rate) if kind == "retry" else steps.transaction("rate", receipts, rate)

    @client.durable("batch")
    def batch(steps):
        steps.once("open", lambda: None)
        checkout(key="k", principal="ann")

    top, function = ("batch", batch) if is_nested else ("checkout", checkout)
    until(lambda: attempt(function) or len(seen) >= 3, "three attempts")
    show(box, shop, top)
    assert shop.texts("#summary .state") == ["failing"] and "rate" in shop.browser.text("#summary")
    assert "LookupError" in shop.browser.text("#cause")
    assert shop.texts("#steps .state")[-1] == "failing" and shop.texts("#steps .operation")[-1 - is_nested] == "rate"
    assert not JARGON.search(shop.browser.text(".timeline")) and "failed" in shop.browser.text(".timeline")
    # It doesn't look healthy during an attempt either.
    for story in (seen[-1], box.run("get", top, "k", "--principal=ann").stdout):
        title, _, cause, *_ = story.splitlines()
        assert title.endswith(": failing") and "`rate`" in cause and "LookupError" in cause, story
    shop.open("queue")
    assert shop.texts("main td .state") == ["failing"] and "LookupError" in shop.browser.text()

    errors.clear()
    until(lambda: attempt(function) or box.json("get", top, "k", "--principal=ann")["state"] == "completed", "a result")
    show(box, shop, top)
    assert set(shop.texts("main .state")) == {"completed"} and not shop.texts("#cause")


def test_a_route_says_what_happened_and_what_to_do_and_folds_the_rest(shop):
    shop.suspend("order-7", reason="upstream timed out")
    shop.open("record", operation="POST /v1/charges", key="order-7")
    assert "order-7" in shop.browser.text("h1") and shop.texts("#summary .state") == ["held"]
    assert "upstream timed out" in shop.browser.text("#cause") and "order-7" in shop.browser.text("#next-step")
    assert not JARGON.search(shop.browser.text()), shop.browser.text()
    assert shop.texts(".timeline strong") == ["started", "failed with an unknown outcome"]
    shop.browser.click("#details summary")
    assert "fence" in shop.browser.text("#details")


def test_settled_items_stay_in_the_timeline_of_their_mailing(box, shop, client):
    faults = {"bob", "cy"}

    def send(user, _):
        if user in faults:
            raise TimeoutError

    @client.durable("newsletter")
    def newsletter(steps):
        return list(steps.each("mail", send, ["ann", "bob", "cy", "di"], id=str))

    box.run("policy", "set", "effect_ms_max=0")
    attempt(newsletter)
    faults.clear()
    for user, verdict in [("bob", "--completed"), ("cy", "--no-effect")]:
        box.run(
            "resolve", "newsletter", "k", "--principal=ann", f"--step=mail/{user}", verdict, f"--evidence=of {user}"
        )
    assert until(lambda: attempt(newsletter), "the mailing") == [4, 0]
    show(box, shop, "newsletter")
    timeline = shop.browser.text(".timeline")
    assert "mail/bob settled" in timeline and "of bob" in timeline and "mail/ann" not in timeline
    assert "mail/cy found to have had no effect" in timeline
