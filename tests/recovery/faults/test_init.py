"""`semel cluster init`."""

import json
import shutil

import pytest
from kit import WAIT_S, Node, until, write_tokens

EXPIRED = "--not-after=2020-01-01T00:00:00Z"


def test_init_waits_for_names_and_peers_and_can_be_repeated(cluster):
    a, b, c = cluster.nodes
    for node in cluster.nodes:
        node.host = f"node-{node.id}.test"
    init = a.spawn(*cluster.init(), "--timeout=80s")
    assert "is not reachable" in init.stdout.readline()
    a.launch()
    b.launch()
    cluster.resolve([a, b])
    assert any("node 3 can't be reached" in line for line in init.stdout)
    a.run(*cluster.init(), "--timeout=100ms", status=3)
    cluster.resolve([a, b, c])
    c.launch()
    assert init.wait(WAIT_S) == 0
    existing = {"cluster_id": a.status()["cluster_id"], "created": False}
    until(c.is_ready)
    assert json.loads(b.run(*cluster.init())) == existing
    assert json.loads(a.run(*cluster.init(), EXPIRED)) == existing
    assert "was not created" in a.run(*cluster.init(), "--admin-token-file=late.token")
    assert not (cluster.root / "late.token").exists()
    assert "different members" in a.run(*cluster.init()[:-1], status=1)

    c.kill()
    shutil.rmtree(c.data)
    c.launch()
    assert "semel cluster replace" in c.run(*cluster.init(), status=1)
    assert "semel cluster replace" in c.run(*cluster.init(), EXPIRED, status=1)
    a.run("replace", c.id, "--force")
    assert json.loads(c.run(*cluster.init())) == existing

    for node in cluster.nodes:
        node.kill()
        shutil.rmtree(node.data)
    for node in cluster.nodes:
        node.launch()
    for node in cluster.nodes:
        assert "semel restore" in node.run(*cluster.init(), EXPIRED, status=1)
        assert node.status()["role"] == "unformed"


@pytest.mark.slow
def test_init_through_all_nodes_at_once_forms_one_cluster(cluster):
    inits = [node.spawn(*cluster.init()) for node in cluster.nodes]
    for node in cluster.nodes:
        node.launch()
    outputs = [init.communicate(timeout=WAIT_S)[0] for init in inits]
    assert [init.returncode for init in inits] == [0, 0, 0], outputs
    assert len({json.loads(output[output.index("{") :])["cluster_id"] for output in outputs}) == 1
    cluster.nodes[0].complete("first")


def init(node, *flags, status=0):
    return node.box.run("cluster", "init", f"--node={node.member}", *node.admin_flags(), *flags, status=status).stderr


def test_a_cluster_without_an_encryption_key_must_be_asked_for(box):
    del box.env["SEMEL_ALLOW_UNENCRYPTED"]
    write_tokens(box)
    box.run("keys", "generate", "--out=seal.keys")
    plain, sealed = Node(box, name="plain").start(), Node(box, config='seal.key_file = "seal.keys"').start()
    assert "--allow-unencrypted" in init(plain, "--wait", status=1)
    assert not plain.is_ready()
    init(plain, "--allow-unencrypted")
    init(plain)
    init(sealed)


def test_a_cluster_without_a_backup_must_be_asked_for(box):
    del box.env["SEMEL_NO_BACKUP"]
    write_tokens(box)
    node = Node(box).start()
    for flags in (["--wait"], ["--ignore-backup"]):
        assert "--no-backup" in init(node, *flags, status=1)
    init(node, "--no-backup")
    init(node)


@pytest.mark.parametrize("url", ["mount", "mount/backup", "mount/semel/backup"])
def test_a_disk_that_is_not_mounted_is_not_taken_for_an_unused_backup(box, url):
    write_tokens(box, "acme")
    (mount := box.dir / "mount").mkdir()
    node = Node(box, config=f'backup.url = "{url}"').start()
    assert f"touch {url}/semel-backup" in init(node, "--no-backup", status=1)
    (box.dir / url).mkdir(parents=True, exist_ok=True)
    (box.dir / url / "semel-backup").touch()
    init(node, "--wait")
    node.complete("paid")
    until(lambda: list(mount.rglob("manifest.json")), "the backup")

    node.kill()
    shutil.rmtree(node.data)
    mount.rename(box.dir / "unmounted")
    mount.mkdir()
    assert "semel restore" in init(node.start(), "--wait", status=1)
    (box.dir / "unmounted").rename(mount)
    # As release 0.7.0 left it.
    (box.dir / url / "semel-backup").unlink()
    assert "--ignore-backup" in init(node, status=1)
    box.run("restore", url, f"--node={node.member}", *node.admin_flags())
    node.wait_ready()


def test_a_cluster_that_nobody_could_use_is_refused(box):
    node = Node(box).start()
    assert "--admin-token-file" in init(node, status=1)
    init(node, "--admin-token-file=admin.token")
    create = ["token", "create", "--token=@admin.token", "--tenant=a", "--permission=claim"]
    box.run(*create, f"--endpoint={node.wait_ready().url}")
