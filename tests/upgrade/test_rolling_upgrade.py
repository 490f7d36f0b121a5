"""docs/operations/upgrade.md, from the last release's binary, under load from its SDK and its proxy."""

import base64
import re
import uuid
from concurrent.futures import ThreadPoolExecutor

import pytest
import semel
from durable_calls import DurableCalls
from kit import ROOT, SEMEL, WAIT_S, request, until
from kit.releases import COMMITS
from mixed_cluster import NODES, Cluster
from traffic import TENANTS, Traffic

COMMANDS = (ROOT / "crates/records/src/data/feature.rs").read_text()
# A release serves from the level of the one before it.
LAST_LEVEL, FEATURE_LEVEL = (int(re.search(rf"{it}_LEVEL: u32 = (\d+)", COMMANDS)[1]) for it in ("SERVED", "FEATURE"))
SNAPSHOT_INSTALLED = "the member installed the snapshot"


def post(cluster, node, token, verb, **body):
    """A call at exactly this node. The client libraries would move to the leader."""

    def attempt():
        answer = request(f"{cluster.nodes[node].url}/v1/{verb}", body, token).json()
        return answer.get("code") != "unavailable" and answer

    return until(attempt, f"{verb} at node {node}")


def serve_under(cluster, traffic, leader):
    """All tenants at once claim at one follower, complete at the other and replay at every node."""
    cluster.lead(leader)
    followers = [node for node in NODES if node != leader]
    prefix = uuid.uuid4().hex

    def exchange(tenant, first, second):
        token, record = traffic.tokens[tenant], {"operation": "forwarded", "key": f"{prefix}-{first}"}
        body = base64.b64encode(tenant.encode()).decode()
        claim = post(cluster, first, token, "claim", record=record, request=tenant)
        assert claim.get("answer") == "new", claim
        outcome = {"status": 200, "body": body}
        assert "code" not in post(
            cluster, second, token, "complete", record=record, fence=claim["fence"], outcome=outcome
        )
        for node in NODES:
            assert post(cluster, node, token, "claim", record=record, request=tenant)["outcome"]["body"] == body
        assert post(cluster, first, token, "claim", record=record, request="other")["answer"] == "conflict"

    with ThreadPoolExecutor(2 * len(TENANTS)) as pool:
        calls = [pool.submit(exchange, tenant, *order) for tenant in TENANTS for order in (followers, followers[::-1])]
    for call in calls:
        call.result()
    traffic.advance()


def send_snapshot(cluster, traffic, sender, receiver):
    """Keeps the receiver down until the sender has purged the entries that it needs."""
    cluster.lead(sender)
    cluster.nodes[receiver].stop()
    missed = int(cluster.status(sender)["last_log"]) + 1

    def purged():
        traffic.advance(10)
        cluster.operate(sender, "snapshot")
        return int(cluster.status(sender)["purged"]) > missed

    until(purged, "the log to be purged")
    cluster.lead(sender)
    start = len(cluster.log(sender))
    cluster.nodes[receiver].launch().wait_ready()
    until(lambda: re.search(f"{SNAPSHOT_INSTALLED} to={receiver}", cluster.log(sender)[start:]), "the snapshot")


def raised_levels(cluster):
    return {int(level) for node in NODES for level in re.findall(r"the feature level level=(\d+)", cluster.log(node))}


@pytest.mark.parametrize("encrypted", [False, True], ids=["plain", "encrypted"])
def test_rolling_upgrade(box, last, encrypted):
    assert semel.__version__ == list(COMMITS)[-1]
    cluster = Cluster(box, last, encrypted)
    disks = [cluster.status(node)["disk_id"] for node in NODES]
    traffic = Traffic(cluster)
    calls = DurableCalls(cluster)
    with traffic.running():
        serve_under(cluster, traffic, leader=1)
        calls.open("old then mixed", "old then new", "old then a worker")

        cluster.restart(1, SEMEL)
        serve_under(cluster, traffic, leader=3)
        send_snapshot(cluster, traffic, sender=3, receiver=1)
        serve_under(cluster, traffic, leader=1)
        send_snapshot(cluster, traffic, sender=1, receiver=2)
        serve_under(cluster, traffic, leader=2)

        cluster.restart(2, SEMEL)
        serve_under(cluster, traffic, leader=3)
        serve_under(cluster, traffic, leader=1)
        calls.retry("old then mixed")
        calls.open("mixed then old")

        # The new release has written this node's log, snapshots and store.
        cluster.restart(1, last)
        serve_under(cluster, traffic, leader=1)
        calls.retry("mixed then old")
        traffic.replay_finished(every=10)
        cluster.restart(1, SEMEL)

        # An old voter holds the level back while it is down, too.
        send_snapshot(cluster, traffic, sender=2, receiver=3)
        assert raised_levels(cluster) <= {LAST_LEVEL}

        cluster.restart(3, SEMEL)
        if FEATURE_LEVEL > LAST_LEVEL:
            until(lambda: FEATURE_LEVEL in raised_levels(cluster), "the feature level to rise")
            traffic.advance()

            # It is too late to go back, and an attempt does no harm.
            first = cluster.nodes[1].stop()
            assert box.spawn(first.name, last, *first.arguments()).wait(WAIT_S) > 0
            first.launch().wait_ready()
        calls.retry("old then new")
        calls.finish_due_and_replay()
        serve_under(cluster, traffic, leader=1)
        send_snapshot(cluster, traffic, sender=1, receiver=2)
        # The cleanup after an upgrade purges the log, and the comparison below needs it from this position on.
        if FEATURE_LEVEL > LAST_LEVEL:
            until(lambda: all("disk cleanup finished" in cluster.log(node) for node in NODES), "the cleanup")
        position = cluster.status(1)["position"]
        serve_under(cluster, traffic, leader=2)

    assert raised_levels(cluster) <= {LAST_LEVEL, FEATURE_LEVEL}
    traffic.replay_finished()
    assert len(traffic.effects) == sum(traffic.finished.values())
    # A node that can't read its directory gets a new one from its peers, which would hide a broken format.
    assert [cluster.status(node)["disk_id"] for node in NODES] == disks
    for node in NODES:
        cluster.nodes[node].stop()
    dumps = {box.run("inspect", "store", f"node-{n}", "--dump", "--position", position).stdout for n in NODES}
    assert len(dumps) == 1, "the replicas differ"
    assert len(dumps.pop().splitlines()) > len(traffic.effects)
    print(f"{len(traffic.effects)} keys took effect once and were replayed, with no client error")
