"""Recovery through `semel proxy` and `semel reconcile`. `gunicorn` is the service, `node` its resolver."""

import base64
import json
import time
from datetime import datetime

import pytest
from kit import PROXY_FLAGS, SEMEL, Sandbox, request, start_dev, start_proxy, until
from upstream import is_replay, post, reply

RESEND = 'on_failure = "resend"\nresend_for = "24h"'
COMPLETED = {"verdict": "completed", "evidence": "found", "outcome": {"status": 201, "body_text": "resolved"}}
NO_EFFECT = {"verdict": "no_effect", "evidence": "not found"}


def answer_always(resolver, verdict):
    resolver.script(*[reply(body=verdict)] * 500)


def questions(resolver):
    return [json.loads(call["body"]) for call in resolver.calls]


def get(store, operation, key):
    return request(f"{store}/v1/get", {"record": {"operation": operation, "key": key}}).json()


def is_due(record):
    times = [record.get("check_again_at"), (record.get("investigation") or {}).get("deadline")]
    return all(datetime.fromisoformat(at).timestamp() < time.time() for at in times if at)


def set_policy(store, operation, **policy):
    response = request(f"{store}/v1/policy/set", {"operation": operation, "policy": policy})
    assert response.status == 200, response.text


def leave_open(semel, key, **options):
    semel.call("suspend", key, fence=semel.claim(key, **options)["fence"], in_flight=True)


@pytest.mark.parametrize("preset", ["", 'preset = "github-webhook"\nrelease = [400]', 'preset = "json-rpc"'])
@pytest.mark.parametrize(("status", "headers"), [(408, {}), (500, {}), (503, {}), (503, {"X-Should-Retry": "true"})])
def test_every_failure_is_in_flight(proxy, gunicorn, store, key, resolve_no_effect, preset, status, headers):
    gunicorn.script(reply(status, headers=headers))
    url = proxy(gunicorn.url, f'[[proxy.route]]\nmatch = "POST /pay"\n{preset}')
    assert post(f"{url}/pay", key, {"X-GitHub-Delivery": key}, json={}).status_code == status
    # A webhook's key is stored as ID@SCOPE.
    listed = request(f"{store}/v1/list", {"operation": "POST /pay", "page_size": 1000}).json()["records"]
    [stored] = [one["record"]["key"] for one in listed if one["record"]["key"].startswith(key)]
    assert resolve_no_effect("POST /pay", stored) == "owner_may_act"


@pytest.mark.parametrize("settings", ['on_failure = "retry"', RESEND])
@pytest.mark.parametrize("path", ["/pay", "/Pay/"])
def test_a_refused_retry_does_not_free_the_key(proxy, gunicorn, key, settings, path):
    gunicorn.script(reply(500), reply(401), reply(201))
    url = proxy(gunicorn.url, f'[[proxy.route]]\nmatch = "POST /pay"\n{settings}')
    sent = [(path, 1), (path, 1), (path, 2), ("/pay", 2), (path, 1)]
    assert [post(url + path, key, json=amount).status_code for path, amount in sent] == [500, 401, 422, 422, 201]


@pytest.mark.parametrize("failure", [reply(500), reply(504), reply(drop=0)])
@pytest.mark.parametrize("settings", [RESEND, "", 'on_failure = "receipt"'], ids=["route", "policy", "receipt"])
def test_resend_and_receipt_invite_a_retry_that_runs_at_once(proxy, gunicorn, store, key, settings, failure):
    if not settings:
        set_policy(store, f"POST /{key}", on_failure="resend", resend_for_s=86400)
    gunicorn.script(failure, reply(201))
    failed, retried, replayed = (post(f"{proxy(gunicorn.url, settings)}/{key}", key) for _ in range(3))
    assert (failed.headers.get("X-Should-Retry"), failed.headers.get("Retry-After", "0")) == ("true", "0")
    assert (retried.status_code, is_replay(replayed)) == (201, True)
    first, second = (call["headers"] for call in gunicorn.calls)
    assert first["semel-downstream-uuid"] == second["semel-downstream-uuid"]
    assert (first["semel-recovering"], second["semel-recovering"], second["semel-attempt"]) == ("false", "true", "2")


@pytest.mark.parametrize(
    ("flags", "status"), [(["--on-failure=resend", "--resend-for=24h"], 201), ([], 409)], ids=["resend", "default"]
)
def test_only_on_failure_repeats_the_request_of_a_killed_proxy(box, gunicorn, store, key, background, flags, status):
    set_policy(store, f"POST /{key}", lease_ms_default=2000)
    gunicorn.script(reply(hold=0), reply(201))
    address = f"127.0.0.1:{box.port()}"
    addresses = [f"--listen={address}", f"--endpoint={store}", f"--upstream={gunicorn.url}"]
    doomed = box.spawn("doomed", SEMEL, "proxy", *addresses, *PROXY_FLAGS, *flags)
    doomed.until(lambda: request(f"{address}/page"), "the proxy to listen")
    background(post, f"http://{address}/{key}", key)
    gunicorn.wait_for_call()
    doomed.kill()
    replica = start_proxy(box, store, gunicorn.url, "", *flags)
    assert post(f"{replica}/{key}", key, {"Prefer": "wait=20"}).status_code == status
    assert len(gunicorn.calls) == (2 if flags else 1)


