"""Encrypted records read the same through an upgrade and key rotations, and are bundled only at feature level 5."""

import re
import uuid

from kit import SEMEL, request, until
from mixed_cluster import NODES, Cluster
from traffic import Traffic

# Fields that a node computes for each answer, with the feature level of the first release that returns them.
ADDED = {"may_act_from": 6, "may_act_until": 6, "waits_for": 7, "actions": 7}


def write_records(node):
    """Returns the keys of a completed record, an open one, and one that was released and claimed again."""
    keys = done, running, again = str(uuid.uuid4()), str(uuid.uuid4()).upper(), f"order-{uuid.uuid4()}"
    node.complete(done, "shop", labels={"order": "7"})
    node.call("suspend", running, "shop", fence=node.claim(running, "shop")["fence"])
    node.call("release", again, "shop", fence=node.claim(again, "shop", staged=True, request="first")["fence"])
    node.complete(again, "shop")
    return keys


def read(node, key, release):
    record, events = node.call("get", key, "shop"), node.call("history", key, "shop")["events"]
    assert record["record"]["key"] == key and record["fingerprints"] and events[0]["actor"].startswith("token:")
    assert node.claim(key, "shop", request="another")["answer"] == "conflict"
    ignored = ["index", *(field for field, level in ADDED.items() if level > release.level)]
    return record | dict.fromkeys(ignored), events, node.claim(key, "shop")["answer"]


def rotate(cluster, leader):
    cluster.lead(leader)
    node = cluster.nodes[leader]

    def keys(verb, **body):
        return request(f"{node.admin}/v1/admin/keys/{verb}", body, node.token("admin")).json()

    answer = keys("rotate", data=True)
    assert answer.get("data_keys"), answer
    until(
        lambda: all(one["done"] is not None and one["done"] == one["of"] for one in keys("status")["reseal"]),
        "re-encryption",
    )


def stored(cluster):
    """For each record, its data key and whether its identity and actor are one ciphertext."""
    cluster.wait_for_replication()
    node = cluster.nodes[2].stop()
    dump = cluster.box.run("inspect", "store", node.data, "--dump").stdout
    node.launch().wait_ready()
    heads = re.findall(r" head shop/.* id=(\S+) .* actor=(\S+)", dump)
    return sorted((int(identity.split(":")[0]), identity == actor) for identity, actor in heads)


def test_encrypted_records(box, release):
    cluster = Cluster(box, release.binary, encrypted=True)
    first = cluster.nodes[1]
    grant = {"tenant": "shop", "operations": ["*"], "permissions": ["claim", "reconcile", "read_outcomes"]}
    box.file("shop.token", first.api("token/create", grant, "admin")["token"])
    expected, bundled = {}, release.level >= 5

    def compare(*new_keys):
        expected.update({key: read(first, key, release) for key in new_keys})
        for node in NODES:
            assert {key: read(cluster.nodes[node], key, release) for key in expected} == expected

    compare(*write_records(first))
    cluster.restart(1, SEMEL)
    cluster.restart(2, SEMEL)
    rotate(cluster, leader=1)
    compare(*write_records(first))
    assert stored(cluster) == [(2, bundled)] * 6

    cluster.restart(3, SEMEL)
    until(lambda: "answer" in first.claim(next(iter(expected)), "shop", never_retake=True), "feature level 5")
    compare(*write_records(first))

    # The second attempt keeps the fingerprints in the first one's bundle.
    claim = first.claim("recovered", "shop", on_failure="retry")
    first.call("suspend", "recovered", "shop", fence=claim["fence"], in_flight=True, ended=True)
    first.complete("recovered", "shop", on_failure="retry", wait_ms=10_000)
    compare("recovered")
    assert expected["recovered"][0]["attempt"] == 2
    assert stored(cluster) == [(2, bundled)] * 6 + [(2, True)] * 4

    traffic = Traffic(cluster)
    with traffic.running():
        for leader in (1, 3):
            traffic.advance()
            rotate(cluster, leader)
        traffic.advance()
    traffic.replay_finished()
    assert stored(cluster) == [(4, True)] * 10
    compare()
