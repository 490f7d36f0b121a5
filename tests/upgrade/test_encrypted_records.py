"""Encrypted records of a release without bundles read the same through an upgrade and key rotations."""

import re
import uuid

from kit import SEMEL, request, until
from kit.releases import release_binary
from mixed_cluster import NODES, Cluster

# The position, and the fields that release 0.2.0 did not compute for an answer.
IGNORED = ("index", "may_act_from", "may_act_until", "waits_for", "actions", "outcome_kind")


def write_records(node):
    """Returns the keys of a completed record, an open one, and one that was released and claimed again."""
    keys = done, running, again = str(uuid.uuid4()), str(uuid.uuid4()).upper(), f"order-{uuid.uuid4()}"
    node.complete(done, "shop", labels={"order": "7"})
    node.call("suspend", running, "shop", fence=node.claim(running, "shop")["fence"])
    node.call("release", again, "shop", fence=node.claim(again, "shop", staged=True, request="first")["fence"])
    node.complete(again, "shop")
    return keys


def read(node, key):
    record, events = node.call("get", key, "shop"), node.call("history", key, "shop")["events"]
    assert record["record"]["key"] == key and record["fingerprints"] and events[0]["actor"].startswith("token:")
    assert node.claim(key, "shop", request="another")["answer"] == "conflict"
    return record | dict.fromkeys(IGNORED), events, node.claim(key, "shop")["answer"]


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


def test_encrypted_records(box):
    cluster = Cluster(box, release_binary("0.2.0"), encrypted=True)
    first = cluster.nodes[1]
    grant = {"tenant": "shop", "operations": ["*"], "permissions": ["claim", "reconcile", "read_outcomes"]}
    box.file("shop.token", first.api("token/create", grant, "admin")["token"])
    expected = {}

    def compare(*new_keys):
        expected.update({key: read(first, key) for key in new_keys})
        for node in NODES:
            assert {key: read(cluster.nodes[node], key) for key in expected} == expected

    compare(*write_records(first))
    assert stored(cluster) == [(1, False)] * 3

    for node in cluster.nodes.values():
        node.stop().binary = SEMEL
    for node in [node.launch() for node in cluster.nodes.values()]:
        node.wait_ready()
    compare(*write_records(first))

    # The second attempt keeps the fingerprints in the first one's bundle.
    claim = first.claim("recovered", "shop", on_failure="retry")
    first.call("suspend", "recovered", "shop", fence=claim["fence"], in_flight=True, ended=True)
    first.complete("recovered", "shop", on_failure="retry", wait_ms=10_000)
    compare("recovered")
    assert expected["recovered"][0]["attempt"] == 2
    assert stored(cluster) == [(1, False)] * 3 + [(1, True)] * 4

    for leader in (1, 3):
        rotate(cluster, leader)
    assert stored(cluster) == [(3, True)] * 7
    compare()
