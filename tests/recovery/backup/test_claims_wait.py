"""No claim is granted before the backup is read, and before what its lost writes have cancelled is repeated."""

import itertools
import json
import shutil
import uuid

import pytest
from backup_harness import SEAL, backed_up, backup_config
from kit import leader_of, until
from test_serving import RESEND, refuses, restart, revert_disk, save_disk

UNREAD = "until the backup is read"
UNREPEATED = "until the cancellations and stops of lost writes are repeated"
MISSING = "a cancellation or a stop may be lost"
CONFIG = SEAL + backup_config("mount/archive", keyring_url="rings")


def start(site, size=1):
    """An encrypted cluster whose backup has begun. Each disk has a copy."""
    site.run("keys generate --out seal.keys")
    (site.root / "mount").mkdir()
    nodes = site.cluster(CONFIG, size)
    kept_at = backed_up(site, "mount/archive", nodes[0].complete("kept"))["cluster_time"]
    until(lambda: all((node.data / "backup-url").exists() for node in nodes), "every node to see the backup")
    restart(nodes, save_disk)
    return [node.wait_ready() for node in nodes], kept_at


def cancel(node, key, tenant="acme"):
    return node.call("cancel", key, tenant)["state"]


def lose(site, node, kept_at, how):
    """Replaces the node with one that lacks the writes after `kept_at`."""
    if how == "rollback":
        restart([node], revert_disk)
        return node
    node.kill()
    if how == "full backup":
        return site.restore("full --keyring ring", CONFIG, wait=False)
    config = CONFIG if how == "restore" else SEAL
    return site.restore(f"mount/archive --keyring rings --to {kept_at}", config, wait=False)


def overrides(node):
    rows = node.api("audit", {}, "admin")["events"]
    return [json.dumps(row) for row in rows if "claims wait" in json.dumps(row)]


def assert_blocked(node, reason):
    refuses(node, reason)
    report = node.run("doctor", None)
    assert report.returncode == 1 and reason in " ".join(report.stdout.split()), report.stdout
    assert "resume-claims" in report.stdout


def losses():
    every = itertools.product(("rollback", "restore", "restore elsewhere", "full backup"), ("", "snapshot"))
    quick = [("rollback", ""), ("restore elsewhere", "")]
    return [pytest.param(*case, marks=() if case in quick else pytest.mark.slow) for case in every]


@pytest.mark.parametrize("how, source", losses())
def test_a_lost_cancellation_needs_neither_its_data_key_nor_room(site, how, source):
    [node], _ = start(site)
    assert node.claim("open", **RESEND, staged=True)["answer"] == "new"
    assert "code" not in node.api("policy/set", {"policy": {"records_max": "2"}})
    node.run("backup --out full --keyring ring")
    kept_at = backed_up(site, "mount/archive", int(node.status()["position"]))["cluster_time"]
    shutil.rmtree(f"{node.data}.old")
    restart([node], save_disk)
    segments = set(site.root.glob("mount/archive/*/log/*"))
    assert "code" not in node.wait_ready().api("policy/set", {"policy": {"records_max": "100"}})
    node.run("keys rotate --data --tenant acme")
    assert [cancel(node, key) for key in ("unknown", "open")] == ["cancelled"] * 2
    backed_up(site, "mount/archive", node.complete("lost"))
    if source == "snapshot":
        node.run("backup --now")
        node.kill()
        for segment in set(site.root.glob("mount/archive/*/log/*")) - segments:
            segment.unlink()

    node = lose(site, node, kept_at, how)
    assert node.claim("unknown", **RESEND)["code"] == "quota_exceeded"
    assert node.claim("open", **RESEND)["answer"] == "indeterminate"
    assert "code" not in node.api("policy/set", {"policy": {"records_max": "100"}})
    # The cancellation outlasts the quarantine, and a restart.
    node.run("cluster end-quarantine --all-recorded")
    restart([node])
    assert [node.claim(key, **RESEND)["answer"] for key in ("unknown", "other")] == ["indeterminate", "new"]
    assert node.metric("semel_unreadable_fields_total") == 0


@pytest.mark.parametrize("then", ["mended", pytest.param("overridden", marks=pytest.mark.slow)])
def test_claims_wait_for_a_segment_that_cannot_be_read(site, then):
    [node], kept_at = start(site)
    segments = set(site.root.glob("mount/archive/*/log/*"))
    assert cancel(node, "given-up") == "cancelled"
    backed_up(site, "mount/archive", node.complete("lost"))
    damaged = {segment: segment.read_bytes() for segment in set(site.root.glob("mount/archive/*/log/*")) - segments}
    backed_up(site, "mount/archive", node.complete("last"))
    node.kill()
    for segment in damaged:
        segment.write_bytes(b"damaged")

    assert_blocked(lose(site, node, kept_at, "rollback"), UNREPEATED)
    assert UNREPEATED in node.run("cluster end-quarantine --timeout 1s", 3).stderr
    if then == "mended":
        for segment, content in damaged.items():
            segment.write_bytes(content)
    else:
        assert cancel(node, "given-up") == "indeterminate"
        node.run("cluster resume-claims")
    assert node.claim("given-up", **RESEND)["answer"] == "indeterminate"
    assert len(overrides(node.wait_ready())) == (then == "overridden")


