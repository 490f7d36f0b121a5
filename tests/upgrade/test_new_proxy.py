"""The current proxy, while its cluster is upgraded and beside a released proxy."""

import uuid

import pytest
from kit import SEMEL, leader_of, request, start_cluster, start_dev, start_mock, start_proxy, token, until
from kit.releases import COMMITS


def post(url, key, **headers):
    return request(url, {}, headers={"Idempotency-Key": key, **headers})


def test_nothing_is_forwarded_until_every_node_is_upgraded(box, release):
    """A release that has all the features which the proxy needs may serve it at once."""
    nodes = start_cluster(box, binary=release.binary)
    upstream, paths = start_mock(box, lambda path: (201, ""))
    endpoints = ",".join(node.url for node in nodes)
    url = start_proxy(box, endpoints, f"http://{upstream}", "", f"--token={token('acme')}") + "/orders"
    key, leader = str(uuid.uuid4()), leader_of(nodes)
    for node in [leader, *(other for other in nodes if other is not leader)]:
        if release.level < 5:
            until(lambda: "upgrade the servers first" in post(url, key).text, "the reason")
            assert not paths
        else:
            until(lambda: (got := post(url, key)).status == 201 or "upgrade the servers first" in got.text, "an answer")
        node.stop().binary = SEMEL
        node.launch().wait_ready()
    until(lambda: post(url, key).status == 201, "the new feature level")
    # No tenant is configured, so it is the token's.
    record = {"tenant": "acme", "operation": "POST /orders", "key": key}
    assert (nodes[0].api("get", {"record": record})["state"], len(paths)) == ("completed", 1)


# Release 0.1.0 has no alias records and no presets.
@pytest.mark.parametrize("release", [version for version in COMMITS if version != "0.1.0"], indirect=True)
def test_spellings_and_webhooks_run_once_across_releases(box, release):
    store, (upstream, paths) = start_dev(box), start_mock(box, lambda path: (201, ""))
    settings = 'route = [{ match = "POST /orders" }, { match = "POST /hook", preset = "shopify-webhook" }]'
    proxies = [
        start_proxy(box, store.url, f"http://{upstream}", settings, binary=one) for one in (release.binary, SEMEL)
    ]
    for spellings in (["/orders", "/%6Frders", "/ord%65rs"], ["/hook", "/hook/", "/Hook"]):
        urls = [proxy + path for proxy in proxies for path in spellings]
        for first in urls:
            key, before = str(uuid.uuid4()), len(paths)
            headers = {"X-Shopify-Event-Id": key, "X-Shopify-Webhook-Id": f"w-{key}"}
            statuses = {post(url, key, **headers).status for url in [first, *urls]}
            assert (statuses, len(paths)) == ({201}, before + 1), first
