"""Browser checks of searching, paging, bulk resolving and table layout. Run them with console.py."""

import base64
import json
import shlex
import subprocess
import urllib.parse

CHARGES = "POST /v1/charges"
CANCEL = "POST /v1/subscriptions/{subscription}/cancel"
UUID = "0b9e6f1c-7a52-4d38-9c41-e2f05a7d63b8"
ANSWER = "the provider still lists the payment as pending"

# The words of keys, operations and states that are split over two lines.
SPLIT_WORDS = """
const split = []
for (const cell of document.querySelectorAll('.key, .operation, .state')) {
  const texts = document.createTreeWalker(cell, NodeFilter.SHOW_TEXT)
  while (texts.nextNode()) {
    for (const word of texts.currentNode.data.matchAll(/[a-z0-9]+/gi)) {
      const range = new Range()
      range.setStart(texts.currentNode, word.index)
      range.setEnd(texts.currentNode, word.index + word[0].length)
      if (range.getClientRects().length > 1) split.push(word[0])
    }
  }
}
return split
"""


class Tenant:
    """One tenant's records, through the API and through the console."""

    def __init__(self, name, node, console, browser, ask, until):
        self.name, self.node, self.console = name, node, console
        self.browser, self.ask, self.until = browser, ask, until

    def call(self, verb, key, operation=CHARGES, principal="", **fields):
        record = {"tenant": self.name, "principal": principal, "operation": operation, "key": key}
        return self.ask(f"{self.node}/v1/{verb}", {"record": record, **fields})

    def claim(self, *record, **fields):
        return self.call("claim", *record, request={}, **fields)

    def complete(self, *record, **fields):
        outcome = {"status": 201, "body": base64.b64encode(b"x" * 1536).decode()}
        self.call("complete", *record, fence=self.claim(*record, **fields)["fence"], outcome=outcome)

    def suspend(self, *record, reason="upstream timed out", in_flight=False, **fields):
        self.call("suspend", *record, fence=self.claim(*record, **fields)["fence"], reason=reason, in_flight=in_flight)

    def open(self, page, **query):
        self.browser.go(f"{self.console}/console/{page}?{urllib.parse.urlencode({'tenant': self.name, **query})}")

    def follow(self, css):
        self.browser.script("window.isOldPage = true")
        self.browser.click(css)
        loaded = "return !window.isOldPage && document.readyState === 'complete'"
        self.until("next page", lambda: self.browser.script(loaded))

    def texts(self, css=".key code, .key a:not(:has(*))"):
        return self.browser.script("return [...document.querySelectorAll(arguments[0])].map(e => e.textContent)", css)

    def search(self, **query):
        self.open("records", **query)
        assert not self.texts("[role=alert]"), self.browser.text()
        return sorted(self.texts())

    def resize(self, width):
        size = {"width": width, "height": 720, "deviceScaleFactor": 1, "mobile": False}
        self.browser.devtools("Emulation.setDeviceMetricsOverride", **size)


def fill(shop, semel):
    shop.resize(1280)
    shop.ask(f"{shop.node}/v1/policy/set", {"tenant": shop.name, "policy": {"effect_ms_max": 3_600_000}})
    shop.suspend("order-7", labels={"customer": "c_1042"})
    resolver = shlex.join(["echo", json.dumps({"verdict": "unknown", "evidence": ANSWER})])
    command = [semel, "reconcile", "--endpoint", shop.node, "--tenant", shop.name, "--once"]
    command += ["--service", "*", "--actor", "resolver", "--exec", resolver]
    run = subprocess.run(command, capture_output=True, text=True, timeout=120, check=False)
    assert shop.call("get", "order-7").get("check_again_at"), run
    shop.claim("order-7")
    shop.complete("order-7", "reserve_stock", labels={"warehouse": "north"})
    shop.complete(UUID, CHARGES, "c_2210", labels={"order": "6"})
    shop.suspend("sub-381", CANCEL, reason="upstream answered 503")
    shop.suspend("order-9", reason="connection reset", in_flight=True)
    shop.claim("order-10", lease_ms=3_600_000, labels={"customer": "c_0356"})
    shop.complete("order-2")
    shop.call("forget", "order-2")
    shop.call("complete", "order-4", fence=shop.claim("order-4")["fence"], outcome={"status": 402})
    shop.call("release", "order-3", "refund", fence=shop.claim("order-3", "refund", staged=True)["fence"])