@pytest.mark.parametrize(
    "how, cause",
    [
        ("restore elsewhere", "damage"),
        pytest.param("restore", "damage", marks=pytest.mark.slow),
        pytest.param("restore elsewhere", "new tenant", marks=pytest.mark.slow),
        pytest.param("rollback", "new tenant", marks=pytest.mark.slow),
    ],
)
def test_claims_wait_for_an_operator_if_a_cancellation_cannot_be_repeated(site, how, cause):
    [node], kept_at = start(site)
    tenant = "late" if cause == "new tenant" else "acme"
    backed_up(site, "mount/archive", node.complete("first", tenant))
    segments = set(site.root.glob("mount/archive/*/log/*"))
    assert cancel(node, "given-up", tenant) == "cancelled"
    backed_up(site, "mount/archive", node.complete("lost"))
    node.kill()
    if cause == "damage":
        for segment in set(site.root.glob("mount/archive/*/log/*")) - segments:
            segment.write_bytes(b"damaged")

    node = lose(site, node, kept_at, how)
    assert_blocked(node, UNREPEATED if how == "restore" else MISSING)
    assert cancel(node, "given-up", tenant) == "indeterminate"
    node.run("cluster resume-claims")
    if how == "restore":
        until(lambda: "accounted for the log" in node.log.read_text(), "the node to give the damaged log up")
    restart([node])
    assert node.claim("given-up", tenant, **RESEND)["answer"] == "indeterminate"
    assert node.claim("other", tenant, **RESEND)["answer"] == "new"
    assert "claims don't wait" in node.run("cluster resume-claims", 1).stderr
    assert len(overrides(node)) == 1


@pytest.mark.parametrize("left", ["an empty mount point", pytest.param("nothing", marks=pytest.mark.slow)])
def test_an_old_disk_grants_nothing_while_its_backup_is_not_mounted(site, left):
    [node], _ = start(site)
    backed_up(site, "mount/archive", node.complete("shipped"))
    mount = site.root / "mount"
    node.kill()
    mount.rename(site.root / "volume")
    if left != "nothing":
        mount.mkdir()
    restart([node], revert_disk)
    assert_blocked(node, UNREAD)

    # One rename, because the node creates the directory wherever its parent exists.
    part = "" if left == "nothing" else "archive"
    (site.root / "volume" / part).rename(mount / part)
    assert node.claim("shipped")["answer"] == "indeterminate"


@pytest.mark.parametrize("then", ["mounted", pytest.param("begun anew", marks=pytest.mark.slow)])
def test_resumed_claims_upload_nothing_to_an_empty_mount_point(site, then):
    [node], _ = start(site)
    assert cancel(node, "given-up") == "cancelled"
    backed_up(site, "mount/archive", node.complete("shipped"))
    archive = site.root / "mount/archive"
    node.kill()
    archive.rename(site.root / "volume")
    restart([node], revert_disk)
    refuses(node, UNREAD)
    node.run("cluster resume-claims")
    node.complete("unchecked")
    failures = node.metric("semel_backup_failures_total")
    until(lambda: node.metric("semel_backup_failures_total") > failures + 1, "two more looks at the backup")
    assert not list(archive.iterdir())

    if then == "mounted":
        (site.root / "volume").rename(archive)
        until(lambda: node.metric("semel_in_doubt"), "the quarantine")
        assert node.claim("given-up", **RESEND)["answer"] == "indeterminate"
        assert site.restore("mount/archive --keyring rings", SEAL).answers(["shipped"]) == ["completed"]
    else:
        node.run("backup --now")
        backed_up(site, "mount/archive", node.complete("later"))


@pytest.mark.slow
def test_a_member_that_has_stayed_up_ends_the_wait_and_so_does_an_operator(site, relay):
    url = f"s3://backups/hanging-{uuid.uuid4()}"
    nodes = site.cluster(backup_config(url, endpoint=relay.url), size=3)
    backed_up(site, url, nodes[0].complete("kept"))
    relay.flowing.clear()
    for node in nodes:
        node.kill().start().wait_ready().complete(f"rolling-{node.id}")

    restart(nodes)
    for node in nodes:
        refuses(node, UNREAD)
    follower = next(node for node in nodes if node is not leader_of(nodes))
    assert_blocked(follower, UNREAD)
    follower.run("cluster resume-claims")
    for node in nodes:
        node.wait_ready().complete(f"resumed-{node.id}")
    [row] = overrides(follower)
    assert UNREAD in row
    assert "has not checked the backup" in follower.run("doctor --max-backup-age 1s", None).stdout


@pytest.mark.slow
def test_a_rollback_is_still_found_after_an_operator_has_resumed_claims(site, relay):
    url = "s3://backups/resumed"
    [node] = site.cluster(backup_config(url, endpoint=relay.url))
    restart([node], save_disk)
    assert cancel(node.wait_ready(), "given-up") == "cancelled"
    backed_up(site, url, node.complete("lost"))
    relay.drops = True
    restart([node], revert_disk)
    refuses(node, UNREAD)
    node.run("cluster resume-claims")
    node.complete("unchecked")
    relay.drops = False
    until(lambda: node.metric("semel_in_doubt"), "the quarantine")
    assert node.claim("lost")["answer"] == "indeterminate"
