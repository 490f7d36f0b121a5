"""gunicorn and Node's HTTP server behind the proxy."""

import gzip
import subprocess
import zlib

import pytest
import requests
from kit import PROXY_FLAGS, SEMEL, WAIT_S, until
from upstream import is_replay, post, reply

ROUTES = """
[[proxy.route]]
match = "POST /orders"
key = "required"
[[proxy.route]]
match = "POST /orders/:id/pay"
key = "required"
[[proxy.route]]
match = "POST /slow"
upstream_timeout_s = 1
"""


@pytest.mark.parametrize(
    ("path", "failure", "status"), [("/slow", reply(hold=0), 504), ("/orders", reply(drop=0), 502)]
)
def test_a_key_is_not_freed_while_its_handler_may_run(proxy, upstream, key, resolve_no_effect, path, failure, status):
    upstream.script(failure)
    url = proxy(upstream.url, ROUTES) + path
    assert post(url, key).status_code == status
    upstream.wait_for_call()
    assert resolve_no_effect(f"POST {path}") == "owner_may_act"
    assert post(url, key).json()["code"] == "outcome_indeterminate"
    assert len(upstream.calls) == 1


@pytest.mark.parametrize("spelling", ["/orders/", "/Orders", "//orders", "/orders;v=1", "/orders.json"])
@pytest.mark.parametrize("order", [list, reversed])
def test_no_spelling_of_a_path_escapes_its_route(proxy, node, key, spelling, order):
    url = proxy(node.url, ROUTES)
    first, second = order(["/orders", spelling])
    assert post(url + first, key).ok
    retry = post(url + second, key)
    assert is_replay(retry) or retry.status_code == 422
    assert post(url + spelling, None).status_code == 400
    assert [call["target"] for call in node.calls] == [first]


def test_a_route_in_express_syntax_applies(proxy, node):
    assert post(f"{proxy(node.url, ROUTES)}/orders/7/pay", None).status_code == 400
    assert node.calls == []


@pytest.mark.parametrize("header", ["Authorization", "Cookie", "X-Api-Key"])
def test_only_the_same_credentials_get_the_replay(proxy, gunicorn, key, header):
    url = f"{proxy(gunicorn.url)}/orders"
    statuses = [post(url, key, {header: value}).status_code for value in ("s=a", "s=b", None, "s=a")]
    assert statuses == [200, 422, 422, 200]
    assert len(gunicorn.calls) == 1


def test_a_hashed_principal_separates_users_without_storing_their_tokens(proxy, gunicorn, store, key):
    url = proxy(gunicorn.url, 'principal = { header = "Authorization", secret = true }')
    gunicorn.script(reply(body={"id": "x"}), reply(body={"id": "y"}))
    for user in "xyxy":
        assert post(f"{url}/private", key, {"Authorization": f"Bearer {user * 300}"}).json() == {"id": user}
    listed = requests.post(f"{store}/v1/list", json={"operation": "POST /private"}, timeout=WAIT_S).text
    assert listed.count(key) == 2
    assert "x" * 20 not in listed


def test_the_request_arrives_as_sent_and_replays_in_another_encoding(proxy, upstream, key):
    url, target = proxy(upstream.url), "/orders?b=x+y&a=%2F"
    body = gzip.compress(b'{"b": 1.0, "a": "\\u00e9"}')
    headers = {"content-type": "application/json", "content-encoding": "gzip", "x-note": "a,  b"}
    assert post(url + target, key, {**headers, "expect": "100-continue"}, data=iter([body[:9], body[9:]])).ok
    assert is_replay(post(f"{url}/orders?a=/&b=x%20y", key, json={"a": "é", "b": 1}))
    (call,) = upstream.calls
    assert (call["target"], call["body"].encode("latin-1")) == (target, body)
    assert call["headers"].items() >= {**headers, "idempotency-key": key, "host": url.removeprefix("http://")}.items()


