"""Continuous backup: restores, leader changes, outages, damage, retention and encryption."""

import json
import os
import re
import shutil
import struct
import subprocess
import time

import pytest
from backup_harness import SEAL, Node, backed_up, backup_config, purge_log
from kit import form, leader_of, until


def files(directory):
    return {path: path.read_bytes() for path in directory.rglob("*") if path.is_file()}


def plaintext(directory):
    """All bytes below a directory, and what every zstd frame among them expands to."""
    found = b""
    for content in files(directory).values():
        found += content
        for frame in re.finditer(re.escape(b"\x28\xb5\x2f\xfd"), content):
            found += subprocess.run(["zstd", "-dc"], input=content[frame.start() :], capture_output=True).stdout
    return found


def root_keys(directory):
    """The wrapped root keys in all key rings below a directory."""
    pattern = re.escape(struct.pack(">I", 76)) + b"\0\0\0[\1\2](.{72})"
    return {key for ring in files(directory).values() for key in re.findall(pattern, ring[37:], re.S)}


def test_leader_changes_then_total_loss(site, relay):
    url = "s3://backups/leaders"
    configs = [backup_config(url, endpoint=relay.url), backup_config(url), backup_config(url)]
    nodes = [Node(site, i + 1, config).start() for i, config in enumerate(configs)]
    form(nodes)
    nodes[0].run("cluster transfer 1")
    early = backed_up(site, url, nodes[0].complete("a"))

    # Node 1 is deposed in the middle of an upload, which arrives after its successor's.
    relay.flowing.clear()
    nodes[0].complete("b")
    until(relay.holding.is_set, "a held upload")
    nodes[0].run("cluster transfer 2")
    backed_up(site, url, nodes[1].complete("c"))
    relay.flowing.set()
    nodes[1].kill()
    report = backed_up(site, url, leader_of([nodes[0], nodes[2]]).complete("d"))
    assert len(report["windows"]) == 1
    site.close()

    past = f"{url} --to {early['cluster_time']}"
    assert site.restore(past).answers("abcd") == ["completed"] + ["indeterminate"] * 3
    assert "still ran" in site.run(f"restore {past} --gap-end {early['cluster_time']} --data-dir x", 2).stderr
    assert "begins at" in site.run(f"restore {url} --to 2020-01-01T00:00:00Z --data-dir x", 1).stderr
    site.run(f"restore {url} --no-gap --data-dir x", 1)
    assert not (site.root / "x").exists()

    nodes = [Node(site, i + 1, backup_config(url)).start() for i in range(3)]
    assert "holds a backup" in nodes[0].run(f"cluster init --node {nodes[0].member}", 1).stderr
    form(nodes, f"restore {url}")
    assert nodes[2].answers("abcde") == ["completed"] * 4 + ["indeterminate"]
    status = json.loads(nodes[2].run("cluster status --json").stdout)
    restored = status["cluster_id"]
    assert backed_up(site, f"{url} --cluster {restored}", int(status["position"]))["records"] == "5"
    assert backed_up(site, url)["cluster_id"] == restored
    assert backed_up(site, f"{url} --cluster {report['cluster_id']}")["records"] == "4"


def test_an_outage_holds_nothing_back_and_ends_with_a_snapshot(site, relay):
    url = "s3://backups/outage"
    [node] = site.cluster(backup_config(url, endpoint=relay.url))
    backed_up(site, url, node.complete("a"))
    relay.drops = True
    node.complete("b")
    position = purge_log(node, "filler")
    until(
        lambda: node.metric("semel_backup_failures_total") and node.metric("semel_backup_age_seconds") >= 3,
        "the metrics",
    )
    assert site.restore(url).answers("ab") == ["completed", "indeterminate"]
    relay.drops = False
    report = backed_up(site, url, position)
    assert (report["snapshots"], len(report["windows"])) == ("2", 2)
    until(lambda: node.metric("semel_backup_age_seconds") < 3, "a current backup")
    assert site.restore(url).answers(["a", "b", "filler-69"]) == ["completed"] * 3


