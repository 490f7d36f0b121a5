"""Caddy and HAProxy in front of the proxy and behind it, as docs/reference/proxy.md describes them."""

import sys

import pytest
from kit import need_tools
from upstream import HERE, Upstream, is_replay, post, reply

CADDY = """
{{
    admin off
    auto_https off
}}
http://:{port} {{
    bind 127.0.0.1
    reverse_proxy {target} {{
        {directives}
    }}
}}
"""
HAPROXY = """
listen service
    mode http
    bind 127.0.0.1:{port}
    timeout connect 60s
    timeout client 60s
    timeout server 60s
    {directives}
    server only {target}
"""
RETRY_ALL = "retry-on all-retryable-errors"


@pytest.fixture
def gateway(servers, box):
    def start(program, url, directives=""):
        need_tools(program)
        port, template = servers.port(), CADDY if program == "caddy" else HAPROXY
        text = template.format(port=port, target=url.removeprefix("http://"), directives=directives)
        flags = ["run", "--adapter=caddyfile", "--config"] if program == "caddy" else ["-db", "-n", "100", "-f"]
        return box.serve(port, program, *flags, box.file(f"{port}.conf", text), HOME=str(box.dir))

    return start


def act_and_drop(node, url, key, headers=None, **options):
    """The service acts and then drops a connection that was used before. Returns its number of effects."""
    node.script(reply(), reply(drop=0), reply())
    assert post(f"{url}/warm", key).ok
    for _ in range(2):
        post(f"{url}/orders/7/capture", key, headers, **options)
    return len(node.calls) - 1


@pytest.mark.slow
@pytest.mark.parametrize(
    ("program", "directives", "body", "effects"),
    [
        ("caddy", "", b"", 1),
        ("caddy", "", b"{}", 1),
        ("haproxy", "", b"", 1),
        ("haproxy", "http-reuse always", b"", 1),
        ("haproxy", RETRY_ALL, b"{}", 2),
        ("haproxy", RETRY_ALL + "\nhttp-request disable-l7-retry if { req.hdr(semel-fence) -m found }", b"{}", 1),
    ],
)
def test_which_gateways_resend_behind_the_proxy(gateway, proxy, node, key, program, directives, body, effects):
    assert act_and_drop(node, proxy(gateway(program, node.url, directives)), key, data=body) == effects


def test_caddy_does_not_resend_a_request_without_a_body(gateway, proxy, node, key):
    url = proxy(gateway("caddy", node.url))
    assert act_and_drop(node, url, key, {"X-Idempotency-Key": key}) == 1
    assert {name: value for name, value in node.calls[1]["headers"].items() if "idempotency" in name} == {
        "original-idempotency-key": key
    }
    assert post(f"{url}/orders/7/capture", key).json()["code"] == "outcome_indeterminate"


@pytest.mark.slow
def test_middleware_behind_a_renamed_header_shares_the_record(box, store, gateway, proxy, key):
    port, path = box.port(), f"--pythonpath={HERE},{HERE.parents[1] / 'clients/python/src'}"
    flags = [f"--bind=127.0.0.1:{port}", path, "--timeout=0", "--no-control-socket", "middleware_app:app"]
    service = Upstream(box.serve(port, sys.executable, "-m", "gunicorn", *flags, SEMEL_ENDPOINT=store))
    service.script()
    url = proxy(gateway("caddy", service.url))
    answers = [post(f"{each}/orders", key) for each in (url, url, service.url)]
    assert [(answer.status_code, is_replay(answer)) for answer in answers] == [(200, False), (200, True), (200, True)]
    assert len(service.calls) == 1


@pytest.mark.parametrize(("program", "directives"), [("caddy", ""), ("haproxy", RETRY_ALL)])
def test_a_gateway_in_front_may_retry(gateway, proxy, node, key, program, directives):
    url = gateway(program, proxy(node.url), directives)
    assert act_and_drop(node, url, key) == 1
    assert is_replay(post(f"{url}/warm", key))
