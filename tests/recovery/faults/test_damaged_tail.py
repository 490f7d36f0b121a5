"""The last write of a log is torn, or was acknowledged and then damaged before its seal."""

import struct

from kit import start_dev, until

ENTRY = 1
WAITING = "last write is damaged"


def frames(node):
    """The first segment, and the start, end and kind of its frames. See crates/storage/src/wal/FORMAT.md."""
    path = min(node.data.glob("wal/*.wal"))
    data, found, at = path.read_bytes(), [], 4096
    while data[at + 36 : at + 40] == data[96:100]:
        end = at + 40 + (struct.unpack_from("<I", data, at + 4)[0] + 7) // 8 * 8
        found.append((at, end, data[at + 32]))
        at = end
    return path, bytearray(data), found


def tear(node):
    """Leaves half a frame after the last one."""
    path, data, found = frames(node)
    start, end = next(start for start, _, kind in found if kind == ENTRY), found[-1][1]
    data[end : end + 44] = data[start : start + 44]
    path.write_bytes(data)


def damage_a_claim(a, b, c):
    """A and B acknowledge a claim while C is down. B dies before the seal, and a bit of the entry flips."""
    c.kill()
    b.kill()
    b.save_disk()
    b.launch()
    assert a.claim("order-7", lease_ms=600_000)["answer"] == "new"
    a.kill()
    b.kill()
    path, data, found = frames(b)
    at = data.index(b"order-7")
    end = next(end for start, end, _ in found if start < at < end)
    data[end:] = bytes(len(data) - end)
    data[at] ^= 1
    # Only the log is synced before an acknowledgement, so a power cut may leave all other files as they were.
    b.roll_back()
    path.write_bytes(data)


def assert_waits(node, other):
    until(lambda: f"waiting for node {other.id};" in node.get("/readyz").text, "the node to name whom it waits for")


def test_a_node_waits_for_the_only_other_copy(box, cluster):
    a, b, c = cluster.form()
    damage_a_claim(a, b, c)
    c.launch()
    assert_waits(b.launch(), a)
    # The tail is gone now, so only the record of the cut makes the node wait again.
    assert_waits(b.kill().launch(), a)
    until(lambda: WAITING in b.log.read_text())
    assert not c.is_ready()
    assert "Start every voter" in box.run("doctor", *b.admin_flags(), status=None).stdout

    a.launch()
    assert [node.claim("order-7")["answer"] for node in (c, b, a)] == ["in_progress"] * 3
    until(lambda: not (b.data / "wal/cut").exists())


def test_a_restore_holds_the_key_if_the_other_copy_is_lost(box, cluster):
    a, b, c = cluster.form()
    damage_a_claim(a, b, c)
    c.launch()
    assert_waits(b.launch(), a)
    b.stop()
    box.run("backup", "--from-data-dir", b.data, "--out=rescued")
    box.run("restore", "rescued", "--data-dir=restored")
    node = start_dev(box, name="restored")
    for key, answer in [("first", "completed"), ("order-7", "indeterminate")]:
        record = {"tenant": "acme", "operation": "pay", "key": key}
        assert node.api("claim", {"record": record, "request": {}})["answer"] == answer


def test_a_cluster_starts_with_every_tail_torn(cluster):
    a, b, c = nodes = cluster.form()
    for node in nodes:
        tear(node.kill())
    for node in nodes:
        node.launch()
    assert [node.claim("first")["answer"] for node in nodes] == ["completed"] * 3
    assert all(list(node.data.glob("wal/torn-*")) for node in nodes)
    until(lambda: not any((node.data / "wal/cut").exists() for node in nodes))
    a.kill()
    b.kill().launch()
    c.complete("with-a-majority")


def test_a_single_node_starts_with_a_torn_tail(box):
    node = start_dev(box)
    node.complete("first")
    tear(node.kill())
    assert node.launch().claim("first")["answer"] == "completed"
    assert list(node.data.glob("wal/torn-*")) and not (node.data / "wal/cut").exists()
