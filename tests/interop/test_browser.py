"""A page in Chromium, served by gunicorn, calls a Node API on another origin through the proxy."""

import gzip
import os
import shutil

import pytest
import requests
from kit import WAIT_S, need_tools
from upstream import reply

FLAGS = [
    "--headless",
    "--disable-gpu",
    "--disable-quic",
    "--no-first-run",
    "--disable-background-networking",
    "--disable-component-update",
    "--disable-sync",
    "--disable-dev-shm-usage",
    "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1",
    *(["--no-sandbox"] if os.geteuid() == 0 else []),
]
FETCH = """
const [url, key, fields, wait] = arguments;
const body = new FormData();
for (const [name, value] of fields) body.append(name, value);
const headers = key ? { 'Idempotency-Key': key } : {};
const result = fetch(url, { method: 'POST', credentials: 'include', headers, body }).then(
  async (answer) => ({ code: answer.status, headers: Object.fromEntries(answer.headers), body: await answer.json() }),
  () => ({ code: 'blocked' }),
);
return wait ? result : null;
"""


class Browser:
    def __init__(self, driver_url, options):
        self._url = f"{driver_url}/session"
        capabilities = {"goog:chromeOptions": options, "timeouts": {"script": WAIT_S * 1000}}
        self._url += "/" + self._command("", capabilities={"alwaysMatch": capabilities})["sessionId"]

    def _command(self, path, **body):
        response = requests.post(self._url + path, json=body, timeout=2 * WAIT_S)
        assert response.ok, response.text
        return response.json()["value"]

    def open(self, origin):
        self._command("/url", url=f"{origin}/page")

    def set_cookie(self, name, value):
        self._command("/cookie", cookie={"name": name, "value": value})

    def post(self, url, key, fields=(("item", "tea"),), wait=True):
        return self._command("/execute/sync", script=FETCH, args=[url, key, fields, wait])

    def close(self):
        requests.delete(self._url, timeout=WAIT_S)


@pytest.fixture(scope="module")
def chromium(servers):
    need_tools("chromium", "chromedriver")
    options = {"binary": shutil.which("chromium"), "args": [*FLAGS, f"--user-data-dir={servers.dir / 'chromium'}"]}
    port = servers.port()
    browser = Browser(servers.serve(port, "chromedriver", f"--port={port}"), options)
    yield browser
    browser.close()


@pytest.fixture
def page(chromium, gunicorn_url, node):
    node.script(origin=gunicorn_url)
    chromium.open(gunicorn_url)
    return chromium


@pytest.fixture
def url(proxy, node):
    return f"{proxy(node.url)}/orders"


def test_the_page_reads_a_replay_and_its_headers(page, url, node, gunicorn_url, key):
    headers = {"Location": "/orders/1", "Content-Encoding": "gzip"}
    node.script(reply(201, headers=headers, chunks=[gzip.compress(b"[1]")]), origin=gunicorn_url)
    first, retry = page.post(url, key), page.post(url, key)
    assert first["code"] == retry["code"] == 201
    assert first["body"] == retry["body"] == [1]
    assert retry["headers"].items() >= {"location": "/orders/1", "idempotent-replayed": "true"}.items()
    assert len(node.calls) == 1


def test_the_page_reads_the_proxys_own_errors(page, url, node, gunicorn_url, key):
    node.script(reply(hold=0), reply(drop=0), origin=gunicorn_url)
    page.post(url, key, wait=False)
    node.wait_for_call()
    errors = {
        "in_progress": page.post(url, key),
        "key_reused": page.post(url, key, [("item", "coffee")]),
        "key_invalid": page.post(url, "k" * 300),
        "outcome_indeterminate": page.post(url, f"{key}-2"),
    }
    assert [error["code"] for error in errors.values()] == [409, 422, 400, 502]
    assert [error["body"]["code"] for error in errors.values()] == list(errors)
    assert int(errors["in_progress"]["headers"]["retry-after"]) >= 1


def test_the_next_user_of_the_browser_does_not_get_the_response(page, url, node, key):
    for session, status in [("a", 200), ("b", 422), ("a", 200)]:
        page.set_cookie("session", session)
        assert page.post(url, key)["code"] == status
    assert len(node.calls) == 1


def test_a_session_cookie_as_principal_lets_other_cookies_change(page, proxy, node, key):
    url = proxy(node.url, 'principal = { cookie = "session" }')
    page.set_cookie("session", "a")
    for visit in "12":
        page.set_cookie("visit", visit)
        assert page.post(f"{url}/orders", key)["body"] == {"id": "first"}


def test_an_origin_that_the_upstream_does_not_allow_cannot_read_a_replay(page, proxy, node, key):
    # With the key in the query there is no preflight, so the replay's own headers decide.
    route = '[[proxy.route]]\nmatch = "POST /orders"\nkey_from = { query = "id" }'
    url = f"{proxy(node.url, route)}/orders?id={key}"
    assert [page.post(url, None)["code"] for _ in range(2)] == [200, 200]
    page.open(node.url)
    assert page.post(url, None)["code"] == "blocked"
    assert len(node.calls) == 1


def test_cors_origins_makes_an_error_readable_without_a_preflight(page, proxy, node, gunicorn_url):
    settings = f'cors_origins = ["{gunicorn_url}"]\n[[proxy.route]]\nmatch = "POST /orders"\nkey = "required"'
    assert page.post(f"{proxy(node.url, settings)}/orders", None)["body"]["code"] == "key_missing"
