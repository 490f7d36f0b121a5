"""Signed deliveries, which the handler verifies with each sender's official library."""

import pytest
import senders
from kit import until
from upstream import is_replay, post, reply

PRESETS = {
    "stripe": "stripe-webhook",
    "standard": "standard-webhooks",
    "github": "github-webhook",
    "shopify": "shopify-webhook",
    "slack": "slack-events",
    "twilio": "twilio",
}
ROUTES = "".join(
    f'[[proxy.route]]\nmatch = "POST /hooks/{path}"\npreset = "{name}"\nrelease = [400]\n'
    for path, name in PRESETS.items()
)
RETRYING = 'on_failure = "retry"\n' + ROUTES
GENERIC = '[[proxy.route]]\nmatch = "POST /billing"\npreset = "webhook"\nrelease = [400]\n'
# Their libraries come from npm, which takes long to install.
NODE_SENDERS = [pytest.param(name, marks=pytest.mark.slow) for name in ("github", "shopify", "shopify_events")]


@pytest.fixture(params=["stripe", "standard", "slack", "twilio", *NODE_SENDERS])
def sender(request):
    return request.param


@pytest.fixture
def handler(request, sender):
    if not sender.startswith(("github", "shopify")):
        return request.getfixturevalue("gunicorn")
    request.getfixturevalue("node_packages")
    return request.getfixturevalue("node")


@pytest.fixture
def deliver(proxy, handler, sender, key):
    def deliver(attempt=1, *, event=key, settings=RETRYING, host="shop.example", query="", auth=None, **fields):
        target = f"/hooks/{sender.partition('_')[0]}{query}"
        headers, body = getattr(senders, sender)(senders.Delivery(f"http://{host}{target}", event, attempt, **fields))
        headers = {"Content-Type": "application/json", "Host": host, **headers}
        url = proxy(handler.url, settings) + target
        response = post(url, None, headers, data=body.encode(), auth=auth, allow_redirects=False)
        return "replay" if response.status_code == 200 and is_replay(response) else response.status_code

    return deliver


def test_each_event_is_verified_and_handled_once(deliver, handler, key):
    events = [f"{key}-a", f"{key}-b"]
    assert [deliver(attempt, event=event) for attempt in (1, 2) for event in events] == [200] * 2 + ["replay"] * 2
    assert all(event in call["body"] for event, call in zip(events, handler.calls, strict=True))


def test_a_badly_signed_delivery_does_not_block_the_real_one(deliver, handler):
    assert [deliver(secret="whsec_d3Jvbmcgb25l"), deliver()] == [400, 200]
    assert len(handler.calls) == 1


def test_each_endpoint_gets_the_event_once(deliver, handler):
    endpoints = [{}, {"host": "b.example"}, {"query": "?account=a"}, {"query": "?account=b"}, {"auth": ("b", "pw")}]
    assert [deliver(attempt, **endpoint) for attempt in (1, 2) for endpoint in endpoints] == [200] * 5 + ["replay"] * 5
    assert len(handler.calls) == 5


@pytest.mark.parametrize("sender", ["slack", *NODE_SENDERS])
def test_each_subscription_of_one_url_gets_the_event_once(deliver, handler):
    assert [deliver(attempt, subscription=each) for attempt in (1, 2) for each in "12"] == [200] * 2 + ["replay"] * 2
    assert len(handler.calls) == 2


@pytest.mark.parametrize("sender", ["stripe"])
def test_a_replica_s_address_and_a_retry_counter_name_no_subscriber(deliver):
    assert [deliver(n, host=f"127.0.0.{n}:808{n}", query=f"?attempt={n}") for n in (1, 2)] == [200, "replay"]


def test_an_event_arrives_once_a_redirect_is_repaired(deliver, handler):
    handler.script(*(reply(status, headers={"Location": "/login"}) for status in (301, 302)), reply())
    assert [deliver(attempt) for attempt in (1, 2, 3, 4)] == [301, 302, 200, "replay"]


def test_a_redelivery_after_a_failure_has_its_own_signature_and_password(deliver, handler):
    handler.script(reply(500), reply())
    assert [deliver(attempt, auth=("shop", f"password-{attempt}")) for attempt in (1, 2, 3)] == [500, 200, "replay"]
    assert len(handler.calls) == 2


def test_start_up_says_when_nothing_settles_a_failed_delivery(servers, proxy, gunicorn):
    held, retrying = proxy(gunicorn.url, ROUTES), proxy(gunicorn.url, RETRYING)
    assert all(post(f"{url}/ready", None).ok for url in (held, retrying))
    assert "on_failure" in servers.log(held)
    assert "on_failure" not in servers.log(retrying)


@pytest.mark.parametrize("sender", ["stripe"])
def test_deliveries_need_no_principal_or_tenant_of_the_api_beside_them(proxy, handler, deliver, key):
    settings = 'principal = { header = "X-User" }\ntenant = { header = "X-Tenant" }\n' + RETRYING
    assert [deliver(attempt, settings=settings) for attempt in (1, 2)] == [200, "replay"]
    assert post(proxy(handler.url, settings) + "/orders", key).status_code == 400


def test_any_sender_s_late_duplicate_is_acknowledged(proxy, gunicorn, key):
    url = proxy(gunicorn.url, GENERIC + 'key_from = { json = "/id" }\nreplay_s = 1') + "/billing"
    assert post(url, None, json={"id": key}).json() == {"id": "first"}
    until(lambda: b"first" not in post(url, None, json={"id": key}).content, "the replay window to end")
    assert post(url, None, json={"id": key, "attempt": 9}).status_code == 200
    assert len(gunicorn.calls) == 1


def test_a_batch_cannot_be_keyed_on_its_first_event(proxy, gunicorn, key):
    with pytest.raises(AssertionError, match="points into a batch.*consume"):
        proxy(gunicorn.url, GENERIC + 'key_from = { json = "/0/id" }')
    url = proxy(gunicorn.url, GENERIC + 'key_from = { json = "/id" }') + "/billing"
    refused = post(url, None, json=[{"id": key}, {"id": "second"}])
    assert (refused.status_code, gunicorn.calls) == (400, [])
    assert "consume" in refused.text


@pytest.mark.parametrize("sender", ["standard"])
def test_a_signed_header_that_is_the_key_reaches_the_handler(deliver, handler):
    settings = '[[proxy.route]]\nmatch = "POST /hooks/standard"\nkey_headers = ["webhook-id"]'
    assert [deliver(settings=settings) for _ in range(2)] == [200, "replay"]
    assert len(handler.calls) == 1