def test_damage_is_reported_and_a_gap_is_repaired(site):
    [node] = site.cluster(backup_config("archive"))
    backed_up(site, "archive")
    for key in "abc":
        backed_up(site, "archive", node.complete(key, body=f"receipt-{key}".encode() * 2000))
    node.stop()
    objects = files(next(site.root.glob("archive/*/head")).parent)
    assert sum(map(len, objects.values())) < 18_000, "three bodies take less than one"
    for path, content in objects.items():
        path.write_bytes(content[:20] + bytes([content[20] ^ 1]) + content[21:])
        assert path.name in site.run("verify archive", 1).stderr
        path.unlink()
        site.run("verify archive", 1)
        if path.name != "head":
            site.run("restore archive --data-dir x", 1)
        path.write_bytes(content)
    assert not (site.root / "x").exists()

    max(site.root.glob("archive/*/log/*.log")).unlink()
    error = site.run("restore archive --data-dir x", 1).stderr
    assert "gap" in error
    partial = site.restore("archive " + re.search(r"--to \S+", error)[0], wait=False)
    until(lambda: "a cancellation or a stop may be lost" in partial.get("/readyz").text, "claims to wait")
    partial.run("cluster resume-claims")
    assert partial.answers("abc") == ["completed", "completed", "indeterminate"]
    node.start()
    until(lambda: len(list(site.root.glob("archive/*/snapshots/*/data/manifest.json"))) == 2, "a new snapshot")
    assert site.restore("archive").answers("abc") == ["completed"] * 3
    assert "gap" in site.run("verify archive", 1).stderr


def test_an_idle_cluster_uploads_nothing_and_stays_current(site):
    [node] = site.cluster(backup_config("archive"))
    backed_up(site, "archive")
    backed_up(site, "archive", [node.complete(f"k{s}", replay_s=s, evidence_s=s) for s in (2, 3, 4)][-1])
    uploaded = node.metric("semel_backup_uploaded_bytes_total")
    until(lambda: node.metric("semel_records") == 0, "the records to expire")
    time.sleep(1.1)  # One more upload interval.
    until(lambda: node.metric("semel_backup_age_seconds") < 2, "a current backup")
    assert node.metric("semel_backup_uploaded_bytes_total") == uploaded > 0
    assert node.metric("semel_backup_failures_total") == 0


def test_retention_removes_bodies_and_spares_other_clusters(site):
    [other] = site.cluster(backup_config("archive"))
    backed_up(site, "archive", other.complete("other"))
    other.kill()
    before = files(site.root / "archive")
    config = backup_config("archive", snapshot_interval_s=1, retention_s=1)
    [node] = site.cluster(config, form="cluster init --ignore-backup")
    cluster = json.loads(node.run("cluster status --json").stdout)["cluster_id"]
    own = site.root / "archive" / cluster
    node.complete("kept")
    node.complete("private")
    until(lambda: b"receipt-private" in plaintext(own), "the upload")
    assert "code" not in node.call("forget", "private")
    until(lambda: b"receipt-private" not in plaintext(own), "retention")
    node.kill()
    assert before.items() <= files(site.root / "archive").items()
    assert cluster in site.run("restore archive --data-dir x", 1).stderr
    source = f"archive --cluster {cluster}"
    assert site.restore(source).answers(["kept", "private"]) == ["completed", "expired"]


def test_retention_removes_the_log_before_the_only_snapshot(site):
    [node] = site.cluster(backup_config("archive"))
    backed_up(site, "archive")
    node.complete("kept")
    backed_up(site, "archive", node.complete("private"))
    assert "code" not in node.call("forget", "private")
    node.stop()
    # As if no snapshot had succeeded until now.
    shutil.rmtree(next(site.root.glob("archive/*/snapshots")))
    node.start()
    until(lambda: snapshots(site) and node.metric("semel_backup_snapshot_age_seconds") >= 2, "an old snapshot")
    assert b"receipt-private" in plaintext(site.root / "archive")
    node.config = backup_config("archive", retention_s=1)
    node.stop().start().wait_ready()
    until(lambda: b"receipt-private" not in plaintext(site.root / "archive"), "retention")
    assert len(snapshots(site)) == 1
    backed_up(site, "archive", node.complete("later"))
    node.kill()
    assert site.restore("archive").answers(["kept", "private", "later"]) == ["completed", "expired", "completed"]


def test_a_new_snapshot_is_not_reported_as_missing(site):
    [node] = site.cluster(backup_config("archive", snapshot_interval_s=2))
    until(lambda: node.metric("semel_backup_snapshot_age_seconds"), "the first snapshot")
    before = set(site.root.glob("archive/*/snapshots/*"))

    def took_two_more():
        node.complete(os.urandom(8).hex())
        assert node.metric("semel_backup_snapshot_age_seconds") > 0
        return len(set(site.root.glob("archive/*/snapshots/*")) - before) >= 2

    until(took_two_more, "more snapshots")


def snapshots(site):
    return set(site.root.glob("archive/*/snapshots/*/data/manifest.json"))


