"""Browser checks of the overview, the queue's export, and settling from a file. Run them with console.py."""

import csv
import io
import urllib.request
from datetime import datetime, timedelta

from records import CANCEL, CHARGES

# Of every hundred keys: how many, their operation and their reason.
KINDS = [(90, CHARGES, "upstream timed out"), (7, CHARGES, "connection reset"), (3, CANCEL, "upstream answered 503")]


def fill(bank, count):
    """Returns the downstream keys of the charges."""
    bank.ask(f"{bank.node}/v1/policy/set", {"tenant": bank.name, "policy": {"effect_ms_max": 0}})
    charges = []
    for start in range(0, count, 100):
        kinds = [(operation, reason) for share, operation, reason in KINDS for _ in range(share)]
        names = [
            {"tenant": bank.name, "operation": kind[0], "key": f"order-{start + n}"} for n, kind in enumerate(kinds)
        ]
        items = [{"claim": {"record": name, "request": {}, "service": "shop", "lease_ms": 600_000}} for name in names]
        claims = [item["claim"] for item in bank.ask(f"{bank.node}/v1/batch", {"items": items})["items"]]
        ends = zip(names, claims, kinds, strict=False)
        items = [
            {"suspend": {"record": name, "fence": claim["fence"], "reason": kind[1]}} for name, claim, kind in ends
        ]
        bank.ask(f"{bank.node}/v1/batch", {"items": items})
        charges += [claim["downstream_key"] for claim in claims[:97]]
    return charges


def look(bank, shots, name, faint):
    """The page fits a phone and a desktop, and is readable by day and by night."""
    browser = bank.browser
    for scheme, width in [("dark", 360), ("light", 1280)]:
        browser.devtools("Emulation.setEmulatedMedia", features=[{"name": "prefers-color-scheme", "value": scheme}])
        browser.devtools(
            "Emulation.setDeviceMetricsOverride", width=width, height=900, deviceScaleFactor=1, mobile=False
        )
        assert browser.script("const e = document.documentElement; return e.scrollWidth - e.clientWidth") <= 0, name
        assert browser.script(faint) == [], name
        browser.shot(f"{shots}/{name}-{width}.png")


def check_overview(bank, count, shots, faint):
    browser = bank.browser
    bank.open("overview")
    assert browser.text("#total") == f"{count:,} requests are held"
    assert bank.texts("#by-reason .count") == [f"{count * share // 100:,}" for share, _, _ in KINDS]
    assert bank.texts("#by-operation a") == [CHARGES, CANCEL]
    assert sum(int(text.replace(",", "")) for text in bank.texts("#by-age .count")) == count
    before = [int(text.replace(",", "")) for text in bank.texts(".legend strong")]
    bank.complete("paid", "ship")
    for key, operation in [("paid", "ship")] * 2 + [("order-0", CHARGES)] * 3:
        bank.claim(key, operation)
    bank.open("overview")
    after = [int(text.replace(",", "")) for text in bank.texts(".legend strong")]
    assert [new - old for old, new in zip(before, after, strict=False)] == [1, 2, 3], (before, after)
    assert bank.texts("rect[data-series=refused]")
    look(bank, shots, "overview", faint)

    bank.follow("#by-age a")
    assert len(bank.texts()) == 50 and browser.script("return document.querySelector('[name=since]').value")
    first = bank.texts()
    bank.follow("[rel=next]")
    assert len(set(first + bank.texts())) == 100
    bank.open("overview")
    bank.follow("#by-reason li:nth-child(2) a")
    assert browser.text("#total") == f"{count * 7 // 100:,} requests are held"
    look(bank, shots, "queue-filtered", faint)
    address = browser.script("return document.querySelector('a[href^=\"/console/export\"]').href")
    with urllib.request.urlopen(address, timeout=120) as export:
        rows = list(csv.DictReader(io.StringIO(export.read().decode("utf-8-sig"))))
    assert [row["reason"] for row in rows] == ["connection reset"] * (count * 7 // 100)
    return rows


def upload(bank, path, text, **fields):
    path.write_text(text)
    bank.browser.type("[name=file]", str(path))
    for name, value in fields.items():
        bank.browser.script(
            "document.querySelector(`form.settle [name=${arguments[0]}]`).value = arguments[1]", name, value
        )
    # An error leaves the browser on the form's page.
    bank.browser.script("document.querySelector('#problem').replaceChildren()")
    bank.browser.click("form.settle button")
    answered = "return document.readyState === 'complete' && !document.querySelector('#problem:empty')"
    bank.until("dry run", lambda: bank.browser.script(answered))


def apply(bank, verdicts):
    bank.follow("main form button")
    bank.until("finished plan", lambda: "Finished" in bank.browser.text("[role=status]"), 600)
    assert f"Applied {verdicts:,} of {verdicts:,}" in bank.browser.text(), bank.browser.text()


def check(bank, count, directory, shots, faint):
    """`count` is a multiple of 100."""
    browser, path = bank.browser, directory / "export.csv"
    charges = fill(bank, count)
    # The node compares this with cluster time, which can differ from this machine's clock. The form has whole seconds.
    as_of = datetime.fromisoformat(bank.call("get", f"order-{count - 1}", CANCEL)["since"]) + timedelta(seconds=1)
    exported = check_overview(bank, count, shots, faint)

    bank.follow("a.button[href^='/console/settle']")
    text = f"downstream_key,version,verdict\n{exported[0]['downstream_key']},{exported[0]['version']},completed\n"
    upload(bank, path, text, evidence="the ledger", status="200", body="done")
    apply(bank, 1)
    assert bank.claim(exported[0]["key"])["answer"] == "completed"

    bank.open("settle", operation=CHARGES, since="2020-01-01T00:00")
    look(bank, shots, "settle", faint)
    text = f"id,reference\npo_1,{charges[0]}\npo_2,{charges[1]}\npo_3,somebody else's\n"
    fields = {"evidence": "<b>the bank</b>", "column": "reference", "status": "201", "body": '{"id":"{{id}}"}'}
    fields |= {"ran": "all", "ignore": "id=po_3"}
    fields["as_of"] = as_of.strftime("%Y-%m-%dT%H:%M:%S")
    browser.click("[name=rest]")
    upload(bank, path, text, **fields, rows="4")
    assert "has 3 rows" in browser.text("[role=alert]")
    # The form has kept what was typed.
    upload(bank, path, text + "po_4,1.2E+17\n")
    assert "Line 5: `1.2E+17`" in browser.text("[role=alert]") and "free 0" in browser.text("main form button")
    look(bank, shots, "plan-problem", faint)

    bank.open("settle", operation=CHARGES, since="2020-01-01T00:00")
    browser.click("[name=rest]")
    upload(bank, path, text, **fields, rows="3")
    assert "<b>the bank</b>" in browser.text() and '{"id":"po_2"}' in browser.text()
    assert bank.texts("#rows strong") == ["3", "1"]
    assert bank.texts("#totals td")[1:] == ["2", f"{len(charges) - 3:,}", "0"]
    look(bank, shots, "plan", faint)
    assert bank.call("get", "order-2")["state"] == "indeterminate"
    apply(bank, len(charges) - 1)
    browser.shot(f"{shots}/plan-applied.png")
    assert [bank.claim(key)["answer"] for key in ("order-1", "order-2")] == ["completed", "new"]
    bank.open("overview")
    assert bank.texts("#by-operation a") == [CANCEL]
