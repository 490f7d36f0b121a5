"""The forms with which a person decides on one request."""

import sys
from urllib.parse import parse_qs, urlencode, urlsplit

import pytest
from api.durable import Api, Call, interrupted
from deployed import sign_in
from forms import FIELDS
from kit import ROOT, request, start_cluster, start_dev, start_mock, start_proxy, token, until

sys.path.append(str(ROOT / "tests/recovery/faults"))
from calls import needing_a_person
from test_unknown_items import KEY, Mailing


@pytest.fixture
def api(box):
    return Api(start_dev(box))


@pytest.fixture
def shop(api, visit):
    return visit("default", api.node.url, f"http://{api.node.admin}")


def held_order(api, order):
    call = Call(api, "fulfil", labels={"order": order})
    call.fail_step("ship", may_have_acted=True)
    call.fail()
    return call


def batch_of(api, orders):
    batch, links = Call(api, "batch", supports=["calls"]), []
    for number, order in enumerate(orders):
        claim = batch.step_claim("semel.call", None, "retry", link={"call": order.record})
        claim["record"]["key"] += f"/{number}"
        grant = api("claim", **claim)
        assert "fence" in grant, grant
        links.append({"record": claim["record"], "fence": grant["fence"]})
    for link in links:
        api("suspend", **link)
    batch.fail()
    return batch


def form_of(order, kind="verdict"):
    return f"form.{kind}:has([name=subject][value$='order={order}'])"


def fill_verdict(shop, form, evidence):
    shop.browser.click(f"{form} [value=completed]")
    shop.browser.type(f"{form} [name=result]", '"parcel-9"')
    shop.browser.type(f"{form} [name=evidence]", evidence)


def test_two_forms_name_their_orders_and_keep_their_text(api, shop):
    first, second = held_order(api, "1101"), held_order(api, "1102")
    shop.open("record", **batch_of(api, [first, second]).record)
    for order in ("1101", "1102"):
        for part in ("legend", "button"):
            assert f"step ship of fulfil order={order}" in shop.browser.text(f"{form_of(order)} {part}")
        fill_verdict(shop, form_of(order), f"the carrier lists {order}")
    typed = shop.browser.script(FIELDS, form_of("1101"))
    shop.follow(f"{form_of('1102')} button")
    assert shop.browser.text("#done") == "Recorded for step ship of fulfil order=1102: it took effect."
    assert [call.read("ship")["state"] for call in (first, second)] == ["indeterminate", "completed"]
    assert shop.browser.script(FIELDS, form_of("1101")) == typed
    shop.browser.do("/refresh")
    assert shop.browser.script(FIELDS, form_of("1101")) == typed


def test_a_link_cannot_claim_that_something_was_recorded(api, shop):
    shop.open("record", **held_order(api, "7").record, done="Recorded for order 7", proof="0" * 32)
    assert not shop.texts("#done")


@pytest.mark.parametrize("has_script", [True, False])
def test_reserving_keeps_what_was_typed(api, shop, has_script):
    call, form = held_order(api, "7"), form_of("7")
    shop.browser.devtools("Emulation.setScriptExecutionDisabled", value=not has_script)
    shop.open("record", **call.record)
    fill_verdict(shop, form, "the carrier")
    shop.follow(f"{form} [formaction]")
    assert "reserved step ship of fulfil order=7" in shop.browser.text("#done")
    if has_script:
        shop.browser.do("/refresh")
        assert not shop.texts("[role=alert]")
    assert shop.browser.script(FIELDS, form)["evidence"] == "the carrier"
    shop.follow(f"{form} button")
    assert call.read("ship")["state"] == "completed"


def test_continue_on_an_old_page_lifts_no_newer_stop(api, shop):
    call = interrupted(api, labels={"order": "7"})
    api("stop", record=call.record, reason="a complaint")
    shop.open("record", **call.record)
    shop.browser.type("form.steer [name=reason]", "it is withdrawn")
    for verb in ("continue", "stop"):
        api(verb, record=call.record, reason="fraud")
    shop.follow("[value=continue]")
    assert "somebody has stopped it" in shop.browser.text("[role=alert]")
    assert "order=7" in shop.browser.text("#typed") and "it is withdrawn" in shop.browser.text("#typed")
    assert call.read()["held"] == "stopped"


