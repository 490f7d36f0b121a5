"""Node B's disk is rolled back while A, the only other node with the lost writes, is down."""

import os
import re
import signal
import subprocess
from datetime import datetime

import pytest
from kit import SEMEL, WAIT_S, leader_of, token, until
from kit.manual import marked


def lose_key(a, b, c, restart=False, pause=False, write=lambda node: node.complete("order-7")):
    """Writes on A and B only, then starts C and an earlier copy of B. Returns the result of the write."""
    c.kill()
    b.process.send_signal(signal.SIGSTOP)
    os.waitpid(b.process.pid, os.WUNTRACED)
    b.save_disk()
    b.process.send_signal(signal.SIGCONT)
    if restart:
        b.kill()
        b.launch()
        until(b.is_ready)
    result = write(leader_of([a, b]))
    a.process.send_signal(signal.SIGSTOP if pause else signal.SIGKILL)
    b.kill()
    b.roll_back()
    b.launch()
    c.launch()
    return result


def assert_detected(a, b, c):
    until(lambda: a.status()["diverged"] == sorted([b.id, c.id]))
    for node in (b, c):
        until(lambda node=node: node.metric("semel_diverged_members") == 1)
        # Until the doubt is committed, writes are refused and an existing record reads as it is.
        assert node.claim("order-7")["answer"] in ("indeterminate", "in_progress")
        until(lambda node=node: node.metric("semel_in_doubt") == 1)
        assert node.claim("order-7")["answer"] == "indeterminate"
        assert node.view_of(a)["state"] == "diverged"
    assert not a.is_ready()
    assert not list(a.data.glob("quarantine-*"))
    until(lambda: "a disk was rolled back" in a.log.read_text())


def test_the_drill_after_a_leader_returns(box, cluster):
    a, b, c = cluster.form()
    fence = lose_key(a, b, c)
    b.complete("meanwhile")
    a.launch()
    assert_detected(a, b, c)
    assert "replace the node first" in b.run("end-quarantine", status=1)

    status, save, serve, resolve, finish = (block.text for block in marked("recover-lost-writes"))
    (cluster.root / "semel").symlink_to(SEMEL)
    for name in ("admin", "acme"):
        (cluster.root / f"{name}.token").write_text(token(name))
    env = {
        "PATH": f"{cluster.root}:{os.environ['PATH']}",
        "SEMEL_ENDPOINT": f"http://{b.address('client')}",
        "SEMEL_ADMIN_ENDPOINT": f"http://{b.address('admin')}",
    }
    values = {"/var/lib/semel": a.data, "replace 1": f"replace {a.id}"}
    values |= {f":{8171 + at}": f":{box.port()}" for at in range(3)}

    def shell(script):
        script = re.sub("|".join(values), lambda found: str(values[found[0]]), script)
        return box.spawn("sh", "bash", "-eo", "pipefail", "-c", script, env=env, stdout=subprocess.PIPE, stderr=None)

    def run(script):
        process = shell(script)
        output = process.communicate(timeout=WAIT_S)[0]
        assert process.returncode == 0, output
        return output

    assert "diverged" in run(status)
    a.stop()
    run(save)
    assert any("Ctrl-C" in line for line in shell("exec " + serve).stdout)
    run(resolve)
    a.launch()
    until(a.status)
    run(finish)
    assert a.claim("order-7")["outcome"]["body"] == "cmVjZWlwdA=="
    assert a.claim("meanwhile")["answer"] == "completed"
    assert a.complete("afterwards") > fence
    assert list(a.data.glob("quarantine-*/wal/*.wal"))
    assert [node.status()["diverged"] for node in (a, b, c)] == [[], [], []]


def test_a_follower_returns_after_the_key_was_granted_again(cluster):
    b, a, c = cluster.form()
    assert c.claim("shared", on_failure="hold")["answer"] == "new"
    shared = c.call("get", "shared")["since"]
    fence, lost = lose_key(a, b, c, write=lambda node: (node.complete("order-7"), node.call("get", "order-7")["since"]))
    second = b.claim("order-7")
    assert second["answer"] == "new", "nobody who is up can know"
    a.launch()
    assert_detected(a, b, c)
    assert b.call("renew", "order-7", fence=second["fence"])["code"] == "stale_fence"
    assert int(b.status()["position"]) > fence
    fork = b.status()["quarantine"]["gap_start"]
    assert datetime.fromisoformat(shared) <= datetime.fromisoformat(fork) < datetime.fromisoformat(lost)
    assert b.claim("new-order", on_failure="resend", resend_for_s=3600)["answer"] == "new"


def test_waiting_for_all_members_loses_nothing(cluster):
    for node in cluster.nodes:
        node.config = "raft.wait_for_all_members = true"
    b, a, c = cluster.form()
    lose_key(a, b, c)
    until(lambda: "waiting for all voters" in b.log.read_text())
    assert not b.is_ready() and not c.is_ready()
    a.launch()
    assert [node.claim("order-7")["answer"] for node in (c, b, a)] == ["completed"] * 3
    assert not a.status()["in_doubt"]


@pytest.mark.slow
def test_a_leader_knows_of_its_very_last_answer(cluster):
    a, b, c = cluster.form()
    assert lose_key(a, b, c, write=lambda node: node.claim("order-7"))["answer"] == "new"
    b.complete("meanwhile")
    a.launch()
    assert_detected(a, b, c)


@pytest.mark.slow
def test_a_copy_from_an_earlier_term_is_detected_across_restarts(cluster):
    b, a, c = cluster.form()
    lose_key(a, b, c, restart=True)
    b.complete("meanwhile")
    for _ in range(2):
        a.launch()
        assert_detected(a, b, c)
        position = int(b.status()["position"])
        for node in (a, b, c):
            node.kill()
        b.launch()
        c.launch()
        assert 1 << 30 < position < 1 << 31, "the doubt begins once"


@pytest.mark.slow
@pytest.mark.parametrize("pause", [False, True], ids=["killed", "paused"])
@pytest.mark.parametrize("compact", [False, True], ids=["append", "snapshot"])
def test_the_new_leader_does_not_overwrite_the_lost_writes(cluster, pause, compact):
    a, b, c = cluster.form()
    lose_key(a, b, c, pause=pause)
    for batch in range(2):
        for key in range(80 if compact else 3):
            b.claim(f"meanwhile-{batch}-{key}")
        for node in (b, c) if compact else ():
            node.run("snapshot")
    if compact:
        until(lambda: all(int(node.status()["purged"]) > 0 for node in (b, c)), "the purge")
    if pause:
        a.process.send_signal(signal.SIGCONT)
    else:
        a.launch()
    assert_detected(a, b, c)
    assert int(a.status()["last_log"]) < int(b.status()["purged" if compact else "last_log"])
    b.run("replace", a.id)
    b.run("end-quarantine")
    a.complete("afterwards")


@pytest.mark.slow
def test_truncating_uncommitted_entries_is_no_rollback(cluster):
    a, b, c = cluster.form()
    b.kill()
    c.kill()
    claim = {"record": {"operation": "pay", "key": "order-7"}, "request": {}}
    assert a.post("claim", claim).status in (503, 504)
    a.kill()
    b.launch()
    c.launch()
    b.complete("meanwhile")
    a.launch()
    assert a.claim("order-7")["answer"] == "new"
    assert not any(node.status()["diverged"] or node.status()["in_doubt"] for node in (a, b, c))