@pytest.mark.slow
def test_an_unchanged_state_is_not_uploaded_again(site):
    [node] = site.cluster(backup_config("archive", snapshot_interval_s=1))

    def rests():
        return node.metric("semel_backup_snapshot_age_seconds") >= 5

    until(rests, "a pause in the snapshots", wait_s=30)
    before = snapshots(site)
    node.complete("a")
    until(lambda: snapshots(site) > before, "a snapshot of the change")


@pytest.mark.slow
def test_a_log_that_outgrows_the_snapshot_causes_another(site):
    [node] = site.cluster(backup_config("archive"))
    before = until(lambda: snapshots(site), "the first snapshot")
    for number in range(280):
        assert number > 250 or snapshots(site) == before
        node.complete(str(number), body=os.urandom(250_000))
    until(lambda: snapshots(site) > before, "a second snapshot")


def test_a_damaged_snapshot_is_replaced_by_an_older_one_and_the_log(site):
    [node] = site.cluster(backup_config("archive", snapshot_interval_s=1))
    backed_up(site, "archive")
    node.complete("a")
    until(lambda: b"receipt-a" in plaintext(next(site.root.glob("archive/*/snapshots"))), "a snapshot")
    backed_up(site, "archive", node.complete("b"))
    node.stop()
    for part in sorted(site.root.glob("archive/*/snapshots/*/data/part-000000"))[1:]:
        part.write_bytes(b"damaged")
    assert "warning: could not load" in site.run("restore archive --data-dir x").stderr
    assert site.restore("archive").answers("ab") == ["completed"] * 2


def test_a_rolled_back_disk_does_not_overwrite_the_backup(site):
    [node] = site.cluster(backup_config("archive"))
    node.kill()
    shutil.copytree(node.data, site.root / "old")
    backed_up(site, "archive", node.start().wait_ready().complete("a"))
    node.kill()
    before = files(site.root / "archive")
    shutil.rmtree(node.data)
    (site.root / "old").rename(node.data)
    node.start().wait_ready()
    until(lambda: "rolled back" in node.log.read_text(), "the refusal")
    assert node.answers("a") == ["indeterminate"]
    node.run("cluster end-quarantine")
    node.complete("b")
    for key in "cdef":
        node.complete(key)
    purge_log(node, "filler")
    node.kill()
    node.start()
    until(lambda: node.metric("semel_backup_failures_total"), "the refusal without the log")
    assert {path.name for path, _ in before.items() ^ files(site.root / "archive").items()} == {"diverged"}
    assert site.restore("archive").answers("ab") == ["completed", "indeterminate"]


def test_encrypted_backups_hold_no_root_key_and_shredding_reaches_the_past(site):
    site.run("keys generate --out seal.keys")
    [node] = site.cluster(SEAL + backup_config("archive", keyring_url="rings"))
    source = "archive --keyring rings"
    backed_up(site, source)
    node.complete("a", "gone")
    early = backed_up(site, source, node.complete("a", "late"))
    assert early["snapshots"] == "1", "both tenants are only in the log"
    keys = root_keys(site.root / "rings")
    assert len(keys) == 3

    node.run("tenant shred gone --confirm gone --reason test")
    until(lambda: len(root_keys(site.root / "rings")) == 2, "the destroyed key to leave")
    node.stop()
    site.run("keys generate --out seal.keys")
    node.start().wait_ready().run("keys rotate")
    until(lambda: not root_keys(site.root / "rings") & keys, "the rewrapped keys")
    backed_up(site, source, node.complete("b", "late"))
    node.kill()
    keys |= root_keys(site.root / "rings")
    stored = plaintext(site.root / "archive")
    assert len(keys) == 5 and b"gone" in stored
    assert not any(secret in stored for secret in [*keys, b"receipt-"])

    assert "--keyring" in site.run("restore archive --data-dir x", 1).stderr
    past = f"{source} --to {early['cluster_time']}"
    assert "--keys" in site.run(f"restore {past} --data-dir x", 1).stderr
    for arguments, second in [(source, "completed"), (f"{past} --keys seal.keys", "indeterminate")]:
        restored = site.restore(arguments, SEAL)
        assert restored.answers("ab", "late") == ["completed", second]
        assert restored.answers("a", "gone") == ["forbidden"]


def test_key_ring_and_retention_in_s3(site):
    site.run("keys generate --out seal.keys")
    url, ring = "s3://backups/sealed/", "s3://keyrings"
    [node] = site.cluster(SEAL + backup_config(url, keyring_url=ring, snapshot_interval_s=1, retention_s=2))
    first = backed_up(site, url)["windows"][0]["from"]
    position = node.complete("a")
    until(lambda: backed_up(site, url, position)["windows"][0]["from"] > first, "retention")
    node.kill()
    assert site.restore(f"{url} --keyring {ring}", SEAL).answers("a") == ["completed"]
