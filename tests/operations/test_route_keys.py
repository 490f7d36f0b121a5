"""The keys of routes and jobs: a cancel that races their request, the user's id in commands, and webhooks."""

import json

import pytest
from kit import Ledger, Relay, request, start_dev, start_mock, start_proxy


def cancelling_before_begin(node, operation):
    """The URL of a relay that cancels the key `k` once it is staged, before it passes on the next call."""
    record = {"record": {"operation": operation, "key": "k"}}

    def cancel(_):
        if node.api("get", record).get("phase") == "staged":
            node.api("cancel", record)

    relay = Relay(node.box, node.ports["client"])
    relay.cuts = cancel
    return relay.url


@pytest.mark.parametrize(("is_reachable", "status"), [(True, 410), (False, 409)])
def test_a_request_that_loses_to_a_cancel_gets_the_answer_of_its_retry(box, is_reachable, status):
    node, ledger = start_dev(box), Ledger(box)
    upstream = ledger.url if is_reachable else f"http://127.0.0.1:{box.port()}"
    route = f'[[proxy.route]]\nmatch = "POST /orders"\nexpired_status = {status}'
    proxy = start_proxy(box, cancelling_before_begin(node, "POST /orders"), upstream, route)
    first, retry = (request(f"{proxy}/orders", {}, headers={"idempotency-key": "k"}) for _ in range(2))
    assert (first.status, first.json()["effect"], first.json()) == (status, "none", retry.json())
    assert not ledger.effects


def test_a_cancelled_job_is_not_reported_as_a_success(box):
    endpoint = cancelling_before_begin(start_dev(box), "job")
    for _ in ("first", "retry"):
        ended = box.run("run", "job", "k", f"--endpoint={endpoint}", "--", "echo", "ran", status=1)
        assert (ended.stdout, ended.stderr) == ("", "semel: not run: the key was cancelled, so this job never runs\n")


@pytest.mark.parametrize("is_hashed", ["true", "false"])
def test_commands_take_the_id_of_a_routes_user(box, is_hashed):
    node = start_dev(box)
    node.api("policy/set", {"policy": {"effect_ms_max": 0}})
    statuses = iter([201, 201, 500, 500])
    upstream, _ = start_mock(box, lambda _: (next(statuses), "order"))
    principal = f'principal = {{ header = "x-user", hash = {is_hashed} }}'
    proxy = start_proxy(box, node.url, f"http://{upstream}", principal)
    for key, user in [("paid", "ann"), ("paid", "bob"), ("held", "ann"), ("freed", "ann")]:
        request(f"{proxy}/Orders/", {}, headers={"idempotency-key": key, "x-user": user})

    def semel(*arguments, user="ann", status=0):
        flags = [f"--principal={user}", f"--endpoint={node.url}", "--json"]
        return json.loads(box.run(*arguments, *flags, status=status).stdout)

    assert sorted(one["record"]["key"] for one in semel("list")["records"]) == ["freed", "held", "paid"]
    assert semel("get", "POST /orders", "paid", user="eve", status=1)["code"] == "not_found"
    assert semel("forget", "POST /orders", "paid")["state"] == "expired"
    assert semel("get", "POST /ORDERS/", "paid")["state"] == "expired"
    assert semel("get", "POST /orders", "paid", user="bob")["state"] == "completed"
    fence = semel("get", "POST /orders", "held")["fence"]
    assert semel("complete", "POST /orders", "held", f"--fence={fence}")["state"] == "completed"
    semel("resolve", "POST /orders", "freed", "--no-effect", "--evidence=no such order")
    assert "no such order" in semel("history", "POST /Orders/", "freed")["events"][-1]["detail"]
    assert semel("get", "POST /orders", "freed", status=1)["code"] == "not_found"


def test_a_record_with_the_exact_principal_comes_first(box):
    node = start_dev(box)
    hashed = "49915e0d7d4b402e3017d010bc1c0e83cac6c797d6c16e66340fe3268693a6a1"
    for principal in (hashed, "ann"):
        node.api("claim", {"record": {"operation": "pay", "key": "k", "principal": principal}, "request": 1})
        found = box.run("get", "pay", "k", "--principal=ann", f"--endpoint={node.url}", "--json").stdout
        assert json.loads(found)["record"]["principal"] == principal


@pytest.mark.parametrize("upgrade", ["read", "done"])
def test_no_webhook_runs_after_its_event_was_cancelled(box, upgrade):
    node, ledger = start_dev(box), Ledger(box)
    route = f'upgrade = "{upgrade}"\n[[proxy.route]]\nmatch = "POST /hooks"\npreset = "stripe-webhook"\nrelease = [400]'
    proxy = start_proxy(box, node.url, ledger.url, route)

    def deliver(event, subscriber="a"):
        response = request(f"{proxy}/hooks?app={subscriber}", {"id": event})
        return response.status, response.headers["idempotent-replayed"]

    def ask(verb, key, operation="POST /hooks"):
        answer = node.api(verb, {"record": {"operation": operation, "key": key}})
        return answer.get("state") or answer["detail"]

    # Before the first delivery, nothing shows that the route is a webhook's.
    assert ask("cancel", "early") == ask("cancel", "spelled", "POST /Hooks/") == "cancelled"
    assert {deliver(event, app) for event in ("early", "spelled") for app in "ab"} == {(200, None)}
    assert not ledger.effects

    assert [deliver("paid"), deliver("paid"), deliver("paid", "b")] == [(201, None), (201, "true"), (201, None)]
    for verb in ("cancel", "key-status"):
        assert "webhook" in ask(verb, "late")
        assert ask(verb, "paid") == "completed" or "webhook" in ask(verb, "paid")
    assert deliver("late") == (201, None)

    scope = next(one["record"]["key"] for one in node.api("list", {})["records"] if "late@" in one["record"]["key"])[4:]
    assert ask("cancel", f"late{scope}") == "completed"
    assert ask("cancel", f"later{scope}") == "cancelled"
    assert deliver("later") == (200, None)