def test_a_stopped_inner_call_is_offered_continue(api, shop):
    inner, form = interrupted(api, "fulfil", labels={"order": "1102"}), form_of("1102", "steer")
    batch = batch_of(api, [inner])
    api("stop", record=inner.record, reason="fraud")
    shop.open("record", **batch.record)
    assert shop.browser.text(f"{form} button") == "Continue fulfil order=1102"
    shop.browser.type(f"{form} [name=reason]", "it is no fraud")
    shop.follow(f"{form} button")
    assert "held" not in inner.read()
    assert parse_qs(urlsplit(shop.browser.do("/url", method="GET")).query)["key"] == [batch.key]


def test_a_routes_response_is_checked_and_has_a_location(api, shop, box):
    def send():
        return request(f"{proxy}/orders", {}, headers={"idempotency-key": "order-7"})

    def enter(**fields):
        for name, text in fields.items():
            shop.browser.do(f"/element/{shop.browser.find(f'form.verdict [name={name}]')}/clear")
            shop.browser.type(f"form.verdict [name={name}]", text)
        shop.follow("form.verdict button")
        return " ".join(shop.texts("[role=alert]"))

    proxy = start_proxy(box, api.node.url, f"http://{start_mock(box, lambda _: None)[0]}")
    send()
    [held] = until(lambda: api("list", state="indeterminate")["records"], "the held request")
    shop.open("record", **{name: held["record"][name] for name in ("operation", "key")})
    shop.browser.click("[value=completed]")
    assert "HTTP status" in enter(status="2011", location="/orders/7", body='{"order":7', evidence="the database")
    assert "not JSON" in enter(status="201")
    assert not enter(body='{"order":7}')
    replay = send()
    assert (replay.status, replay.json(), replay.headers["location"]) == (201, {"order": 7}, "/orders/7")


def test_a_second_person_confirms_only_the_proposal_that_they_saw(box, visit):
    def propose(result):
        fields = name | {"version": call.read("ship")["version"], "verdict": "completed", "result": result}
        page = request(f"{desk.console}/console/record?{urlencode(name)}", headers=headers).text
        csrf = page.partition('name="csrf" value="')[2].partition('"')[0]
        return post("resolve", **fields, evidence="the carrier", csrf=csrf).status

    def post(path, **fields):
        return request(f"{desk.console}/console/{path}", urlencode(fields).encode(), headers=headers)

    [node] = start_cluster(box, 1, "console.two_person = true")
    call, desk = held_order(Api(node, token("acme")), "1102"), visit("acme", node.url, f"http://{node.admin}")
    name, headers = call.name_of("ship"), {"origin": desk.console, "content-type": "application/x-www-form-urlencoded"}
    grant = {"tenant": "acme", "permissions": ["reconcile"], "operations": ["*"]}
    colleague = node.api("token/create", grant, "admin")["token"]
    headers["cookie"] = post("session", token=colleague).headers["set-cookie"].split(";")[0]
    assert propose('"parcel-1"') == 303
    desk.open("record", **call.record)
    sign_in(desk, token("acme"))
    assert "step ship of fulfil order=1102" in desk.browser.text("[value=confirm]")
    assert propose('"parcel-2"') == 303
    desk.follow("[value=confirm]")
    assert "was replaced" in desk.browser.text("[role=alert]") and call.read("ship")["state"] == "indeterminate"
    desk.open("record", **call.record)
    desk.follow("[value=confirm]")
    assert "order=1102" in desk.browser.text("#done") and call.read("ship")["state"] == "completed"


@pytest.mark.parametrize("decision", ["run_items", "hold_items"])
def test_a_mailings_unknown_items_are_run_or_held(box, visit, decision):
    mailing, form = Mailing(box, 40), f"form.steer:has([value={decision}])"
    lost = mailing.lose_disks(10, 5)
    desk = visit("acme", mailing.node.url, f"http://{mailing.node.admin}")
    desk.open("record", **mailing.call()["record"])
    sign_in(desk, token("acme"))
    assert f"unknown items of newsletter {KEY}" in desk.browser.text(f"{form} button")
    desk.browser.type(f"{form} [name=reason]", "the backup is old")
    if decision == "run_items":
        assert not desk.browser.script("return document.querySelector(arguments[0]).checkValidity()", form)
        desk.browser.click(f"{form} [name=may_repeat]")
    desk.follow(f"{form} button")
    assert not desk.texts("[role=alert]"), desk.browser.text()
    if decision == "run_items":
        assert mailing.result() == 40 and mailing.repeats() == lost
    else:
        until(lambda: len(needing_a_person(mailing.node)) == 30, "the held items")
        assert len(mailing.sent) == 10 + len(lost)
