"""The console's lists and its search."""

import random
import re
import sys
import uuid
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from urllib.parse import parse_qs, urlsplit

import pytest
from kit import ROOT, start_dev, until

sys.path.insert(0, str(ROOT / "clients/python/src"))
import semel


class Shop:
    """Orders, batches of orders and mailings. A shipment or a mail times out if its number is in `lost`."""

    def __init__(self, box, node, visit):
        self.tenant, self.lost = f"t-{uuid.uuid4()}", set()
        self.page = visit(self.tenant, node.url, f"http://{node.admin}")
        self.flags = [f"--endpoint={node.url}", f"--tenant={self.tenant}"]
        client = box.enter_context(semel.Client(node.url, tenant=self.tenant))

        @client.durable("fulfil")
        def fulfil(steps, order):
            steps.label("order", order)
            steps.once("charge", lambda: "ch")
            steps.once("ship", lambda: self.send(order))

        @client.durable("batch")
        def batch(steps, orders):
            def place(order):
                return fulfil(order, key=f"order-{order}", principal="ann")

            steps.map(place, orders)

        @client.durable("newsletter")
        def newsletter(steps, count):
            steps.each("mail", lambda user, _: self.send(user), range(count), id=str)

        self.functions = {"fulfil": fulfil, "batch": batch, "newsletter": newsletter}

    def send(self, number):
        if number in self.lost:
            raise TimeoutError

    def run(self, function, key, argument):
        with suppress(semel.Pending):
            self.functions[function](argument, key=key, principal="ann")

    def keys(self, section=""):
        script = "return [...document.querySelectorAll(arguments[0])].map(link => link.href)"
        links = self.page.browser.script(script, f"{section} td[data-name=Request] a")
        return [parse_qs(urlsplit(link).query)["key"][0] for link in links]

    def pages(self, name, section="", **query):
        """The keys on all pages."""
        self.page.open(name, **query)
        keys = self.keys(section)
        while self.page.texts("[rel=next]"):
            self.page.follow("[rel=next]")
            keys += self.keys(section)
        assert not self.page.texts("[role=alert]"), self.page.browser.text()
        return keys


@pytest.fixture
def shop(box, visit):
    return Shop(box, start_dev(box), visit)


def test_a_search_for_an_inner_call_gives_that_order_itself(shop, box):
    page, shop.lost = shop.page, {1101, 1102}
    shop.run("batch", "monday", [1101, 1102, 1103])
    for order in (1102, 1103):
        page.open("records", q=order)
        assert shop.keys() == [f"order-{order}"] and page.texts(".names") == [f"order {order}"]
    page.open("queue", q="order 1102")
    assert shop.keys() == ["order-1102"] and "Part of batch monday" in page.browser.text()

    page.open("overview")
    page.browser.type("nav [name=q]", "1102")
    page.follow("nav [role=search] button")
    assert len(page.texts("form.verdict")) == 1 and "1101" not in page.browser.text()

    # The batch counts once, and its row leads to each held order.
    page.open("queue")
    assert shop.keys() == ["monday"] and page.browser.text("#total") == "1 request is held"
    assert sorted(page.texts(".inside a")) == ["fulfil order=1101", "fulfil order=1102"]

    found = box.run("find", "1102", *shop.flags)
    assert "order=1102" in found.stdout and "1101" not in found.stdout + found.stderr


@pytest.mark.parametrize("seed", [1, pytest.param(2, marks=pytest.mark.slow)])
def test_requests_shows_each_request_once_and_the_newest_first(shop, seed):
    rng, placed = random.Random(seed), []
    for number in range(1000, 1110):
        kind, key = rng.choice(["key", "held key", "fulfil", "held fulfil"]), f"request-{number}"
        if number % 50 == 0:
            kind, shop.lost = "newsletter", {7, 70}
            shop.run(kind, key, 120)
        elif kind.endswith("key"):
            (shop.page.complete if kind == "key" else shop.page.suspend)(key)
        else:
            shop.lost = {number} if kind.startswith("held") else set()
            shop.run("fulfil", key, number)
        placed.insert(0, (key, kind))

    def of(*kinds):
        return [key for key, kind in placed if kind in kinds]

    assert shop.pages("records") == [key for key, _ in placed]
    assert shop.pages("records", state="completed") == of("key", "fulfil")
    assert shop.pages("records", state="indeterminate") == of("held key", "held fulfil", "newsletter")
    assert shop.pages("records", principal="ann") == of("fulfil", "held fulfil", "newsletter")
    assert shop.pages("records", operation="ship") == of("fulfil", "held fulfil")
    assert shop.pages("records", operation="mail") == of("newsletter")
    assert sorted(shop.pages("records", q="orde")) == sorted(of("fulfil", "held fulfil"))

    # The index and a filter that reads the records agree.
    held = shop.pages("queue", "#held")
    assert [key for key in held if key.startswith("request-")] == of("held key", "held fulfil")[::-1]
    assert len(held) == len(of("held key", "held fulfil")) + 2 * len(of("newsletter"))
    assert sorted(shop.pages("queue", "#held", since="2001-01-01T00:00:00")) == sorted(held)
    assert shop.pages("queue", "#held", operation="ship") == of("held fulfil")[::-1]
    assert shop.pages("queue", "#waiting") == of("newsletter")[::-1]
    shop.page.open("queue", operation="mail")
    assert sorted(shop.page.texts("#held .key a")) == ["mail/7"] * 3 + ["mail/70"] * 3

    # A request that changes between two pages is not shown again, and pushes no other one out.
    shop.page.open("records")
    first = shop.keys()
    shop.page.complete("the newest")
    shop.page.follow("[rel=next]")
    assert first + shop.keys() == [key for key, _ in placed][:100]
    for cursor in ("x", "..x.1", "...x.1", "a.b.c.1"):
        shop.page.open("records", cursor=cursor)
        assert "cursor is not valid" in shop.page.browser.text("[role=alert]"), cursor


def test_a_long_queue_says_what_it_has_not_counted(shop):
    page, count = shop.page, 2100

    def hold(numbers):
        records = [{"tenant": shop.tenant, "operation": "pay", "key": f"key-{number}"} for number in numbers]
        claims = page.ask(
            f"{page.node}/v1/batch", {"items": [{"claim": {"record": it, "request": {}}} for it in records]}
        )
        fences = [item["claim"]["fence"] for item in claims["items"]]
        items = [{"suspend": {"record": it, "fence": fence}} for it, fence in zip(records, fences, strict=True)]
        page.ask(f"{page.node}/v1/batch", {"items": items})

    with ThreadPoolExecutor(4) as pool:
        list(pool.map(hold, [range(start, start + 50) for start in range(0, count, 50)]))
    page.suspend("retried", on_failure="retry")
    until(lambda: page.open("queue") or page.browser.text("#total") == "2,100 requests are held", "the count")
    assert len(shop.keys()) == 50 and re.search("Every held request is counted.* 2,000 ", page.browser.text("#limit"))
    page.follow(".headline p a")
    assert shop.keys() == ["retried"] and "1 awaits a retry" in page.browser.text() and not page.texts("#limit")
    assert shop.pages("queue", skip=count - 50)[-1] == "retried"
