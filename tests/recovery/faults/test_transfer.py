"""Snapshot transfers that break, stall, or cross releases."""

import base64
import json
import random
import re
import shutil
import time

import pytest
from kit import SEMEL, WAIT_S, Node, Relay, form, until, write_tokens
from kit.releases import LAST, release_binary

pytestmark = pytest.mark.slow
MIB = 1 << 20
#: A change of leader would start a transfer over.
STEADY = "raft.election_ms_min = 3000\nraft.election_ms_max = 5000\n"
KEYS = [str(number) for number in range(80)]


class Relayed(Node):
    """A node whose incoming snapshot breaks once it has `limit` bytes."""

    limit = float("inf")
    peer = property(lambda self: self.relay.url.removeprefix("http://"))

    def __post_init__(self):
        super().__post_init__()
        self.relay = Relay(self.box, self.ports["peer"])
        self.relay.cuts = self.cuts
        self.config += f'peer_advertise = "{self.peer}"'

    def cuts(self, sent):
        if sent < MIB / 2:
            return False
        time.sleep(0.02)  # So that little is in flight.
        return self.received() >= self.limit

    def partials(self):
        return list(self.data.glob("snapshots/*.tmp"))

    def received(self):
        return sum(path.stat().st_size for path in self.partials())


def body(key, size):
    return random.Random(key).randbytes(size)


def fill(node, size):
    """Completes KEYS and purges the start of the log, so that a node without them needs a snapshot."""
    start = int(node.status()["last_log"])
    for key in KEYS:
        node.complete(key, body=body(key, size))
    for number in range(2):
        node.complete(f"before-snapshot-{number}")
        node.box.run("cluster", "snapshot", *node.admin_flags())
    until(lambda: int(node.status()["purged"]) > start, "the purge")


def assert_complete(node, size):
    node.wait_ready()
    for key in KEYS[::5]:
        assert base64.b64decode(node.claim(key)["outcome"]["body"]) == body(key, size)
    assert not list(node.data.glob("snapshots/incoming-*"))


def transfers(leader):
    """The index and offset of each attempt."""
    found = re.findall(r"sending a snapshot.*index=(\d+).*offset=(\d+)", leader.log.read_text())
    return [(int(index), int(offset)) for index, offset in found]


@pytest.mark.parametrize("is_damaged", [False, True])
def test_a_transfer_resumes_after_a_break_and_a_restart_and_is_verified(box, is_damaged):
    write_tokens(box, "acme")
    [leader] = form([Node(box).start()])
    fill(leader, 90_000)
    learner = Relayed(box, 2).start()
    learner.limit = 4 * MIB
    box.run("cluster", "add", learner.member, *leader.admin_flags())
    until(lambda: any(offset >= 4 * MIB for _, offset in transfers(leader)), "a resumed transfer")
    box.run("cluster", "add", learner.member, "--wait", "--timeout=3s", *leader.admin_flags(), status=1)
    learner.kill()
    leader.complete("later")
    box.run("cluster", "snapshot", *leader.admin_flags())
    before, [partial] = transfers(leader), learner.partials()
    with partial.open("r+b") as file:
        # A power loss can damage the end, and that must not cost the rest.
        file.seek(MIB if is_damaged else learner.received() - MIB)
        file.write(bytes(4096))
    learner.limit = float("inf")
    learner.start()
    box.run("cluster", "add", learner.member, "--wait", *leader.admin_flags())
    assert_complete(learner, 90_000)
    after = transfers(leader)[len(before) :]
    assert after[0][0] == before[0][0] and after[0][1] > 2 * MIB, "the same file continues, despite a newer one"
    assert any(offset == 0 for _, offset in after) == is_damaged


def test_a_snapshot_deletes_a_partial_file_of_an_earlier_state(box):
    write_tokens(box, "acme")
    [node] = form([Node(box).start()])
    partial = node.stop().data / "snapshots/incoming-1-9000000-7.tmp"
    partial.write_bytes(bytes(2 * MIB))
    node.start().complete("a")
    assert partial.exists()
    box.run("cluster", "snapshot", *node.admin_flags())
    assert not partial.exists()


def test_replace_waits_beyond_a_minute_while_there_is_progress(box):
    write_tokens(box, "acme")
    first, second, lost = form(
        [Node(box, 1, STEADY).start(), Node(box, 2, STEADY).start(), Relayed(box, 3, STEADY).start()]
    )
    shutil.rmtree(lost.kill().data)
    box.run("cluster", "transfer", 1, *first.admin_flags())
    fill(first, 90_000)
    lost.limit = MIB
    lost.start()
    with (box.dir / "stdout").open("w") as stdout:
        arguments = ["cluster", "replace", 3, "--force", "--json", *second.admin_flags()]
        command = box.spawn("replace", SEMEL, *arguments, stdout=stdout, stderr=box.enter_context(lost.log.open("a")))
    until(lost.received, "the transfer")
    disk = lost.status()["disk_id"]
    lost.kill()
    time.sleep(12)
    lost.start()
    for _ in range(3):
        lost.limit += MIB
        time.sleep(20)
    assert command.poll() is None
    lost.limit = float("inf")
    assert command.wait(WAIT_S) == 0
    assert json.loads((box.dir / "stdout").read_text()) == {"id": 3, "role": "voter"}
    assert re.search(r"semel: node 3: copying \d+% of [\d.]+ MiB, about \d+ \w+ left\n", lost.log.read_text())
    assert lost.status()["disk_id"] == disk, "the restart did not start the replacement over"
    assert_complete(lost, 90_000)


@pytest.mark.parametrize("old_sends", [False, True])
def test_snapshots_pass_to_and_from_the_last_release(box, old_sends):
    write_tokens(box, "acme")
    nodes = [Node(box, number, STEADY, binary=release_binary(LAST)).start() for number in (1, 2, 3)]
    leader, _, behind = form(nodes)
    box.run("cluster", "transfer", 1, *leader.admin_flags())
    behind.stop()
    fill(leader, 15_000)
    if old_sends:
        behind.binary = SEMEL
    else:
        leader.stop().binary = SEMEL
        leader.start()
        until(lambda: box.run("cluster", "transfer", 1, *leader.admin_flags(), status=None).returncode == 0, "node 1")
    behind.start()
    until(lambda: "the member installed the snapshot" in leader.log.read_text(), "the transfer")

    for node in nodes:
        node.stop().binary = SEMEL
    for node in nodes:
        node.start()
    assert_complete(behind.wait_ready(), 15_000)
