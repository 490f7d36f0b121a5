"""What the backup shows reaches the serving path: a rollback, a successor, a revocation."""

import json
import shutil
import uuid
from concurrent.futures import ThreadPoolExecutor

import pytest
from backup_harness import SEAL, Node, backed_up, backup_config, purge_log
from kit import leader_of, request, until

RESEND = {"on_failure": "resend", "resend_for_s": 3600}


def try_claim(node, key, token=None):
    body = {"record": {"operation": "pay", "key": key}, "request": {}, "attempt_id": str(uuid.uuid4())}
    return request(f"{node.client}/v1/claim", body, token or node.token("acme"))


def refuses(node, reason):
    """Claims until the node gives this reason, and fails if it grants one before."""

    def gives_reason():
        answer = try_claim(node, "refused")
        assert answer.status == 503, answer.text
        return reason in answer.text and reason in node.get("/readyz").text

    until(gives_reason, reason)


def token_command(node, line, caller="admin", status=0):
    return node.site.run(f"token {line} --endpoint {node.url} --token {node.token(caller)}", status)


def new_token(node):
    return json.loads(token_command(node, "create --tenant acme --permission claim --json").stdout)["token"]


def revoke(node, token, **how):
    return token_command(node, f"revoke {token.removeprefix('semel_').split('.')[0]} --reason leaked", **how)


def revoke_and_forget(node, token, key):
    revoke(node, token)
    assert "code" not in node.call("forget", key)


def restart(nodes, while_stopped=lambda node: None):
    for node in nodes:
        node.kill()
    for node in nodes:
        while_stopped(node)
    for node in nodes:
        node.launch()


def save_disk(node):
    shutil.copytree(node.data, f"{node.data}.old")


def revert_disk(node):
    shutil.rmtree(node.data)
    shutil.copytree(f"{node.data}.old", node.data)


@pytest.mark.slow
def test_reverting_all_disks_starts_the_quarantine_before_any_claim(site):
    url = "s3://backups/reverted"
    site.run("keys generate --out seal.keys")
    nodes = site.cluster(SEAL + backup_config(url, keyring_url="rings"), size=3)
    node, token = nodes[0], new_token(nodes[0])
    # A cancellation needs the feature level to rise. At a new cluster's first level, a quarantine holds all resends.
    until(lambda: node.call("cancel", "early").get("state") == "cancelled", "the feature level")
    backed_up(site, url, node.complete("private"))
    restart(nodes, save_disk)
    revoke_and_forget(node.wait_ready(), token, "private")
    assert node.call("cancel", "given-up")["state"] == "cancelled"
    fence = node.complete("lost")
    backed_up(site, url, fence)

    for _ in range(2):
        restart(nodes, revert_disk)
        with ThreadPoolExecutor() as pool:
            # The quarantine alone would let this resend run, so the cancellation must be back before the first claim.
            resends = pool.map(lambda each: each.claim("given-up", **RESEND)["answer"], nodes)
            assert list(pool.map(lambda each: each.claim("lost")["answer"], nodes)) == ["indeterminate"] * 3
            assert list(resends) == ["indeterminate"] * 3
        assert node.wait_ready().answers(["private"]) == ["expired"]
        assert try_claim(node, "any", token).status == 401
        resent = node.claim("fresh", **RESEND)
        assert resent.get("answer") == "new" and int(resent["fence"]) > fence, resent
        fence = int(resent["fence"])
    assert "the disks were rolled back" in node.run("doctor", None).stdout

    node.run("cluster end-quarantine")
    restart(nodes)
    node.complete("after")
    assert node.metric("semel_unreadable_fields_total") == 0


def test_a_lost_cancellation_is_repeated_by_the_first_check(site):
    [node] = site.cluster(backup_config("archive"))
    backed_up(site, "archive", node.complete("kept"))
    restart([node], save_disk)
    assert node.call("cancel", "given-up")["state"] == "cancelled"
    backed_up(site, "archive", node.complete("lost"))
    restart([node], revert_disk)
    assert node.claim("given-up", **RESEND)["answer"] == "indeterminate"
    # A repeat that had to wait for the gate would race with the first claims.
    assert "could not check the backup" not in (site.root / f"{node.name}.log").read_text()


