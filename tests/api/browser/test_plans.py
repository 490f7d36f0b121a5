"""Settling from a file in a real browser: the questions about a file, and the plans that they lead to."""

import base64
import signal
import sys
from contextlib import suppress
from datetime import UTC, datetime

import pytest
from deployed import sign_in
from kit import ROOT, Node, form, leader_of, start_cluster, start_dev, token, until, write_tokens
from records import CHARGES
from settling import answer, apply, mean, upload

sys.path.insert(0, str(ROOT / "clients/python/src"))
import semel

PAYMENTS = """Payments of ACME Ltd
id,Created (UTC),Amount,Currency,Status,Refunded,Description,order_id (metadata)
ch_1,2027-01-09 10:00,"1,200.00",eur,Paid,false,Order,1101
ch_2,2027-01-09 10:01,15.00,eur,Paid,false,Order,1102
ch_3,2027-01-09 10:02,15.00,eur,Paid,true,Order,1103
ch_4,2027-01-09 10:03,20.00,eur,"Pending, in review",false,Order,1104
fee_1,2027-01-09 10:04,-0.30,eur,Fee,false,Card fee,
"""
#: A property of each visible element that a selector finds.
VISIBLE = """
return [...document.querySelectorAll(arguments[0])].filter(e => e.checkVisibility()).map(e => e[arguments[1]])
"""
WITHDRAW = """
const body = new URLSearchParams(new FormData(document.querySelector('.withdraw')))
return fetch('/console/withdraw', { method: 'POST', body }).then(answer => answer.status)
"""
STATUSES = {"Paid": "ran", "Pending, in review": "held", "Fee": "ignored"}


def hold_orders(shop):
    shop.ask(f"{shop.node}/v1/policy/set", {"tenant": shop.name, "policy": {"effect_ms_max": 0}})
    for order in range(1101, 1106):
        shop.suspend(f"cart-{order}", labels={"order": str(order)})


@pytest.fixture
def shop(box, visit):
    node = start_dev(box)
    return visit("shop", node.url, f"http://{node.admin}")


def without_scripts(browser):
    browser.devtools("Emulation.setScriptExecutionDisabled", value=True)


def visible_fields(browser):
    return sorted(set(browser.script(VISIBLE, "form.settle [name]", "name")))


def answer_about_payments(shop, **fields):
    shop.browser.click("[name=match]")
    mean(shop, "Status", STATUSES)
    answer(shop, **{"status": "201", "body": '{"id":"{{id}}"}', "evidence": "the provider"} | fields)


def test_a_payment_export_takes_two_submissions_without_scripts(box, shop):
    hold_orders(shop)
    without_scripts(browser := shop.browser)
    shop.open("settle")
    assert visible_fields(browser) == ["file"]
    # The node refuses a period that ends after the upload, and the form has whole seconds.
    held_at = datetime.now(UTC)
    now = until(lambda: (now := datetime.now(UTC).replace(microsecond=0)) > held_at and now, "the next second")
    upload(shop, box.dir / "payments.csv", PAYMENTS)
    assert "Pending, in review" in browser.text("#columns") and "--" not in browser.text()
    assert "has the label order of a request POST /v1/charges. It names 4 of the 5" in browser.text("#match")
    assert visible_fields(browser) == [
        "body",
        "content_type",
        "evidence",
        "location",
        "match",
        "no_body",
        "ran",
        "status",
    ]
    assert not browser.script("return [...document.querySelectorAll('.values select')].some(e => e.value)")

    mean(shop, "Refunded", {"true": "held"})
    browser.click("#period summary")
    browser.click("[name=rest]")
    period = {"since": "2020-01-01T00:00", "as_of": now.strftime("%Y-%m-%dT%H:%M:%S"), "rows": "5"}
    answer_about_payments(shop, location="/charges/{{id}}", **period)
    assert browser.text("h1 + p").startswith("Planned: 2 completed, 1 freed to run again, 2 left held."), browser.text()
    assert "--" not in browser.script("return document.querySelector('main').textContent")
    assert shop.texts("#freed a") == [f"{CHARGES} order=1105 (cart-1105)"]
    assert shop.texts("#freed [data-name='Version seen']") == [shop.call("get", "cart-1105")["version"]]
    apply(shop, 3)
    outcome = shop.claim("cart-1102")["outcome"]
    replayed = outcome["status"], outcome["headers"]["location"], base64.b64decode(outcome["body"])
    assert replayed == (201, "/charges/ch_2", b'{"id":"ch_2"}')
    assert [shop.claim(f"cart-{order}")["answer"] for order in (1103, 1104, 1105)] == ["indeterminate"] * 2 + ["new"]


