"""A restored cluster beside a predecessor that served on or comes back, and the clients of both."""

from datetime import UTC, datetime

import pytest
from backup_harness import Node, backed_up, backup_config, purge_log
from kit import Ledger, leader_of, request, start_proxy, until
from test_serving import RESEND, new_token, refuses, restart, revoke, try_claim

pytestmark = pytest.mark.slow


def standby(site, source, config):
    node = Node(site, 1, config)
    site.run(f"restore {source} --data-dir {node.name}")
    return node


def gap(node, edge):
    return datetime.fromisoformat(node.status()["quarantine"][f"gap_{edge}"])


@pytest.mark.parametrize("is_bucket_down", [False, True])
def test_a_standby_extends_its_gap_over_later_writes(site, relay, is_bucket_down):
    url = f"s3://backups/standby-{is_bucket_down}"
    [old] = site.cluster(backup_config(url))
    token = new_token(old)
    start = backed_up(site, url, old.complete("kept"))["cluster_time"]
    new = standby(site, url, backup_config(url, endpoint=relay.url))
    revoke(old, token)
    assert old.call("cancel", "given-up")["state"] == "cancelled"
    lost_at, fence = datetime.now(UTC), old.claim("running")["fence"]
    backed_up(site, url, old.complete("lost"))
    old.kill()

    relay.drops = is_bucket_down
    new.start()
    if is_bucket_down:
        refuses(new, "until the backup is read")
        relay.drops = False
    new.wait_ready()
    assert gap(new, "end") > lost_at and gap(new, "start") == datetime.fromisoformat(start)
    # The gate is closed from the wider gap until the lost revocations are repeated.
    assert new.claim("given-up", **RESEND)["answer"] == "indeterminate"
    assert try_claim(new, "kept", token).status == 401
    assert "before a restore" in new.call("complete", "running", fence=fence, outcome={"status": 200})["detail"]


@pytest.mark.parametrize("then", ["reconnects", "restarts with a purged log"])
def test_a_predecessor_that_served_on_brings_one_more_quarantine(site, relay, then):
    url = f"s3://backups/served-on-{then.split()[0]}"
    [old] = site.cluster(backup_config(url, endpoint=relay.url))
    backed_up(site, url, old.complete("kept"))
    relay.drops = True
    new = site.restore(url, backup_config(url))
    new.run("cluster end-quarantine")
    lost_at = datetime.now(UTC)
    old.complete("lost")
    assert [old.call("cancel", key)["state"] for key in ("given-up", "lost")] == ["cancelled", "completed"]
    if then != "reconnects":
        purge_log(old, "filler")
        restart([old])
    relay.drops = False
    until(lambda: new.metric("semel_in_doubt"), "the quarantine", wait_s=30)
    if then != "reconnects":
        refuses(new, "lacks log entry")
        before = new.log.read_text().count("accounted for the log")
        new.run("cluster resume-claims")
        until(lambda: new.log.read_text().count("accounted for the log") > before, "the node to give that log up")
    assert new.answers(["lost"]) == ["indeterminate"] and gap(new, "start") < lost_at < gap(new, "end")
    if then == "reconnects":
        assert [new.claim(key, **RESEND)["answer"] for key in ("given-up", "lost")] == ["indeterminate"] * 2

    new.run("cluster end-quarantine")
    restart([old, new])
    refuses(old, "superseded")
    new.wait_ready().complete("fresh")


def test_a_move_under_traffic_has_no_quarantine(site):
    [old] = site.cluster(backup_config("archive"))
    backed_up(site, "archive", old.complete("kept"))
    old.run("backup --final --out last")
    new = standby(site, "last --no-gap", old.config).start()
    until(lambda: try_claim(old, "refused").status == 503 and new.is_ready(), "the successor", wait_s=30)
    old.process.until(lambda: old.metric("semel_cluster_inactive"))
    new.stop().start().complete("refused")


@pytest.mark.parametrize("is_final", [True, False])
def test_a_late_upload_is_a_sign_of_life_unless_it_ends_the_writes(site, is_final):
    [old] = site.cluster(backup_config("archive"))
    backed_up(site, "archive", old.complete("kept"))
    [head] = site.root.glob("archive/*/head")
    earlier_head, earlier = head.read_bytes(), set(head.parent.glob("log/*"))
    backed_up(site, "archive", old.complete("late"))
    old.run("backup --out last" + " --final" * is_final)
    old.stop()
    head.write_bytes(earlier_head)
    late = {path: path.rename(site.root / path.name) for path in sorted(set(head.parent.glob("log/*")) - earlier)}

    new = standby(site, "last" + " --no-gap" * is_final, old.config).start()
    until(lambda: list(site.root.glob("archive/lineages/*/probe")), "the probe")
    for path, moved in late.items():
        moved.rename(path)
    if is_final:
        until(new.is_ready, "the successor", wait_s=30)
    else:
        refuses(new, "copy of")


@pytest.mark.parametrize("config, reason", [(backup_config("archive"), "superseded"), ("", "holds the restored")])
def test_old_nodes_neither_stop_nor_replace_their_successor(site, config, reason):
    old = site.cluster(config, size=3)
    position = old[0].complete("kept")
    if config:
        backed_up(site, "archive", position)
    else:
        old[0].run("backup --out archive")
    for node in old:
        node.kill()
    new = standby(site, "archive", config)
    new.ports = old[0].ports
    new.start().wait_ready().run("cluster end-quarantine")

    leader = leader_of([node.start() for node in old[1:]])
    if config:
        refuses(leader, reason)
    assert new.is_ready()
    assert reason in leader.run("cluster replace 1 --force", 1).stderr
    if config:
        advice = leader.run("doctor", None).stdout
        assert "Stop node" in advice and "cluster replace" not in advice
    new.complete("after")
    assert "cluster replace" not in new.log.read_text()
    new.stop().start().complete("after-restart")


def test_a_proxy_follows_only_the_cluster_that_took_over(site):
    [old], ledger = site.cluster(backup_config("first")), Ledger(site.box)
    drill, copy, successor = (Node(site, 1, backup_config(url)) for url in ("drill", "archive", "./archive/"))
    endpoints = ",".join(node.url for node in (old, drill, copy, successor))
    proxy = start_proxy(site.box, endpoints, ledger.url, "", f"--token={old.token('acme')}")

    def order():
        return request(f"{proxy}/order", {}, headers={"idempotency-key": "order"}).status

    assert order() == 201
    old.config = backup_config("archive")
    backed_up(site, "archive", old.stop().start().complete("kept"))
    until(lambda: order() == 201, "a replay under the new URL")
    for node in (successor, drill, copy):
        site.run(f"restore archive --data-dir {node.name}")
    drill.start().wait_ready()
    refuses(copy.start(), "copy of")
    old.kill()
    assert [order() for _ in range(3)] == [503] * 3
    assert copy.post("get", {"record": {"operation": "pay", "key": "kept"}}).status == 503

    successor.start().wait_ready()
    until(lambda: order() == 201, "a replay from the successor", wait_s=30)
    assert ledger.counts() == {"/order": 1}