def test_a_window_that_the_store_refuses_is_not_the_clients_fault(proxy, gunicorn, key):
    response = post(proxy(gunicorn.url, RESEND.replace("24h", "10s")) + "/pay", key)
    assert (response.status_code, "resend_for_s" in response.text, gunicorn.calls) == (503, True, [])


@pytest.mark.parametrize(
    ("path", "host", "flags"),
    [("/payouts", "shop.test", []), ("/orders", "bank.test", []), ("/orders", "shop.test", ["--service=bank"])],
)
def test_a_sidecar_with_the_same_settings_asks_only_about_its_own_records(box, gunicorn, node, path, host, flags):
    semel, settings = start_dev(box), f'resolver_url = "{node.url}/resolve"'
    gunicorn.script(reply(500), reply(500), reply(201))
    with Sandbox(box.dir) as earlier:
        post(start_proxy(earlier, semel.url, gunicorn.url, settings, *flags) + path, "foreign", {"Host": host})
        post(start_proxy(earlier, semel.url, gunicorn.url, settings) + "/orders", "replica", {"Host": "shop.test"})
    until(lambda: is_due(get(semel.url, f"POST {path}", "foreign")), "the foreign key to be due")
    answer_always(node, COMPLETED)
    url = start_proxy(box, semel.url, gunicorn.url, settings)
    assert post(f"{url}/orders", "new", {"Host": "shop.test"}).status_code == 201
    until(lambda: get(semel.url, "POST /orders", "replica")["state"] == "completed", "the replica's key to settle")
    assert {question["record"]["key"] for question in questions(node)} == {"replica"}
    assert "may belong to another service" in box.log(url)
    # A retry shows whose record it is, unless the record names another service.
    assert post(url + path, "foreign", {"Host": host}).status_code == (409 if flags else 201)


def test_the_resolver_gets_the_kept_request_without_credentials(box, gunicorn, node):
    gunicorn.script(reply(500))
    answer_always(node, COMPLETED)
    flags = ["--service=shop", "--keep-request", "--keep-anonymous", "--keep-header=X-Locale"]
    url = start_proxy(box, start_dev(box).url, gunicorn.url, f'{RESEND}\nresolver_url = "{node.url}/resolve"', *flags)
    assert post(f"{url}/pay", "large", data=b"x" * 50_000).status_code == 413
    post(f"{url}/pay?a=%20&api_key=secret&b", "k", {"Authorization": "Bearer secret", "X-Locale": "de"}, json=7)
    question, [call] = until(lambda: questions(node), "a question")[0], gunicorn.calls
    headers, body = {"content-type": "application/json", "x-locale": "de"}, base64.b64encode(b"7").decode()
    sent = {"method": "POST", "url": "/pay?a=%20&b", "headers": headers, "body": body}
    assert question["request"] == {**sent, "authenticated": False, "omitted": ["api_key"]}
    assert (question["service"], question["on_failure"], question["resend_ms_left"] > 0) == ("shop", "resend", True)
    assert question["downstream_uuid"] == call["headers"]["semel-downstream-uuid"]


def test_reconcile_selects_records_by_service(box, node):
    semel = start_dev(box)
    leave_open(semel, "none")
    for service in ("shop", "bank", "proxy:1"):
        leave_open(semel, service, service=service)
    for flags, keys in [
        (["--operation=pay"], {"none", "proxy:1"}),
        (["--service=shop", "--operation=pay"], {"shop"}),
        (["--service=shop", "--adopt"], {"shop", "none"}),
        (["--service=*"], {"none", "shop", "bank", "proxy:1"}),
    ]:
        answer_always(node, {"verdict": "unknown"})
        done = box.run("reconcile", f"--endpoint={semel.url}", f"--url={node.url}/resolve", "--once", *flags)
        assert {question["record"]["key"] for question in questions(node)} == keys
        assert (f"skipped {4 - len(keys)} open" in done.stderr) == (len(keys) < 4)


def test_a_missing_receipt_frees_only_the_record_that_promised_one(box, node):
    semel = start_dev(box)
    semel.call("suspend", "plain", fence=semel.claim("plain")["fence"])
    leave_open(semel, "promised", on_failure="receipt")
    for basis, totals in [("receipt", "1 no_effect, 1 resolver_failed"), ("adopted_receipt", "1 no_effect")]:
        assert semel.call("get", "plain")["state"] == "indeterminate"
        answer_always(node, NO_EFFECT | {"basis": basis})
        flags = [f"--endpoint={semel.url}", f"--url={node.url}/resolve", "--service=*", "--once"]
        assert totals in box.run("reconcile", *flags).stderr


@pytest.mark.slow
def test_repeated_questions_are_limited_and_do_not_delay_new_records(box, node):
    semel = start_dev(box)
    answer_always(node, {"verdict": "unknown"})
    for number in range(100):
        leave_open(semel, f"old-{number}")
    time.sleep(5)  # Younger records are exempt.
    started = time.monotonic()
    flags = [f"--endpoint={semel.url}", f"--url={node.url}/resolve", "--service=*", "--rate=2", "--max-backoff=1s"]
    box.spawn("reconcile", SEMEL, "reconcile", *flags)
    until(lambda: len(node.calls) >= 110, "repeated questions")
    leave_open(semel, "new")
    keys = until(lambda: "new" in (keys := [one["record"]["key"] for one in questions(node)]) and keys, "the new key")
    assert keys.index("new") - 100 <= min(2 + 2 * (time.monotonic() - started), 99)
    assert len(semel.call("history", keys[100])["events"]) == len(semel.call("history", "old-99")["events"])