def test_a_mailings_export_takes_two_submissions_and_needs_no_result(box, shop):
    users = [f"user{number}@example.com" for number in range(60)]

    def send(user, _):
        if user in users[::2]:
            raise TimeoutError

    with semel.Client(shop.node, tenant=shop.name) as client, suppress(semel.Pending):
        client.durable("newsletter")(lambda steps: list(steps.each("mail", send, users, id=str)))(
            key="may", principal="ann"
        )
    events = ["delivered"] * 58 + ["bounced"] * 2
    text = "campaign;recipient;event\n" + "".join(
        f"may;{user};{event}\n" for user, event in zip(users, events, strict=True)
    )
    without_scripts(browser := shop.browser)
    shop.open("settle")
    upload(shop, box.dir / "events.csv", text)
    assert "Column recipient has the id of an item of mail in newsletter. It names 30 of the 30" in browser.text(
        "#match"
    )
    assert visible_fields(browser) == ["evidence", "match", "ran"]
    browser.click("[name=match]")
    mean(shop, "event", {"delivered": "ran", "bounced": "held"})
    answer(shop, evidence="the mail provider")
    assert "item mail/user0@example.com of newsletter may" in shop.texts("#completed a")
    apply(shop, 29)


def test_all_errors_come_at_once_beside_their_fields_and_nothing_is_lost(box, shop):
    hold_orders(shop)
    without_scripts(browser := shop.browser)
    shop.open("settle")
    upload(shop, box.dir / "payments.csv", PAYMENTS)
    browser.click("[name=match]")
    mean(shop, "Status", {"Paid": "ran"})
    browser.click("#period summary")
    browser.click("[name=rest]")
    typed = {"status": "2011", "body": '{"id": "{{id}}"', "as_of": "2999-01-01T00:00", "rows": "9", "label": "order"}
    answer(shop, **typed)
    fields = ["values-4", "status", "body", "evidence", "since", "as_of", "rows", "label"]
    assert browser.script(VISIBLE, "form .error", "id") == [f"error-{field}" for field in fields]
    assert len(shop.texts("[role=alert] li")) == 8 and "--" not in browser.text()
    assert "Pending, in review" in browser.text("#error-values-4")
    sent = browser.script("return Object.fromEntries(new FormData(document.querySelector('form.settle')))")
    assert sent.items() >= (typed | {"rest": "1"}).items() and sent["match"]
    browser.click("[name=rest]")
    answer_about_payments(shop, as_of="", rows="", label="")
    assert "3 completed" in browser.text("#headline")


def test_a_file_in_another_encoding_is_kept_while_the_form_asks_for_that(box, shop):
    hold_orders(shop)
    shop.open("settle")
    upload(shop, box.dir / "zahlungen.csv", "Auftrag;Betrag;Stand\n1101;1,50;ausgeführt\n", encoding="cp1252")
    assert "Line 2" in shop.browser.text("#error-encoding") and "--" not in shop.browser.text()
    answer(shop, encoding="windows-1252")
    assert "ausgeführt" in shop.browser.text("#columns")