@pytest.mark.parametrize("status", [307, 308])
def test_a_redirect_to_another_host_is_followed_with_the_same_key(proxy, gunicorn, node, key, status):
    gunicorn.script(reply(status, headers={"Location": f"{proxy(node.url)}/orders"}))
    for _ in range(2):
        assert post(f"{proxy(gunicorn.url)}/orders", key, json={}).status_code == 200
    assert len(node.calls) == 1


@pytest.mark.parametrize(("encoding", "compress"), [("gzip", gzip.compress), ("deflate", zlib.compress)])
def test_a_replay_has_an_encoding_that_the_retry_accepts(proxy, upstream, key, encoding, compress):
    upstream.script(reply(headers={"Content-Encoding": encoding}, chunks=[compress(b"[1]")]))
    url = f"{proxy(upstream.url)}/orders"
    assert post(url, key, {"Accept-Encoding": encoding}).json() == [1]
    for accepted in ("identity", f"{encoding};q=0"):
        retry = post(url, key, {"Accept-Encoding": accepted})
        assert (retry.headers.get("Content-Encoding"), retry.content) == (None, b"[1]")


def test_a_replay_has_the_headers_that_a_poller_needs_and_no_cookie(proxy, upstream, key):
    headers = {"Location": "/jobs/1", "Operation-Location": "/jobs/1/status", "Retry-After": "3"}
    upstream.script(reply(202, headers={**headers, "Set-Cookie": "session=a"}, early_hints=True))
    first, retry = (post(f"{proxy(upstream.url)}/jobs", key) for _ in range(2))
    assert (first.status_code, retry.status_code) == (202, 202)
    assert (dict(first.cookies), dict(retry.cookies)) == ({"session": "a"}, {})
    assert {name: retry.headers.get(name) for name in headers} == headers


def test_a_broken_stream_fails_at_the_client_and_is_not_replayed(proxy, upstream, key, resolve_no_effect):
    upstream.script(reply(headers={"Content-Type": "application/x-ndjson"}, chunks=[b"1\n", b"2\n"], hold=1, drop=1))
    lines = post(f"{proxy(upstream.url)}/export", key, stream=True).iter_lines()
    assert next(lines) == b"1"
    upstream.proceed()
    with pytest.raises(requests.exceptions.ChunkedEncodingError):
        next(lines)
    assert resolve_no_effect("POST /export") == "owner_may_act"


def test_large_headers_pass(proxy, node, key):
    cookie = "session=" + "a" * 40_000
    assert post(f"{proxy(node.url)}/orders", key, {"Cookie": cookie}).ok
    assert node.calls[0]["headers"]["cookie"] == cookie


@pytest.mark.parametrize("headers", [{"Cookie": "a" * 70_000}, {f"X-{n}": "a" for n in range(120)}])
def test_headers_over_the_limit_get_a_problem_document(proxy, node, key, headers):
    response = post(f"{proxy(node.url)}/orders", key, headers)
    assert response.status_code == response.json()["status"] == 431
    assert node.calls == []


def test_a_stuck_key_of_a_development_proxy_is_logged_and_listed(servers, node, key):
    node.script(reply(503))
    port, api = servers.port(), f"127.0.0.1:{servers.port()}"
    flags = [f"--listen=127.0.0.1:{port}", f"--api-listen={api}", f"--upstream={node.url}"]
    url = servers.serve(port, SEMEL, "proxy", "--dev", *PROXY_FLAGS, *flags)
    assert post(f"{url}/orders", key, {"X-Request-Id": "request-7"}).status_code == 503
    command = [SEMEL, "list", f"--endpoint=http://{api}", "--state=indeterminate", "--json"]
    assert "request-7" in subprocess.check_output(command, text=True, timeout=WAIT_S)
    until(lambda: "POST /orders" in servers.log(url), "the log line")
    assert key not in servers.log(url)
