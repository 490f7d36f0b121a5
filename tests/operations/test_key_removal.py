"""An encryption key that `semel keys status` calls unused can be removed, and no other."""

import signal

import pytest
from deployment import eventually


def keys(box):
    return {key["id"]: key for key in box.json("keys", "status")["keys"]}


def keep_only(box, kept):
    path = box.dir / "seal.keys"
    path.write_text(next(f"[[key]]{key}" for key in path.read_text().split("[[key]]") if f"id = {kept}\n" in key))


def encrypted_node(box):
    box.run("keys", "generate", "--out=seal.keys", "--id=5")
    return box.cluster(SEMEL_SEAL_KEY_FILE="seal.keys")[0]


@pytest.mark.parametrize("new, by_restart", [(6, False), (4, True)])
def test_an_unused_key_can_go_although_seal_json_is_out_of_date(box, new, by_restart):
    node = encrypted_node(box)
    token = box.token("t")
    box.run("claim", "op", "key", "--label=note=secret", token)
    box.run("keys", "generate", "--out=seal.keys", f"--id={new}")
    if by_restart:
        node.kill().start()
    else:
        node.process.send_signal(signal.SIGHUP)
    eventually(lambda: new in keys(box))
    # This is what a node has if it stops before it notices the rotation.
    outdated = (box.dir / "data-1/seal.json").read_text()
    box.run("keys", "rotate", f"--to={new}")
    eventually(lambda: keys(box)[5]["state"] == "unused")
    node.kill()
    (box.dir / "data-1/seal.json").write_text(outdated)
    keep_only(box, new)
    node.start().wait_ready()
    assert box.json("get", "op", "key", token)["labels"] == {"note": "secret"}


def test_a_node_exits_without_a_key_that_is_still_needed(box):
    node = encrypted_node(box)
    box.run("keys", "generate", "--out=seal.keys")
    both = (box.dir / "seal.keys").read_text()
    node.kill().start().kill()
    keep_only(box, 6)
    assert "encryption key 5 is missing" in box.run("serve", status=2, **node.env).stderr
    (box.dir / "seal.keys").write_text(both)
    node.start().wait_ready()


def test_an_unused_key_can_go_from_a_member_that_stopped_during_the_rotation(box):
    box.run("keys", "generate", "--out=seal.keys")
    nodes = box.cluster(3, SEMEL_SEAL_KEY_FILE="seal.keys")
    box.run("keys", "generate", "--out=seal.keys")
    for node in nodes:
        node.process.send_signal(signal.SIGHUP)
    eventually(lambda: box.run("keys", "rotate", "--to=2"))
    nodes[2].kill()
    eventually(lambda: keys(box)[1]["state"] == "unused")
    keep_only(box, 2)
    for node in nodes:
        node.kill()
    for node in reversed(nodes):
        node.start()
    for node in nodes:
        node.wait_ready()
    assert keys(box).keys() == {2}
