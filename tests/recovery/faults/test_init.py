"""`semel cluster init`."""

import json
import shutil

import pytest
from kit import WAIT_S, Node, until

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


def test_a_cluster_without_an_encryption_key_must_be_asked_for(box):
    del box.env["SEMEL_ALLOW_UNENCRYPTED"]
    box.run("keys", "generate", "--out=seal.keys")
    plain, sealed = Node(box, name="plain").start(), Node(box, config='seal.key_file = "seal.keys"').start()

    def init(node, *flags, status=0):
        return box.run("cluster", "init", f"--node={node.member}", *node.admin_flags(), *flags, status=status).stderr

    assert "--allow-unencrypted" in init(plain, "--wait", status=1)
    assert not plain.is_ready()
    init(plain, "--allow-unencrypted")
    init(plain)
    init(sealed)
