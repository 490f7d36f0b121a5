"""Wrong names, wildcards and new addresses."""

import shutil
import time

import pytest
from kit import leader_of, token, until


def test_names_that_point_at_the_wrong_nodes_are_resolved_again(cluster):
    a, b, c = cluster.nodes
    for node in cluster.nodes:
        node.host = f"node-{node.id}.test"
    cluster.resolve([a, b, c])
    cluster.form()
    for node in cluster.nodes:
        node.kill()
    cluster.resolve([b, c, a])
    for node in cluster.nodes:
        node.launch()
    until(lambda: all(node.status() for node in cluster.nodes))
    time.sleep(1)  # The duration of the fault: every node connects to the wrong ones.
    assert not any(node.is_ready() for node in cluster.nodes)
    cluster.resolve([a, b, c])
    assert [node.claim("first")["answer"] for node in cluster.nodes] == ["completed"] * 3


def test_a_wildcard_is_never_announced(cluster):
    for node in cluster.nodes:
        node.listen_ip, node.ports = "0.0.0.0", {name: node.box.port() for name in node.ports}
    leader, healing, other = cluster.form()
    assert "wildcard" in leader.run("add", f"4=0.0.0.0:{other.ports['peer']},{other.address('client')}", status=1)
    until(lambda: leader.view_of(healing)["admin"] == healing.address("admin"))
    before = leader.view_of(healing)
    healing.kill()
    healing.save_disk()
    healing.launch()
    healing.complete("second")
    until(lambda: leader.view_of(healing)["lag"] == "0")
    healing.kill()
    healing.roll_back()
    healing.config = 'admin_advertise = "admin.test:7173"'
    healing.launch()
    until(lambda: "was rebuilt and has rejoined" in healing.log.read_text())
    after = leader.view_of(healing)
    assert after["disk_id"] != before["disk_id"]
    assert (after["peer"], after["client"]) == (before["peer"], before["client"])
    until(lambda: leader.view_of(healing)["admin"] == "admin.test:7173")
    assert "0.0.0.0" not in str([node.status() for node in cluster.nodes])


def test_a_follower_at_another_ip_is_unreachable_until_set_address(cluster):
    leader, moved, other = cluster.form()
    before = leader.view_of(moved)
    moved.kill()
    moved.ip = "127.0.0.20"
    assert "must be running" in leader.run("set-address", moved.member, status=1)
    moved.launch()
    leader.complete("second")
    until(lambda: moved.view_of(leader)["term"])
    until(lambda: leader_of([leader, other]).view_of(moved)["state"] == "unreachable")
    assert leader.view_of(moved)["reachable"] is not True
    until(lambda: leader.metric(f'semel_member_reachable{{node="{moved.id}"}}') == 0)
    wrong = f"{other.address('peer')},{other.address('client')}"
    assert f"this is node {other.id}" in leader.run("set-address", f"{moved.id}={wrong}", status=1)
    assert "not a member" in leader.run("set-address", f"9={wrong}", status=1)
    assert "forbidden" in leader.run("set-address", moved.member, token=token("acme"), status=1)
    assert leader.view_of(moved)["peer"] == before["peer"]

    for through in (other, moved):
        through.run("set-address", moved.member)
    assert moved.claim("second")["answer"] == "completed"
    until(lambda: leader_of(cluster.nodes).view_of(moved)["state"] == "ok")
    assert (leader.view_of(moved)["peer"], moved.status()["disk_id"]) == (moved.address("peer"), before["disk_id"])


def test_all_nodes_are_renumbered_without_a_quorum(cluster):
    nodes = cluster.form("--admin-token-file=admin.token")
    disks = [node.status()["disk_id"] for node in nodes]
    for node in nodes:
        node.kill()
    # As if the store had never been flushed. The token is then only in the log.
    shutil.rmtree(nodes[0].data / "store")
    for node in nodes:
        node.ip = f"127.0.0.{20 + node.id}"
        node.launch()
    until(lambda: all(node.status() for node in nodes))
    nodes[0].run("set-address", *(node.member for node in nodes), token="@admin.token")
    for node in nodes:
        node.kill()
    for node in nodes:
        node.launch()
    assert [node.claim("first")["answer"] for node in nodes] == ["completed"] * 3
    assert [node.status()["disk_id"] for node in nodes] == disks
    nodes[0].run(*cluster.init())


@pytest.mark.slow
def test_a_node_that_was_down_learns_the_new_addresses(cluster):
    a, b, c = cluster.form()
    for node in (a, b, c):
        node.kill()
    a.ip, b.ip = b.ip, a.ip
    a.launch()
    b.launch()
    until(lambda: a.status() and b.status())
    a.run("set-address", a.member, b.member)
    c.launch()
    assert c.claim("first")["answer"] == "completed"
