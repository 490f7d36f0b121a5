"""The clusters that make_clusters.py left behind go on as they were: in quarantine, superseded or rolled back."""

import json
import shutil

import pytest
import tomllib
from clusters import CONTINUOUS, RESEND, SetupNode, refusal
from harness import HERE, b64, scratch, within
from kit import Node, Sandbox, until, write_tokens
from writing import stamp

pytestmark = pytest.mark.parametrize("archive", sorted(HERE.glob("*/clusters.tar.xz")), ids=lambda one: one.parent.name)


@pytest.fixture
def unpack(archive, box):
    def unpack(name):
        inner = box.enter_context(Sandbox(box.enter_context(scratch(archive)) / name))
        if name != "setup":  # It has its own.
            write_tokens(inner, "acme")
        return inner, json.loads((inner.dir / "expected.json").read_text())

    return unpack


def serve(box, name, config=""):
    return Node(box, name=name, config=config).start().wait_ready()


def assert_replays(node, *keys):
    for key in keys:
        within({"answer": "completed", "outcome": {"body": b64(f"receipt-{key}".encode())}}, node.claim(key), key)


def assert_held(node, *keys, **terms):
    for key in keys:
        within({"answer": "indeterminate", "reason": "restored"}, node.claim(key, **terms), key)


@pytest.mark.parametrize("without_store", [False, True], ids=["whole", "without_store"])
def test_a_quarantine_continues(unpack, without_store):
    box, expected = unpack("quarantine")
    if without_store:
        [store] = (path for path in box.dir.glob("restored/store*") if path.is_dir())
        shutil.rmtree(store)
    node = serve(box, "restored")
    # The advice uses the command's plain name. The released name is run below.
    gap = json.loads(json.dumps(expected["gap"]).replace("end-doubt", "end-quarantine"))
    # Without the wait for the duplicate window, following it could repeat a lost request.
    window = "In both cases, the longest duplicate window must have passed since that time. "
    gap["advice"] = gap["advice"].replace("Until then", window + "Until then")
    within(gap, node.status()["quarantine"], "quarantine")
    assert_replays(node, "backed-up")
    assert_held(node, "running", "held-unseen")
    assert_held(node, "held-early", "held-late", created_at=stamp())
    for age in ("early", "late", "unseen"):
        for key, terms in {f"receipt-{age}": {"on_failure": "receipt"}, f"resend-{age}": RESEND}.items():
            answer = node.claim(key, **terms)
            if answer.get("held") == "resend_window":
                assert node.call("get", key)["resend_until"] < stamp(), key
            else:
                same_key = expected["downstream_keys"][key]
                within({"answer": "new", "recovering": True, "downstream_key": same_key}, answer, key)

    box.run("cluster", "end-doubt", *node.admin_flags())
    assert_held(node, "running", "held-early", "held-late", "held-unseen")
    node.complete("new")


# Without its backup, a copy is an independent cluster.
@pytest.mark.parametrize(("name", "source"), [("original", "disk"), ("original", "backup"), ("copy", "backup")])
def test_an_inactive_cluster_refuses_claims(unpack, name, source):
    box, _ = unpack("superseded")
    if source == "backup":
        (box.dir / name / "inactive").unlink()
    node = Node(box, name=name, config=CONTINUOUS if source == "backup" else "").start()
    assert refusal(node, "of-the-successor")["code"] == "unavailable"


def test_a_successor_notices_its_predecessors_later_write(unpack):
    box, expected = unpack("superseded")
    node = serve(box, "successor", CONTINUOUS)
    assert node.status()["cluster_id"] == expected["active"]
    assert_replays(node, "backed-up", "uploaded", "of-the-successor")
    assert_held(node, "after-the-gap")


def test_a_restore_takes_the_active_cluster(unpack):
    box, _ = unpack("superseded")
    box.run("restore", "continuous", "--data-dir=restored")
    assert_replays(serve(box, "restored"), "backed-up", "uploaded", "of-the-successor")


def test_a_rollback_is_remembered_and_gets_no_second_quarantine(unpack):
    box, _ = unpack("rolled_back")
    node = serve(box, "original", CONTINUOUS)
    until(lambda: node.metric("semel_backup_diverged") == 1, "the marker to be read")
    assert_replays(node, "backed-up", "after-the-rollback")
    assert_held(node, "lost")
    node.complete("new")
    node.stop()
    box.run("restore", "continuous", "--data-dir=restored")
    assert_replays(serve(box, "restored"), "lost")


@pytest.mark.parametrize("renew", [False, True], ids=["unchanged", "renewed"])
def test_a_setup_directory_serves(unpack, renew):
    box, _ = unpack("setup")
    if renew:
        before = {path: path.read_bytes() for path in box.dir.glob("cluster/**/*") if path.is_file()}
        box.run("setup", "--renew", "--out=cluster")
        changed = {path.name for path, content in before.items() if path.read_bytes() != content}
        assert "node-1-client.pem" in changed
        if box.dir / "cluster/app/finish.token" not in before:
            # A directory of 0.3.0 gains that token, and nothing else in its tables changes.
            token = (box.dir / "cluster/app/finish.token").read_text().strip()
            for path in (path for path in before if path.name == "tokens.toml"):
                *kept, added = tomllib.loads(path.read_text())["token"]
                assert (kept, added["token"]) == (tomllib.loads(before[path].decode())["token"], token)
            changed.remove("tokens.toml")
        assert not [name for name in changed if name.endswith((".token", ".keys", ".toml", "-ca.pem"))]
    node = SetupNode(box, name="data").launch()
    assert_replays(node, "encrypted")
    node.complete("new")
    node.operate("cluster", "snapshot", "--token=@cluster/admin.token")
