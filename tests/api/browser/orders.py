"""Browser checks of a support person's work on twelve stuck orders of the Python SDK. Run them with console.py."""

import base64
import json
import os
import signal
import subprocess
import sys
from pathlib import Path

from settling import look

HERE = Path(__file__).resolve().parent


def start(shop, role):
    env = os.environ | {"PYTHONPATH": str(HERE.parents[2] / "clients/python/src")}
    return subprocess.Popen([sys.executable, HERE / "shop.py", shop.node, role], env=env, stderr=subprocess.PIPE)


def place(shop):
    """Comes before the other checks, so that the leases of the killed process end meanwhile."""
    shop.ask(
        f"{shop.node}/v1/policy/set", {"tenant": shop.name, "policy": {"effect_ms_max": 0, "lease_ms_default": 10_000}}
    )
    process = start(shop, "place")
    try:
        _, log = process.communicate(timeout=300)
    finally:
        process.kill()
    assert process.returncode == -signal.SIGKILL, log.decode()


def find(shop, text):
    shop.open("overview")
    shop.browser.type("nav [name=q]", text)
    shop.follow("nav [role=search] button")


def resolve(shop, ending):
    """Sends the verdict, and waits for the page to show by itself how the request has ended."""
    shop.browser.type("[name=evidence]", "the provider's portal")
    shop.follow("form.verdict button")
    shop.until("finished order", lambda: shop.texts("#summary .state") == [ending])


def check_queue(shop, shots, faint):
    browser = shop.browser
    shop.until("held orders", lambda: shop.open("queue") or browser.text("#total") == "12 requests are held")
    assert shop.texts("#held .names") == [f"order {number}" for number in range(73014, 73026)]
    assert shop.texts("#finishing .names") == [f"order {number}" for number in range(73011, 73014)]
    assert shop.texts(".glance [data-state=needs_a_person]") == ["mail"] * 3 + ["ship"] * 9
    assert "sml_" not in browser.text()
    look(shop, shots, "orders", faint)
    # A part of a number must not open somebody else's order.
    find(shop, "3025")
    assert shop.texts(".names") == ["order 73025"] and not shop.texts("#actions")


def check_correction(shop, shots, faint):
    """A result of the wrong shape comes back in its form, with the reason."""
    browser, typed = shop.browser, {"result": '\n"</textarea><img src=x>"', "evidence": "Zoë's mail & "}
    for name, text in typed.items():
        browser.type(f"[name={name}]", text)
    shop.follow("form.verdict button")
    assert 'usually returns {"tracking": "TEXT"}' in browser.text("[role=alert]") and not shop.texts("img")
    sent = browser.script("return Object.fromEntries(new FormData(document.querySelector('form.verdict')))")
    assert sent.items() >= {**typed, "verdict": "completed"}.items(), sent
    browser.shot(f"{shots}/order-corrected.png")
    assert not browser.script(faint)
    browser.do(f"/element/{browser.find('[name=result]')}/clear")


def check_verdicts(shop, shots, faint):
    browser = shop.browser
    find(shop, "73025")
    assert "<img src=x> Ring twice, Zoë" in browser.text("#arguments") and not shop.texts("img")
    assert "ship/kettle" in browser.text("legend") and '"ch_73025"' in browser.text("#steps")
    browser.click("input[value=completed]")
    assert browser.text(".shape") == '{"tracking": "TEXT"}'
    assert "Enter the result" in browser.script("return document.querySelector('[name=result]').validationMessage")
    look(shop, shots, "order", faint)
    check_correction(shop, shots, faint)
    browser.type("[name=result]", '{"tracking": "by hand"}')
    resolve(shop, "completed")
    events = [text.split(" UTC ")[1] for text in shop.texts(".timeline li")]
    in_order = [f"{step} {event}" for step in ("order", "rate", "charge") for event in ("started", "completed")]
    assert events[:7] == ["The request started", *in_order], events
    assert json.loads(browser.text("#result pre"))["shipment"] == {"tracking": "by hand"}
    assert "the provider's portal" in browser.text(".timeline") and not shop.texts("#actions")
    browser.shot(f"{shots}/order-finished.png")

    find(shop, "order #73024")
    assert all(word in shop.texts("#steps tr")[-1] for word in ("ship", "TimeoutError"))
    assert "the step `ship` failed: TimeoutError" in browser.text(".timeline")
    browser.click("input[value=declined]")
    resolve(shop, "refused")
    assert '"re_73024"' in browser.text("#steps")

    find(shop, "73014")
    browser.click("input[value=no_effect]")
    browser.shot(f"{shots}/order-mail.png")
    resolve(shop, "completed")


def check_route(shop):
    for kind, body in [("json", b'{"item":"tea pot"}'), ("x-www-form-urlencoded", b"item=tea+pot")]:
        kept = {"method": "POST", "url": "/checkout", "headers": {"content-type": f"application/{kind}"}}
        shop.suspend(kind, kept_request=json.dumps(kept | {"body": base64.b64encode(body).decode()}))
        find(shop, kind)
        assert "tea pot" in shop.browser.text("#arguments")


def check(shop, shots, faint):
    check_queue(shop, shots, faint)
    with start(shop, "work") as worker:
        try:
            check_verdicts(shop, shots, faint)
        finally:
            worker.kill()
    check_route(shop)
