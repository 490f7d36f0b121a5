"""nginx as a load balancer in front of the proxy, and as a gateway behind it."""

import pytest
from kit import need_tools
from upstream import is_replay, post, reply

CONFIG = """
daemon off;
master_process off;
pid nginx-{port}.pid;
events {{}}
http {{
    access_log off;
    client_body_temp_path nginx;
    proxy_temp_path nginx;
    fastcgi_temp_path nginx;
    uwsgi_temp_path nginx;
    scgi_temp_path nginx;
    upstream pool {{ {pool} }}
    server {{
        listen 127.0.0.1:{port};
        location / {{ proxy_pass http://pool; {directives} }}
    }}
}}
"""
FORWARDING = """
proxy_set_header X-Forwarded-For $proxy_add_x_forwarded_for;
proxy_set_header X-Forwarded-Proto https;
proxy_set_header X-Forwarded-Ssl on;
proxy_set_header X-Forwarded-Host shop.example;
proxy_set_header X-Forwarded-Port 443;
proxy_set_header X-Request-Id $request_id;
"""


@pytest.fixture
def nginx(servers):
    need_tools("nginx")

    def start(directives, *urls):
        port = servers.port()
        pool = "".join(f"server {url.removeprefix('http://')} max_fails=0;" for url in urls)
        config = servers.file(f"{port}.conf", CONFIG.format(port=port, pool=pool, directives=directives))
        return servers.serve(port, "nginx", "-p", servers.dir, "-c", config, "-e", "stderr")

    return start


@pytest.mark.parametrize("version", ["1.0", "1.1"])
def test_gunicorn_gets_one_value_of_each_forwarding_header(nginx, proxy, gunicorn, key, version):
    url = nginx(f"{FORWARDING} proxy_http_version {version};", proxy(gunicorn.url))
    assert post(f"{url}/orders", key, json={}).ok
    assert is_replay(post(f"{url}/orders", key, json={}))
    (call,) = gunicorn.calls
    assert call["scheme"] == "https"
    forwarded = [call["headers"][f"x-forwarded-{name}"].replace(" ", "") for name in ("host", "port", "for")]
    assert forwarded == ["shop.example", "443", "127.0.0.1,127.0.0.1"]


def test_forwarding_headers_of_an_untrusted_peer_are_replaced(nginx, proxy, gunicorn, key):
    assert post(nginx(FORWARDING, proxy(gunicorn.url, "trusted_proxies = []")) + "/orders", key).ok
    (call,) = gunicorn.calls
    assert call["scheme"] == "http"
    assert "shop.example" not in str(call["headers"])


def test_failing_over_to_a_second_proxy_does_not_repeat_the_request(nginx, proxy, gunicorn, key, resolve_no_effect):
    gunicorn.script(reply(drop=0))
    proxies = proxy(gunicorn.url), proxy(gunicorn.url, "upstream_timeout_s = 90")
    response = post(nginx("proxy_next_upstream http_502 non_idempotent;", *proxies) + "/orders", key, json={})
    assert (response.status_code, response.json()["code"]) == (409, "outcome_indeterminate")
    assert resolve_no_effect("POST /orders") == "owner_may_act"
    assert len(gunicorn.calls) == 1


def test_a_timeout_of_nginx_behind_the_proxy_counts_as_in_flight(nginx, proxy, gunicorn, key, resolve_no_effect):
    gunicorn.script(reply(hold=0))
    assert post(proxy(nginx("proxy_read_timeout 300ms;", gunicorn.url)) + "/orders", key).status_code == 504
    gunicorn.wait_for_call()
    assert resolve_no_effect("POST /orders") == "owner_may_act"


def test_events_pass_through_both_as_they_come(nginx, proxy, node, key):
    headers = {"Content-Type": "text/event-stream", "X-Accel-Buffering": "no"}
    node.script(reply(headers=headers, chunks=[b"data: 1\n\n", b"data: 2\n\n"], hold=1))
    url = f"{nginx('', proxy(node.url))}/events"
    lines = filter(None, post(url, key, stream=True).iter_lines())
    assert next(lines) == b"data: 1"
    node.proceed()
    assert list(lines) == [b"data: 2"]
    assert post(url, key).content == b"data: 1\n\ndata: 2\n\n"
    assert len(node.calls) == 1
