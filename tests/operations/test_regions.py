"""Zones, the preferred leader, and clusters whose nodes are far apart."""

import random
import shutil
import time
import tomllib

import pytest
from kit import SEMEL, WAIT_S, leader_of, token, until
from kit.regions import Regions

#: Longer than a preferred node needs to get leadership, also at the second attempt.
SETTLE_S = 25
MOVED = "transferred leadership to a preferred zone"


def doctor(node, check):
    findings = node.box.json("doctor", *node.admin_flags(), status=None)["findings"]
    return "\n".join("{status} {summary}".format(**one) for one in findings if one["check"] == check)


def status_text(node):
    return node.box.run("cluster", "status", *node.admin_flags()).stdout


def write_4_mb(node):
    for number in range(80):
        node.complete(f"large-{number}", body=random.randbytes(50_000))


def moves(nodes):
    return sum(node.log.read_text().count(MOVED) for node in nodes)


def test_placement_comes_from_the_file_and_the_environment(box):
    box.file("semel.toml", '[placement]\nzone = "rack-{node_id}"\nleader_zones = ["x"]\n')
    printed = box.run("serve", "--config=semel.toml", "--print-config", SEMEL_PLACEMENT_LEADER_ZONES="eu, us").stdout
    assert tomllib.loads(printed)["placement"] == {"zone": "rack-1", "leader_zones": ["eu", "us"]}


def test_commas_separate_leader_zones_inside_quotes_too(box):
    box.file("semel.toml", '[placement]\nzone = "eu"\nleader_zones = ["eu, us,"]\n')
    box.run("serve", "--config=semel.toml", "--print-config", status=0)


@pytest.mark.parametrize(
    ("line", "message"),
    [
        ('zone = "eu west"', "is not a zone"),
        ("zone = 1", "string"),
        ('leader_zones = ["eu"]', "needs `placement.zone`"),
        ('leader_zones = "eu"', "a list in square brackets"),
        ('region = "eu"', "[placement] has `zone`, `leader_zones`"),
        ('leader_zone = "eu"', "did you mean `placement.leader_zones`"),
    ],
)
def test_invalid_placement_is_explained(box, line, message):
    box.file("semel.toml", f"[placement]\n{line}\n")
    error = box.run("serve", "--config=semel.toml", "--print-config", status=2).stderr
    assert message in error and "line 2" in error


def test_setup_assigns_zones_in_the_order_of_the_hosts(box):
    def placement(node):
        return tomllib.loads((box.dir / f"semel-cluster/node-{node}/semel.toml").read_text())["placement"]

    setup = ["setup", "--no-backup", "--hosts=3=c,1=a,2=b"]
    assert "one zone for each" in box.run(*setup, "--zones=eu,us", status=2).stderr
    assert "no host is in ue" in box.run(*setup, "--zones=ap,eu,us", "--leader-zones=ue", status=2).stderr
    box.run(*setup, "--zones", "ap,", "EU,", "us", "--leader-zones=eu,us")
    assert placement(1) == {"zone": "eu", "leader_zones": ["eu", "us"]}
    assert "d has no zone" in box.run("setup", "--renew", "--hosts=a,b,c,d", status=2).stderr
    box.run("setup", "--renew", "--hosts=a,b,c,d", "--zones=eu,us,ap,sa")
    assert placement(4) == {"zone": "sa", "leader_zones": ["eu", "us"]}


@pytest.mark.slow
def test_drill_for_losing_a_region(box):
    regions = Regions(box, 300)
    eu, us, ap = regions.start()
    regions.wait_for_leader(eu)
    eu.complete("before")
    running = eu.claim("running", lease_ms=600_000)
    until(lambda: "any one of its 3 zones" in doctor(eu, "zones"))
    assert [member["zone"] for member in eu.status()["members"]] == ["eu", "us", "ap"]
    assert eu.status()["members"][1]["round_trip_ms"] >= 300
    assert eu.metric('semel_member_round_trip_seconds{node="2"}') >= 0.3
    assert eu.metric('semel_zone_info{zone="eu"}') == 1

    regions.lost = {eu}
    assert eu.post("claim", {"record": {"operation": "pay", "key": "before"}, "request": {}}).status == 503
    assert ap.claim("before")["answer"] == "completed"
    assert us.call("complete", "running", fence=running["fence"], outcome={"status": 200})["state"] == "completed"
    us.complete("during")
    until(lambda: "Calls fail on node 1: a majority of the voters is not responding" in status_text(eu))
    assert "a majority of the voters is not responding" in eu.get("/readyz").text
    regions.wait_for_leader(us)
    until(lambda: "warning losing zone ap now would stop the cluster" in doctor(us, "zones"))
    # Only a leader knows the lag, and a slow machine can have another election at any time.
    status = until(lambda: status if (status := us.status())["role"] == "leader" else None, "us to lead")
    assert int(status["members"][0]["lag"]) < int(status["last_log"])

    regions.lost = set()
    regions.wait_for_leader(eu)
    eu.stop()
    leader_of([us, ap]).complete("restart")
    regions.wait_for_leader(eu.start())
    assert {eu.claim(key)["answer"] for key in ("before", "running", "during", "restart")} == {"completed"}