def check_search(shop, shots):
    browser = shop.browser
    shop.open("queue")
    assert ANSWER in browser.text() and "Blocked retries: 1" in browser.text(), browser.text()
    guessable = int(browser.text(".notice strong"))
    browser.shot(f"{shots}/queue-answers.png")
    shop.follow(".notice a")
    assert sum(map(int, shop.texts("#guessable [data-name=Claims]"))) == guessable > 0
    assert CHARGES in browser.text("#guessable")

    browser.type("nav [name=q]", ' "order-7" ')
    shop.follow("nav [role=search] button")
    assert shop.texts(".operation") == [CHARGES, "reserve_stock"], browser.text()
    shop.follow(".key a")
    assert browser.text(".answer") == f"unknown: {ANSWER}", browser.text()
    browser.shot(f"{shots}/record-answer.png")
    shop.open("record", operation="reserve_stock", key="order-7")
    assert "1.5 KiB" in browser.text(), browser.text()

    # No list contains a released key, so only the direct lookup can find it.
    assert shop.search(q="order-3") == ["order-3"] and browser.text(".state") == "free"
    for query, keys in [
        ({"q": UUID}, [UUID]),
        ({"q": UUID[:8].upper()}, [UUID]),
        ({"q": "order=6"}, [UUID]),
        ({"q": "Order 7"}, ["order-7", "order-7"]),
        ({"principal": "c_2210"}, [UUID]),
        ({"q": shop.call("get", "order-9")["downstream_key"]}, ["order-9"]),
        ({"q": "order-7", "state": "completed"}, ["order-7"]),
        ({"q": "order-7", "operation": "refund"}, []),
        ({"q": "order-7", "older_than_ms": 86_400_000}, []),
        ({"q": "order-7", "tenant": "other"}, []),
        ({"q": "größe"}, []),
        ({"operation": CANCEL}, ["sub-381"]),
        ({"state": "indeterminate"}, ["order-7", "order-9", "sub-381"]),
        ({"state": "in_progress"}, ["order-10"]),
        ({"state": "abandoned"}, []),
        ({"state": "expired"}, ["order-2"]),
    ]:
        assert shop.search(**query) == keys, (query, browser.text())


def check_colours(shop, shots, faint):
    browser = shop.browser
    shop.open("records")
    assert browser.script(SPLIT_WORDS) == []
    assert set(shop.texts(".state")) == {"held", "in progress", "completed", "refused"}
    for scheme in ("dark", "light"):
        browser.devtools("Emulation.setEmulatedMedia", features=[{"name": "prefers-color-scheme", "value": scheme}])
        colours = browser.script("return [...document.querySelectorAll('.state')].map(e => getComputedStyle(e).color)")
        assert len(set(colours)) == 4, colours
        assert browser.script(faint) == []
        browser.shot(f"{shots}/records-{scheme}.png")


def check_bulk(shop, shots):
    browser = shop.browser
    shop.suspend("order-11")
    shop.suspend("unselected")
    shop.open("queue")
    browser.click("[data-select-all]")
    browser.type("a[href$=unselected]", "x")
    shop.follow(".actions button")
    assert shop.texts() == ["order-7", "sub-381", "order-9", "order-11"], browser.text()
    browser.shot(f"{shots}/review.png")
    shop.call("investigate", "order-11")
    assert not shop.texts("input[value=no_effect]") and shop.texts("form.card a[href^='/console/settle']")
    browser.click("input[value=completed]")
    browser.click("[name=no_body]")
    browser.type("[name=evidence]", "the provider lists them all")
    shop.follow("form.card button")
    browser.shot(f"{shots}/results.png")
    assert shop.texts(".state") == ["completed", "completed", "completed", "error"], browser.text()
    assert shop.texts(".prose a") == ["version_changed"], browser.text()
    assert shop.claim("order-7")["answer"] == "completed"
    assert shop.search(state="indeterminate") == ["order-11", "unselected"]


def check_paging(tenant):
    keys = [f"{'even' if n % 2 == 0 else 'odd'}-{n}" for n in range(104)]
    for key in keys:
        tenant.claim(key)
    for query, expected in [({}, keys), ({"q": "even"}, keys[::2])]:
        seen = tenant.search(**query)
        assert len(seen) == 50, seen
        while tenant.texts("[rel=next]"):
            tenant.follow("[rel=next]")
            seen += tenant.texts()
        assert sorted(seen) == sorted(expected), query


def check_longest_names(tenant, shots):
    key, operation, principal = "K" * 255, "W" * 128, "P" * 128
    tenant.suspend(key, operation, principal, reason="R" * 200, labels={"label": "L" * 100})
    tenant.call("claim", key, operation, principal, request={"other": 1})
    record = {"key": key, "operation": operation, "principal": principal}
    for page, query in [("records", {}), ("events", {}), ("record", record)]:
        tenant.open(page, **query)
        if page == "record":
            tenant.browser.click("#details summary")
        assert key in tenant.browser.text(), page
        for width in (360, 768, 1024, 1280):
            tenant.resize(width)
            excess = tenant.browser.script("const e = document.documentElement; return e.scrollWidth - e.clientWidth")
            assert excess <= 0, (page, width, excess)
        tenant.browser.shot(f"{shots}/longest-{page}.png")


def check(tenant, semel, shots, faint):
    """`tenant` makes a Tenant from a name. `faint` is the script that finds text with too little contrast."""
    shop = tenant("shop")
    fill(shop, semel)
    check_colours(shop, shots, faint)
    check_search(shop, shots)
    check_bulk(shop, shots)
    check_paging(tenant("paging"))
    check_longest_names(tenant("longest"), shots)