def test_a_damaged_head_is_not_taken_for_a_rollback(site):
    [node] = site.cluster(backup_config("archive"))
    backed_up(site, "archive", node.complete("a"))
    [head] = site.root.glob("archive/*/head")
    restart([node], lambda _: head.write_text("1" + head.read_text()[1:]))
    backed_up(site, "archive", node.complete("b"))


@pytest.mark.slow
def test_a_superseded_cluster_refuses_until_it_takes_over(site, relay):
    url = "s3://backups/superseded"
    config = backup_config(url, endpoint=relay.url)
    old = site.cluster(config, size=3)
    token = new_token(old[0])
    old_id = backed_up(site, url, old[0].complete("a"))["cluster_id"]
    # The survivor has no quorum, so it does not count as running.
    for node in old[:2]:
        node.kill()
    new = site.restore(url, backup_config(url))
    new.run("cluster end-quarantine")
    revoke_and_forget(new, token, "a")
    position = new.complete("b")
    reason = f"superseded by cluster {backed_up(site, url, position)['cluster_id']}"
    assert reason in site.run(f"verify {url} --cluster {old_id}").stderr
    assert site.restore(f"{url} --cluster {old_id}").answers("a") == ["expired"]

    for node_config, relay.drops in [(config, False), ("", False), (config, True)]:
        for node in old:
            node.config = node_config
        restart(old)
        for node in old:
            refuses(node, reason)
    assert "it was superseded" in old[0].run("doctor", None).stdout

    relay.drops = False
    leader = leader_of(old)
    follower = next(node for node in old if node is not leader)
    assert json.loads(follower.run("cluster take-over --json").stdout) == {"changed": True}
    assert leader.answers("b") == ["indeterminate"]
    until(lambda: new.metric("semel_cluster_inactive"), "the successor to stop")
    refuses(new, f"superseded by cluster {old_id}")
    leader.run("cluster end-quarantine")
    assert json.loads(leader.run("cluster take-over --json").stdout) == {"changed": False}
    assert (later := leader.complete("c")) > position
    assert backed_up(site, url, later)["cluster_id"] == old_id


@pytest.mark.slow
def test_a_drill_with_productions_configuration_does_not_stop_it(site):
    config = backup_config("archive")
    [production] = site.cluster(config)
    original = backed_up(site, "archive", production.complete("a"))["cluster_id"]
    copy = Node(site, 1, config)
    site.run(f"restore archive --data-dir {copy.name}")
    refuses(copy.start(), f"copy of cluster {original}")
    assert backed_up(site, "archive", production.complete("b"))["cluster_id"] == original

    production.kill()
    restart([copy], lambda node: (node.data / "inactive").unlink(missing_ok=True))
    refuses(copy, "copy of")
    for copy.config in ("", backup_config("elsewhere")):
        assert copy.kill().start().wait_ready().answers("ab") == ["completed", "indeterminate"]
    production.start().complete("c")


@pytest.mark.parametrize("hard", [False, pytest.param(True, marks=pytest.mark.slow, id="new data key and lost log")])
def test_revocations_survive_a_restore_to_an_earlier_time(site, hard):
    site.run("keys generate --out seal.keys")
    [node] = site.cluster(SEAL + backup_config("archive", keyring_url="rings"))
    revoked, kept = new_token(node), new_token(node)
    node.complete("private", body=b"receipt-private" * 1000)
    early = backed_up(site, "archive", node.complete("kept"))["cluster_time"]
    segments = set(site.root.glob("archive/*/log/*"))
    assert "not_found" in revoke(node, kept, caller="late", status=1).stderr
    if hard:
        node.run("keys rotate --data --tenant acme")
    revoke_and_forget(node, revoked, "private")
    backed_up(site, "archive", node.complete("later"))
    if hard:
        node.run("backup --now")
    node.kill()
    for path in set(site.root.glob("archive/*/log/*")) - segments if hard else []:
        path.unlink()
    restored = site.restore(f"archive --keyring rings --to {early}", SEAL)
    assert restored.answers(["private", "kept", "later"]) == ["expired", "completed", "indeterminate"]
    assert [try_claim(restored, "kept", token).status for token in (revoked, kept)] == [401, 200]


