"""What a node keeps on disk: `SEMEL_BIN=target/debug/semel python3 -m pytest tests/compat/test_disk.py`."""

import contextlib
import os
import random
import shutil
import time

import pytest
from harness import HERE, Running, b64, is_free, post, scratch
from kit import until


def files(folder):
    for parent, _, names in os.walk(folder):
        for name in names:
            with contextlib.suppress(FileNotFoundError), open(os.path.join(parent, name), "rb") as file:
                yield file.read()


def contains(folder, body):
    return any(body[100:132] in content for content in files(folder))


def claim(node, key, **options):
    return node.call("claim", {"record": {"operation": "pay", "key": key}, "request": {}, "staged": False, **options})


def complete(node, key, body, **options):
    fence = claim(node, key, **options)["fence"]
    outcome = {"status": 200, "body": b64(body)}
    answer = node.call("complete", {"record": {"operation": "pay", "key": key}, "fence": fence, "outcome": outcome})
    assert answer.get("state") == "completed", answer


def wait_for_cleanup(dirs, since):
    paths = [data / "cleanup-time" for data in dirs]
    until(lambda: all(p.exists() and int(p.read_text() or 0) >= since * 1000 for p in paths), "the cleanup")


def free_base_port():
    bases = random.sample(range(20_000, 30_000, 30), 50)
    return next(base for base in bases if all(is_free(base + offset) for offset in range(30)))


def test_a_fresh_dev_node_is_small_and_its_log_grows(tmp_path):
    with Running(tmp_path, []) as node:
        complete(node, "small", b"paid")
        assert sum(map(len, files(tmp_path / "data"))) < 3 << 20
        bodies = {f"large-{n}": os.urandom(60_000) for n in range(40)}
        for key, body in bodies.items():
            complete(node, key, body)
    with Running(tmp_path, []) as node:
        assert all(claim(node, key)["outcome"]["body"] == b64(body) for key, body in bodies.items())


@pytest.mark.parametrize(("store", "nodes"), [("fjall", 3), ("sled", 1)])
def test_expired_outcomes_leave_idle_nodes_within_two_cleanups(tmp_path, store, nodes):
    cluster = Running(tmp_path, ["--store", store], free_base_port() if nodes > 1 else None)
    # Random bytes stay recognizable in compressed files. The first is stored inline and the second separately.
    expired, kept = [os.urandom(200), os.urandom(60_000)], os.urandom(60_000)
    with cluster:
        dirs = [wal.parent for wal in tmp_path.rglob("wal")]
        assert len(dirs) == nodes
        complete(cluster, "kept", kept)
        for n, body in enumerate(expired):
            complete(cluster, f"expired-{n}", body, replay_s=8)
        for admin in cluster.admins:
            claim(cluster, "kept")
            post(admin, "/v1/admin/snapshot", {})
        for part in ("wal", "snapshots", "store"):
            until(lambda p=part: all(any(contains(d / p, body) for d in dirs) for body in expired), part)
        until(lambda: claim(cluster, "expired-1")["answer"] == "expired", "the end of the replay window")
    for day in (1, 2):
        began = time.time()
        for data in dirs:
            (data / "cleanup-time").write_text(str(int(began - 25 * 3600) * 1000))
        with cluster:
            wait_for_cleanup(dirs, began)
            if day == 2:
                until(lambda: not any(contains(tmp_path, body) for body in expired), "the outcomes to go")
    # Either snapshot rebuilds a node.
    for n, data in enumerate(dirs):
        older, newer = sorted((data / "snapshots").iterdir())
        (older if n % 2 else newer).write_bytes(b"damaged")
        shutil.rmtree(data / "store")
    with cluster:
        assert [claim(cluster, "kept")["outcome"]["body"] for _ in dirs] == [b64(kept)] * nodes
        assert [claim(cluster, "expired-0")["answer"] for _ in dirs] == ["expired"] * nodes


def test_a_directory_of_0_1_0_is_rewritten_after_its_migration():
    with scratch(HERE / "bcc8ebc/fjall.tar.xz") as root:
        data, began = root / "data", time.time()
        with Running(root, []):
            wait_for_cleanup([data], began)
            assert [content[8] for content in files(data / "snapshots")] == [2, 2], "format versions"
            until(lambda: not list(data.glob("store/*/run-0")), "the old store to go")
            until(lambda: sum(map(len, files(data))) < 5 << 20, "the old log to go")
        assert "rebuil" not in (root / "semel.log").read_text()
