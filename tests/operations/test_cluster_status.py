"""What `semel cluster` says of the members."""

from kit import Node, leader_of, start_cluster, until


def test_a_restored_node_is_listed_at_its_own_addresses(box):
    [old] = start_cluster(box, 1)
    box.run("backup", "--out=backup", *old.admin_flags())
    old.kill()
    box.run("restore", "backup", "--data-dir=restored")
    node = Node(box, name="restored").start().wait_ready()

    def addresses():
        [member] = box.json("cluster", "status", *node.admin_flags())["members"]
        return member["peer"], member["client"]

    until(lambda: addresses() == (node.peer, node.client), "its own addresses")


def test_a_refused_replacement_is_not_announced(box):
    nodes = start_cluster(box)
    leader = leader_of(nodes)
    for node_id in (next(node.id for node in nodes if node is not leader), 9):
        refused = box.run("cluster", "replace", node_id, *leader.admin_flags(), status=1)
        assert "wrong_state" in refused.stderr and "catch up" not in refused.stderr, refused.stderr