@pytest.mark.slow
def test_round_trips_beyond_the_timers_are_named_and_longer_timers_serve(box):
    regions = Regions(box, 0)
    nodes = regions.start()
    regions.round_trip_ms = 900
    until(lambda: "but the timers allow 400 ms" in nodes[0].get("/readyz").text)
    until(lambda: "failing" in (text := status_text(nodes[0])) and "raise raft.election_ms_max" in text)
    until(lambda: "critical" in doctor(nodes[0], "network"))
    regions.round_trip_ms = 600
    for node in nodes:
        node.kill().start(SEMEL_RAFT_ELECTION_MS_MAX="3200")
    nodes[2].complete("far")
    until(lambda: all(node.status()["problem"] is None for node in nodes))


@pytest.mark.slow
def test_a_manual_transfer_holds_until_the_old_leader_restarts(box):
    regions = Regions(box, 300)
    eu, _, ap = nodes = regions.start()
    regions.wait_for_leader(eu)
    box.run("cluster", "transfer", ap.id, *eu.admin_flags())
    before = moves(nodes)
    time.sleep(SETTLE_S)
    assert moves(nodes) == before and "overridden by a recent" in status_text(eu)
    regions.wait_for_leader(eu.stop().start())


@pytest.mark.slow
def test_nodes_that_prefer_each_other_do_not_pass_leadership_around(box):
    regions = Regions(box, 20)
    for node, zone, preferred in zip(regions.nodes, ["eu", "us", "us"], ["us,eu", "eu,us", "eu,us,mars"], strict=True):
        node.env = {"SEMEL_PLACEMENT_ZONE": zone, "SEMEL_PLACEMENT_LEADER_ZONES": preferred}
    nodes = regions.start()
    time.sleep(SETTLE_S)
    assert moves(nodes) == 0
    findings = doctor(nodes[0], "zones")
    for finding in ("zone us holds 2 of 3 voters", "the nodes disagree", "no voter is in the preferred zone mars"):
        assert f"warning {finding}" in findings


@pytest.mark.slow
def test_a_follower_catches_up_from_the_log_over_a_slow_link(box):
    regions = Regions(box, 0)
    eu, _, ap = regions.start()
    regions.wait_for_leader(eu)
    ap.stop()
    write_4_mb(eu)
    regions.round_trip_ms, regions.bytes_per_s = 100, 400_000
    assert ap.start().wait_ready().claim("large-79")["answer"] == "completed"


@pytest.mark.slow
def test_the_first_endpoint_is_replaced_over_a_slow_link_while_the_second_restarts(box):
    regions = Regions(box, 0)
    eu, us, ap = nodes = regions.start()
    write_4_mb(us)
    for node in (us, ap, us, ap):
        node.complete(random.randbytes(8).hex())
        box.run("cluster", "snapshot", *node.admin_flags())
    until(lambda: all(int(node.status()["purged"]) > 0 for node in (us, ap)), "the purge")
    shutil.rmtree(eu.stop().data)
    eu.start()
    regions.round_trip_ms, regions.bytes_per_s = 50, 300_000
    box.env["SEMEL_ADMIN_ENDPOINT"] = ",".join(node.admin for node in nodes)
    box.env["SEMEL_ENDPOINT"] = ",".join(node.url for node in nodes)
    box.env["SEMEL_TOKEN"] = token("admin")
    until(lambda: box.json("cluster", "status")["leader_id"] and "without its data" in doctor(us, "nodes"))
    command = box.spawn("replace", SEMEL, "cluster", "replace", eu.id, "--force")
    until(lambda: list(eu.data.glob("snapshots/incoming-*")), "the transfer")
    report = box.run("doctor", "--skip=backup", status=1).stdout
    assert "node 1 is not ready: it is catching up" in report and "1 critical, 0 warning, 1 unknown" in report, report
    us.stop()
    time.sleep(2)
    us.start()
    assert command.wait(WAIT_S) == 0
    assert eu.wait_ready().claim("large-79")["answer"] == "completed"
