"""The current proxy and its resolver, while their cluster is upgraded."""

import json
import uuid

from kit import SEMEL, leader_of, request, start_cluster, start_mock, start_proxy, token, until

COMPLETED = json.dumps({"verdict": "completed", "evidence": "found", "outcome": {"status": 201}})
RESPONSES = {"/ok": (201, ""), "/retry": (201, ""), "/fails": (500, ""), "/resolve": (200, COMPLETED)}


def post(url, key=None):
    return request(url, {}, headers={"Idempotency-Key": key or str(uuid.uuid4())})


def test_default_routes_work_throughout_and_others_wait_for_the_upgrade(box, release):
    nodes = start_cluster(box, binary=release.binary)
    upstream, paths = start_mock(box, RESPONSES.get)
    settings = f"""
        tenant.fixed = "acme"
        resolver_url = "http://{upstream}/resolve"
        route = [{{ match = "POST /retry", on_failure = "retry" }}, {{ match = "POST /fails", lease_s = 2 }}]
    """
    endpoints = ",".join(node.url for node in nodes)
    proxy = start_proxy(box, endpoints, f"http://{upstream}", settings, f"--token={token('acme')}")

    def record(path):
        key = str(uuid.uuid4())
        until(lambda: post(proxy + path, key).status != 503, "the store")
        name = {"record": {"operation": f"POST {path}", "key": key}}
        return until(lambda: (got := nodes[0].api("get", name))["state"] == "completed" and got, "its completion")

    leader = leader_of(nodes)
    for node in [leader, *(other for other in nodes if other is not leader)]:
        assert "service" not in record("/ok") | record("/fails")
        assert "upgrade every node to 0.3.0 first" in post(f"{proxy}/retry").text
        assert "/retry" not in paths
        node.stop().binary = SEMEL
        node.launch().wait_ready()
    until(lambda: post(f"{proxy}/retry").status == 201, "the new feature level")
    assert until(lambda: record("/ok").get("service"), "marked records").startswith("proxy:")
