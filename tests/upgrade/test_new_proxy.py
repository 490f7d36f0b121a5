"""The current proxy, while its cluster is upgraded and beside the last release's proxy."""

import uuid

from kit import SEMEL, request, start_cluster, start_dev, start_mock, start_proxy, token, until
from kit.nodes import with_statements


def post(url, key, **headers):
    return request(url, {}, headers={"Idempotency-Key": key, **headers})


def test_a_key_runs_once_while_the_nodes_are_upgraded(box, last):
    nodes = start_cluster(box, binary=last)
    upstream, paths = start_mock(box, lambda path: (201, ""))
    endpoints = ",".join(node.url for node in nodes)
    url = start_proxy(box, endpoints, f"http://{upstream}", "", f"--token={token('acme')}") + "/orders"
    key = str(uuid.uuid4())
    assert (post(url, key).status, paths) == (201, ["/orders"])
    for node in nodes:
        node.stop().binary = SEMEL
        node.launch().wait_ready()
    until(lambda: post(url, key).status == 201, "the upgraded nodes")
    # No tenant is configured, so it is the token's.
    record = {"tenant": "acme", "operation": "POST /orders", "key": key}
    assert (nodes[0].api("get", {"record": record})["state"], len(paths)) == ("completed", 1)


def test_spellings_and_webhooks_run_once_across_releases(box, last):
    store, (upstream, paths) = start_dev(box), start_mock(box, lambda path: (201, ""))
    settings = (
        'route = [{ match = "POST /orders" }, { match = "POST /hook", preset = "shopify-webhook", release = [401] }]'
    )
    settings = with_statements(settings)
    proxies = [start_proxy(box, store.url, f"http://{upstream}", settings, binary=one) for one in (last, SEMEL)]
    for spellings in (["/orders", "/%6Frders", "/ord%65rs"], ["/hook", "/hook/", "/Hook"]):
        urls = [proxy + path for proxy in proxies for path in spellings]
        for first in urls:
            key, before = str(uuid.uuid4()), len(paths)
            headers = {"X-Shopify-Event-Id": key, "X-Shopify-Webhook-Id": f"w-{key}"}
            statuses = {post(url, key, **headers).status for url in [first, *urls]}
            assert (statuses, len(paths)) == ({201}, before + 1), first
