"""Browser checks of settling held steps, and of forms that keep their content. Run them with console.py."""

import csv
import io
import os
import subprocess
import sys
import time
import urllib.request

from orders import HERE
from settling import answer, apply, look, upload

ORDERS = 44
#: The fields of a form, with the name of its file.
FIELDS = """
const sent = [...new FormData(document.querySelector(arguments[0]))].filter(([name]) => name !== 'request_id')
return Object.fromEntries(sent.map(([name, value]) => [name, value.name ?? value]))
"""
#: In one call, because the page may reload between two.
OPEN_STOP_FORM = """
if (document.readyState !== 'complete') return false
document.querySelector('#stop summary').click()
return document.querySelector('#stop').open
"""


def go_back(shop, css):
    shop.browser.do("/back")
    shop.until("earlier page", lambda: shop.texts(css))
    # A browser may or may not have kept the page in memory.
    shop.browser.do("/refresh")


def check_providers_file(shop, path, shots, faint):
    browser = shop.browser
    shop.open("queue", operation="checkout")
    shop.follow("a.button[href^='/console/settle']")
    text = "order,tracking\n" + "".join(f"{number},DH{number}\n" for number in range(5000, 5040))
    upload(shop, path, text)
    assert "has the label order of step ship of checkout" in browser.text("#match") and not shop.texts("[name=status]")
    questions, fields = browser.do("/url", method="GET"), {"evidence": "the carrier", "body": '"{{tracking}}"'}
    answer(shop, **fields)
    assert "which values mean that a row took effect" in browser.text("[role=alert]")
    look(shop, shots, "settle-error", faint)
    browser.go(questions)
    browser.click("[name=ran]")
    typed = browser.script(FIELDS, "form.settle")
    assert typed.items() >= {**fields, "operation": "checkout"}.items(), typed
    shop.follow("form.settle button")
    go_back(shop, "form.settle")
    assert browser.script(FIELDS, "form.settle") == typed
    shop.follow("form.settle button")
    assert shop.texts("#completed [data-name=Result] code") == [f'"DH{number}"' for number in range(5000, 5040)], (
        browser.text()
    )
    assert shop.texts("#completed a")[0] == "step ship of checkout order=5000 (cart-5000)"
    apply(shop, 40)


def check_own_export(shop, path):
    shop.open("queue", operation="checkout")
    address = shop.browser.script("return document.querySelector('a[href^=\"/console/export\"]').href")
    with urllib.request.urlopen(address, timeout=120) as export:
        rows = list(csv.DictReader(io.StringIO(export.read().decode("utf-8-sig"))))
    held = [row for row in rows if row["operation"] == "ship"]
    assert [row["label.order"] for row in held] == [f"'{number}" for number in range(5040, 5044)]
    held[0] |= {"verdict": "completed", "outcome_body": "null"}
    held[1] |= {"verdict": "no_effect"}
    writer = csv.DictWriter(text := io.StringIO(), rows[0], delimiter=";")
    writer.writeheader()
    writer.writerows(rows)
    shop.follow("a.button[href^='/console/settle']")
    upload(shop, path, text.getvalue())
    answer(shop, evidence="a call to the carrier")
    apply(shop, 2)


def check_verdict_form(shop):
    """Back restores a verdict, but not for a record that has changed. Its error then shows what was typed."""
    browser = shop.browser
    shop.open("records", q="5042", open=1)
    browser.click("input[value=no_effect]")
    browser.type("[name=evidence]", "the carrier has no parcel")
    typed = browser.script(FIELDS, "form.verdict")
    shop.follow("nav a")
    go_back(shop, "form.verdict")
    assert browser.script(FIELDS, "form.verdict") == typed
    later = {"verdict": "unknown", "check_again_at": "2020-01-01T00:00:00Z", "evidence": "a colleague's note"}
    shop.call("resolve", typed["key"], "ship", version=typed["version"], **later)
    shop.follow("form.verdict button")
    assert "version_changed" in browser.text("[role=alert]") and "no parcel" in browser.text("#typed")
    assert not shop.texts("main button")
    go_back(shop, "form.verdict")
    assert "verdict" not in browser.script(FIELDS, "form.verdict")


def check_reloading(shop):
    """No worker runs, so the page of a continued order keeps reloading."""
    browser = shop.browser
    shop.open("records", q="5000", open=1)
    browser.click("#stop summary")
    for reason in ("a complaint", "it is withdrawn"):
        browser.type("form.steer [name=reason]", reason)
        shop.follow("form.steer button")
    # It would end by itself after about a minute, which a slow machine may need.
    address, _, end = browser.do("/url", method="GET").partition("reload_until=")
    browser.go(f"{address}reload_until={int(end) + 3_600_000}")
    browser.script("window.isOldPage = true")
    shop.until("reload", lambda: browser.script("return !window.isOldPage && document.readyState === 'complete'"))
    shop.until("open form", lambda: browser.script(OPEN_STOP_FORM) and shop.texts("#stop[open]"))
    browser.type("#stop [name=reason]", "another complaint")
    browser.script("window.isOldPage = true")
    # Longer than between two reloads.
    time.sleep(2.5)
    assert browser.script("return window.isOldPage") and "stopped updating" in browser.text()
    assert browser.script(FIELDS, "#stop form")["reason"] == "another complaint"


def check(shop, directory, shots, faint):
    shop.ask(f"{shop.node}/v1/policy/set", {"tenant": shop.name, "policy": {"effect_ms_max": 0}})
    env = os.environ | {"PYTHONPATH": str(HERE.parents[2] / "clients/python/src")}
    command = [sys.executable, HERE / "warehouse.py", shop.node, str(ORDERS)]
    placed = subprocess.run(command, env=env, capture_output=True, text=True, timeout=300, check=False)
    assert placed.returncode == 0, placed.stderr
    check_providers_file(shop, directory / "carrier.csv", shots, faint)
    check_own_export(shop, directory / "held-keys.csv")
    check_verdict_form(shop)
    check_reloading(shop)
