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


def upload(bank, path, text, encoding="utf-8"):
    path.write_text(text, encoding=encoding)
    bank.browser.type("[name=file]", str(path))
    bank.follow("form.settle button")


def mean(bank, column, meanings):
    """Says what values of a column mean."""
    section = f".values[data-column='{column}']"
    if not bank.texts(f"{section}[open]"):
        bank.browser.click(f"{section} summary")
    for value, meaning in meanings.items():
        bank.browser.click(f"{section} [data-value='{value}'] [value={meaning}]")


def answer(bank, **fields):
    """Fills in the questions about the file, and sends them."""
    for name, value in fields.items():
        bank.browser.script(
            "document.querySelector(`form.settle [name=${arguments[0]}]`).value = arguments[1]", name, value
        )
    bank.follow("form.settle button")


def apply(bank, verdicts):
    bank.follow("#apply")

    def has_ended():
        # Without scripts, the page doesn't reload itself.
        bank.browser.do("/refresh")
        return "Running" not in bank.browser.text("[role=status]")

    bank.until("the end of the plan", has_ended, 600)
    assert f"Finished. Applied {verdicts:,} of {verdicts:,}" in bank.browser.text(), bank.browser.text()


def check(bank, count, directory, shots, faint):
    """`count` is a multiple of 100."""
    browser, path = bank.browser, directory / "export.csv"
    charges = fill(bank, count)
    # The node compares this with cluster time, which can differ from this machine's clock. The form has whole seconds.
    as_of = datetime.fromisoformat(bank.call("get", f"order-{count - 1}", CANCEL)["since"]) + timedelta(seconds=1)
    exported = check_overview(bank, count, shots, faint)

    bank.follow("a.button[href^='/console/settle']")
    text = f"downstream_key,version,verdict\n{exported[0]['downstream_key']},{exported[0]['version']},completed\n"
    upload(bank, path, text)
    answer(bank, evidence="the ledger", content_type="text/plain", body="done")
    apply(bank, 1)
    assert bank.claim(exported[0]["key"])["answer"] == "completed"

    bank.open("settle", operation=CHARGES, since="2020-01-01T00:00")
    look(bank, shots, "settle", faint)
    text = f"id,reference\npo_1,{charges[0]}\npo_2,{charges[1]}\npo_3,somebody else's\n"
    upload(bank, path, text)
    look(bank, shots, "settle-questions", faint)
    browser.click("[name=ran]")
    mean(bank, "id", {"po_3": "ignored"})
    browser.click("[name=rest]")
    fields = {"evidence": "<b>the bank</b>", "status": "201", "body": '{"id":"{{id}}"}'}
    answer(bank, **fields, as_of=as_of.strftime("%Y-%m-%dT%H:%M:%S"), rows="4")
    assert "has 3 rows" in browser.text("[role=alert]")
    # Another file gets the same answers.
    browser.click("details:has([name=file]) summary")
    upload(bank, path, text + "po_4,1.2E+17\n")
    assert "Line 5: 1.2E+17" in browser.text("[role=alert]") and "free 0" in browser.text("#apply")
    look(bank, shots, "plan-problem", faint)

    bank.follow("#correct")
    browser.click("details:has([name=file]) summary")
    path.write_text(text)
    browser.type("[name=file]", str(path))
    answer(bank, rows="3")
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
