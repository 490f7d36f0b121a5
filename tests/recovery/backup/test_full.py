"""Full backups to S3 and from a stopped node, and wrong settings."""

import json
import os
import shutil
import ssl

import pytest
from backup_harness import Node, backup_config
from kit import S3_SECRET, leader_of


def fingerprint(directory):
    paths = [directory, *directory.rglob("*")]
    return {path: (path.stat().st_mtime_ns, path.is_file() and hash(path.read_bytes())) for path in paths}


def test_a_full_backup_goes_to_the_bucket(site):
    [node] = site.cluster()
    node.complete("a")
    wrong = node.run("backup --final --out s3://backups/monday", 1, AWS_SECRET_ACCESS_KEY="hunter2").stderr
    assert "check the credentials" in wrong and "hunter2" not in wrong
    assert "NoSuchBucket" in node.run("backup --final --out s3://typo/monday", 1).stderr
    for url in ("gs://backups/monday", "s3:/backups", f"s3://test:{S3_SECRET}@backups/monday"):
        node.run(f"backup --final --out {url}", 2)
    node.complete("b")
    made = node.run("backup --final --out s3://backups/monday").stdout
    assert "not empty" in node.run("backup --out s3://backups/monday", 1).stderr
    assert site.run("verify s3://backups/monday").stdout == made
    assert "no backup" in site.run("verify s3://backups/mon", 1).stderr
    assert not list(site.root.glob("*:"))
    assert site.restore("s3://backups/monday --no-gap").answers("abc") == ["completed", "completed", "new"]


def test_https_needs_a_trusted_certificate(site, relay):
    site.run("certs --out certs --node 1=127.0.0.1")
    relay.tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    relay.tls.load_cert_chain(site.root / "certs/node-1-client.pem", site.root / "certs/node-1-client-key.pem")
    [node] = site.cluster()
    command = f"backup --out s3://backups/tls --s3-endpoint {relay.url.replace('http', 'https')}"
    assert "certificate" in node.run(command, 1, SSL_CERT_FILE="certs/peers-ca.pem").stderr
    assert node.run(command, SSL_CERT_FILE="certs/clients-ca.pem").stdout == site.run("verify s3://backups/tls").stdout


def test_the_metadata_service_is_not_a_fallback(site, relay):
    relay.drops = True
    env = {"AWS_ACCESS_KEY_ID": "", "AWS_SECRET_ACCESS_KEY": "", "AWS_METADATA_ENDPOINT": relay.url}
    assert "no S3 credentials" in site.run("verify s3://backups/x", 1, **env).stderr
    assert relay.connections == 0


@pytest.mark.parametrize(
    "config, message",
    [
        (backup_config("gs://backups"), "must be s3://"),
        (backup_config(f"s3://test:{S3_SECRET}@backups"), "must not contain credentials"),
        (backup_config("node-0/backups"), "outside `data_dir`"),
        (backup_config("archive", keyring_url="./archive/ring"), "outside `backup.url`"),
        (backup_config("archive", retention_s=0), "retention_s"),
        (backup_config("archive") + '[seal]\nkey_file = "seal.keys"', "keyring_url"),
    ],
)
def test_wrong_settings_stop_the_start(site, config, message):
    node = Node(site, 1, config)
    assert message in site.run(" ".join(node.arguments()), 2).stderr
    printed = site.run(" ".join([*node.arguments(), "--print-config"]), None)
    assert "[backup]" in printed.stdout and message in printed.stderr
    assert S3_SECRET not in printed.stdout + printed.stderr
    assert not node.data.exists()


@pytest.mark.parametrize(
    ("url", "status", "advice"), [("s3://typo/semel", 3, "--ignore-backup"), ("not/mounted", 1, "semel-backup")]
)
def test_init_refuses_a_url_that_it_cannot_read(site, url, status, advice):
    node = Node(site, 1, backup_config(url)).start()
    error = node.run(f"cluster init --timeout 2s --node {node.member}", status).stderr
    assert url in error and advice in error
    assert not (site.root / "not").exists()


def test_one_disk_returns_every_completion_that_it_acknowledged(site):
    nodes = site.cluster(size=3)
    first = leader_of(nodes)
    survivor, lost = (node for node in nodes if node is not first)
    lost.kill()
    keys = [f"k{i}" for i in range(41)]
    command = f"backup --from-data-dir {survivor.data.name} --out"
    assert "running node" in site.run(f"{command} rescued", 1).stderr
    assert not list(site.root.glob("rescued*"))
    for key in keys:
        first.complete(key)
        if key == "k20":
            survivor.run("cluster snapshot")
    survivor.kill()
    site.close()
    before = fingerprint(survivor.data)
    site.run(f"{command} {survivor.data.name}/inside", 2)
    site.run(f"{command} rescued")
    assert fingerprint(survivor.data) == before
    assert site.restore("rescued").answers([*keys, "unknown"]) == ["completed"] * 41 + ["indeterminate"]


def test_an_end_of_writes_in_the_tail_does_not_lift_the_quarantine(site):
    node = leader_of(site.cluster(size=3))
    node.complete("a")
    node.run("backup --final --out last")
    site.close()
    assert not json.loads(site.run(f"backup --from-data-dir {node.data.name} --out rescued").stdout)["final"]
    site.run("restore rescued --no-gap --data-dir x", 1)


def test_an_old_encrypted_disk_does_not_replace_a_newer_key_ring(site):
    site.run("keys generate --out seal.keys")
    seal = '[seal]\nkey_file = "seal.keys"\n'
    [node] = site.cluster(seal)
    node.complete("a")
    node.kill()
    shutil.copytree(node.data, site.root / "old")
    node.start().wait_ready().complete("a", "late")
    node.run("backup --out new --keyring new.ring")
    command = "backup --from-data-dir old --out s3://backups/old"
    assert "--keyring" in site.run(command, 2).stderr
    assert "is newer" in site.run(f"{command} --keyring new.ring", 1).stderr
    site.run(f"{command} --keyring old.ring")
    assert site.restore("s3://backups/old --keyring old.ring", seal).answers("a") == ["completed"]


def test_a_state_of_several_parts(site):
    [node] = site.cluster()
    for i in range(72):
        node.complete(f"k{i}", body=f"receipt-k{i}".encode() + os.urandom(250_000))
    node.kill()
    made = site.run(f"backup --from-data-dir {node.data.name} --out s3://backups/large").stdout
    assert int(json.loads(made)["bytes"]) > 16 << 20
    assert site.restore("s3://backups/large").answers(["k0", "k71"]) == ["completed"] * 2


@pytest.mark.skipif(os.geteuid() != 0, reason="needs root")
def test_an_offline_restore_as_root_keeps_the_owner(site):
    site.cluster()[0].run("backup --out full")
    for owned, target in [(site.root / "existing", "existing"), (site.root / "parent", "parent/new/data")]:
        (owned / "lost+found").mkdir(parents=True)
        os.chown(owned, 1234, 2345)
        site.run(f"restore full --data-dir {target}")
        others = [path.name for path in owned.rglob("*") if (path.stat().st_uid, path.stat().st_gid) != (1234, 2345)]
        assert others == ["lost+found"] and list((site.root / target / "wal").iterdir())