def test_a_restore_to_an_earlier_time_keeps_later_cancellations(site):
    site.run("keys generate --out seal.keys")
    [node] = site.cluster(SEAL + backup_config("archive", keyring_url="rings"))
    resend = {"on_failure": "resend", "resend_for_s": 3600, "staged": True}
    assert node.claim("staged", **resend)["answer"] == "new"
    early = backed_up(site, "archive", node.complete("kept"))["cluster_time"]
    assert [node.call("cancel", key)["state"] for key in ("staged", "unknown")] == ["cancelled"] * 2
    backed_up(site, "archive", node.complete("later"))
    node.kill()
    restored = site.restore(f"archive --keyring rings --to {early}", SEAL)
    answers = [restored.claim(key, **resend)["answer"] for key in ("staged", "unknown", "other")]
    assert answers == ["indeterminate", "indeterminate", "new"]
    assert restored.call("key-status", "unknown")["state"] == "indeterminate"
    assert restored.metric("semel_unreadable_fields_total") == 0


@pytest.mark.slow
def test_a_running_leader_finds_and_repairs_flipped_bits(site):
    def flip(pattern):
        content = bytearray((path := max(site.root.glob(f"archive/*/{pattern}"))).read_bytes())
        content[20] ^= 1
        path.write_bytes(content)

    [node] = site.cluster(backup_config("archive"))
    backed_up(site, "archive")
    backed_up(site, "archive", node.complete("a"))
    flip("log/*.log")
    position = node.complete("b")
    until(lambda: node.metric("semel_backup_corrupt_objects_total"), "the scrub")
    assert backed_up(site, "archive", position)["snapshots"] == "1", "the segment came from the log"

    for snapshots, pattern in enumerate(["log/*.log", "snapshots/*/data/part-000000"], 2):
        flip(pattern)
        purge_log(node, f"filler-{snapshots}")
        node.stop().start()
        until(lambda n=snapshots: len(list(site.root.glob("archive/*/snapshots/*/data/manifest.json"))) == n)
        assert node.metric("semel_backup_corrupt_objects_total") == 1
        assert site.restore("archive").answers(["a", "b", f"filler-{snapshots}-69"]) == ["completed"] * 3
        assert node.metric("semel_backup_damaged") == 0


def test_a_follower_of_a_new_cluster_drains(site):
    nodes = site.cluster(size=3)
    leader = leader_of(nodes)
    follower = next(node for node in nodes if node is not leader)
    answer = request(f"{follower.admin}/v1/admin/backup", {"action": "drain"}, leader.token("admin"))
    assert answer.status == 200, answer.text
    assert "final backup" in try_claim(leader, "late").text


@pytest.mark.slow
def test_a_follower_takes_a_snapshot_and_drains_for_a_final_backup(site):
    nodes = site.cluster(backup_config("archive"), size=3)
    leader = leader_of(nodes)
    follower = next(node for node in nodes if node is not leader)
    path = json.loads(follower.run("backup --now").stdout)["path"]
    site.run(f"verify {path}/data")

    fence = leader.claim("running", lease_ms=120_000)["fence"]
    assert request(f"{follower.admin}/v1/admin/backup", {"action": "drain"}, leader.token("admin")).status == 200
    assert "final backup" in try_claim(leader, "abandoned-drain").text
    leader.complete("abandoned-drain")
    command = ["backup", "--final", "--out=last", "--timeout=2m", *follower.admin_flags()]
    backup = site.box.spawn("final", follower.binary, *command)
    backup.until(lambda: "waiting for running requests: 1" in (site.root / "final.log").read_text(), "the drain")
    assert [(try_claim(node, "late").status, node.is_ready()) for node in nodes] == [(503, True)] * 3
    assert leader.call("complete", "running", fence=fence, outcome={"status": 200})["state"] == "completed"
    assert backup.wait(120) == 0
    moved = site.restore("last --no-gap")
    assert [moved.claim(key)["answer"] for key in ("running", "late")] == ["completed", "new"]