def test_a_correction_starts_with_the_plans_answers_and_withdraws_it(box, shop):
    hold_orders(shop)
    browser = shop.browser
    shop.open("settle")
    upload(shop, box.dir / "payments.csv", PAYMENTS)
    answer_about_payments(shop)
    wrong = browser.do("/url", method="GET")
    shop.follow("#correct")
    mean(shop, "Refunded", {"true": "held"})
    answer(shop)
    assert "2 completed" in browser.text("#headline") and "Refunded is true" in browser.text("#inputs")
    assert not shop.texts(".rival")
    browser.go(wrong)
    assert "Withdrawn" in browser.text("[role=status]") and not shop.texts("#apply")


def test_a_plan_waits_for_its_second_person_until_it_is_withdrawn(box, browser, visit):
    write_tokens(box, "acme")
    [node] = form([Node(box, config="console.two_person = true").start()])
    grant = {"tenant": "acme", "permissions": ["reconcile"], "operations": ["*"]}
    ann, bob = (node.api("token/create", grant | {"note": name}, "admin")["token"] for name in ("Ann", "Bob"))
    node.call("suspend", "order-1", fence=node.claim("order-1")["fence"])
    desk = visit("acme", node.url, f"http://{node.admin}")
    desk.open("settle", operation="pay")
    sign_in(desk, ann)
    upload(desk, box.dir / "bank.csv", "reference\norder-1\n")
    questions = browser.do("/url", method="GET")
    browser.click("[name=ran]")
    plans = []
    for number in range(5):
        answer(desk, body="{}", evidence=f"attempt {number}")
        plans.append(browser.do("/url", method="GET"))
        if number < 4:
            assert "A second person must apply" in browser.text() and len(desk.texts(".rival")) == number
            browser.go(questions)
    assert "withdraw one" in browser.text("[role=alert]")
    assert browser.script("return document.querySelector('#evidence').value") == "attempt 4"
    rows = desk.texts("#plans tbody tr")
    assert [f"attempt {3 - at}" in row and "Ann" in row and " UTC" in row for at, row in enumerate(rows)] == [True] * 4
    desk.follow("#plans .withdraw button")
    browser.go(questions)
    answer(desk)
    assert "attempt 4" in browser.text("#inputs")

    desk.follow("nav [action$=sign-out] button")
    sign_in(desk, bob)
    browser.go(questions)
    assert "no longer has the file" in browser.text() and "order-1" not in browser.text("form.settle")
    # Somebody withdraws a plan while its page is open.
    browser.go(plans[1])
    assert browser.script(WITHDRAW) == 200
    desk.follow("#apply")
    assert "Bob" in browser.text("[role=alert]") and "has withdrawn" in browser.text("[role=alert]")
    browser.go(plans[0])
    assert "is newer" in browser.text(".rival")
    apply(desk, 1)
    assert "attempt 0" in str(node.call("history", "order-1"))


@pytest.mark.slow
def test_a_plan_whose_leader_dies_says_what_is_known_and_resumes(box, browser, visit):
    nodes = start_cluster(box, config="raft.election_ms_max = 4000")
    for key in (keys := [f"order-{number}" for number in range(40)]):
        nodes[0].call("suspend", key, fence=nodes[0].claim(key)["fence"])
    leader = leader_of(nodes)
    survivor, third = (node for node in nodes if node is not leader)
    desk = visit("acme", survivor.url, f"http://{survivor.admin}")
    desk.open("settle", operation="pay")
    sign_in(desk, token("acme"))
    upload(desk, box.dir / "bank.csv", "\n".join(["reference", *keys, ""]))
    browser.click("[name=ran]")
    answer(desk, body="{}", evidence="the bank")
    third.kill()
    # The verdicts are on their way to the leader when it dies.
    leader.process.send_signal(signal.SIGSTOP)
    desk.follow("#apply")
    leader.kill()
    desk.until("interruption", lambda: "Resume is safe" in browser.text("[role=status]"))
    assert desk.texts("#apply") == ["Resume"] and "Applied 40 of" not in browser.text()
    for node in [node.start() for node in (leader, third)] + [survivor]:
        node.wait_ready()
    apply(desk, 40)
