"""A leader whose fsync hangs."""

from kit import WAIT_S, until


def test_a_stalled_leader_warns_and_hands_over(cluster):
    leader, heir, _ = cluster.form()
    leader.stall.touch()
    heir.complete("during")
    until(lambda: "the disk is stalled" in leader.log.read_text())
    assert leader.metric("semel_wal_stall_seconds") >= 2
    assert leader.status()["wal_stall_ms"] >= 2000
    for _ in range(2):
        leader.run("transfer", heir.id)
    assert heir.status()["role"] == "leader"
    assert "audit log" not in leader.log.read_text()
    heir.complete("after")
    leader.stall.unlink()
    until(lambda: leader.metric("semel_wal_stall_seconds") == 0)
    assert leader.claim("after")["answer"] == "completed"


def test_a_snapshot_waits_for_entries_that_are_applied_but_not_synced(cluster):
    leader, follower, _ = cluster.form()
    leader.run("snapshot")
    leader.stall.touch()
    fence = follower.complete("during")
    until(lambda: int(leader.status()["position"]) > fence)
    snapshot = leader.spawn("snapshot")
    until(lambda: "the disk is stalled" in leader.log.read_text())
    leader.stall.unlink()
    assert snapshot.wait(WAIT_S) == 0
    assert leader.metric("semel_snapshot_position") > fence


def test_a_transfer_waits_for_a_member_that_is_behind(cluster):
    leader, heir, _ = cluster.form()
    heir.stall.touch()
    leader.complete("before")
    transfer = leader.spawn("transfer", heir.id)
    until(lambda: heir.metric("semel_wal_stall_seconds") >= 4)
    leader.complete("during")
    heir.stall.unlink()
    assert transfer.wait(WAIT_S) == 0
    # A handover that is declined stops the cluster until the next election. The catching up may race with one.
    assert heir.log.read_text().count("could not take over leadership") <= 1
