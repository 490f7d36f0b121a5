"""The disks of releases whose feature level is too low to serve at, under today's binary."""

from __future__ import annotations

import json
import re
import shutil
from collections.abc import Iterator
from typing import Any

import pytest
from harness import HERE, Running, cli, clock, digested, filler, post, scratch, unix_s, within
from kit import Node, Sandbox, request, token, until, write_tokens
from kit.releases import COMMITS
from writing import good

#: A completed key of each data directory, and its outcome.
KEPT, OUTCOME = filler(0)
#: This method lets an unknown key run in a quarantine, unless it was cancelled.
RECEIPT = {"on_failure": "receipt"}

pytestmark = pytest.mark.slow


@pytest.fixture
def nodes(fixed_ports: None) -> Iterator[list[Node]]:
    """The three nodes that 0.3.0 has left, a minute later. They are not running."""
    folder = HERE / COMMITS["0.3.0"]
    expected = json.loads((folder / "expected.json").read_text())
    with scratch(folder / "three-nodes.tar.xz") as root, Sandbox(root) as box:
        write_tokens(box, "acme")
        env = clock(unix_s(expected["made_at"]) + 60)
        nodes = [Node(box, number, env=env, confirms_time=True) for number in (1, 2, 3)]
        for place, node in enumerate(nodes):
            first_port = expected["fixtures"]["three-nodes"]["base_port"] + 10 * place
            node.ports = {name: first_port + offset for offset, name in enumerate(("client", "peer", "admin"))}
            (root / "data" / node.name).rename(node.data)
        yield nodes


def assert_waits_for_node_3(node: Node) -> None:
    node.process.until(lambda: "node 3" in node.get("/readyz").text, "the wait")
    claim = {"record": {"operation": "pay", "key": "early"}, "request": {}}
    # An SDK asks a follower to name the leader instead of forwarding.
    answer = request(f"{node.url}/v1/claim", claim, token("acme"), headers={"semel-no-forward": "1"})
    assert answer.status == 503 and "node 3" in answer.text, answer.text


@pytest.mark.parametrize("cure", ["upgrade", "remove", "replace"])
def test_it_serves_once_its_last_voter_is_upgraded_removed_or_replaced(nodes: list[Node], cure: str) -> None:
    *upgraded, last = nodes
    first, box = nodes[0], last.box
    for node in [node.start() for node in upgraded]:
        assert_waits_for_node_3(node)
    box.run("doctor", *first.admin_flags(), status=1)
    box.run("backup", "--out=backup", *first.admin_flags())
    box.run("verify", "backup")

    if cure == "replace":
        shutil.rmtree(last.data)
    if cure != "remove":
        last.start()
    if cure == "replace":
        assert_waits_for_node_3(first)
    if cure != "upgrade":
        # Without --force, a replacement waits until the old disk has been silent for 10 s.
        box.run("cluster", cure, "3", *["--force"] * (cure == "replace"), *first.admin_flags())

    for node in upgraded if cure == "remove" else nodes:
        within({"answer": "completed", "outcome": OUTCOME}, node.wait_ready().api("claim", KEPT))
    assert first.claim("early")["answer"] == "new"


def test_disks_that_go_back_to_before_the_upgrade_repeat_a_lost_cancellation(nodes: list[Node]) -> None:
    """0.3.0's feature level has no cancellations."""
    first, box, kept = nodes[0], nodes[0].box, {"record": KEPT["record"]}
    for node in nodes:
        shutil.copytree(node.data, f"{node.data}.old")
        node.config = '[backup]\nurl = "archive"\n'
        node.start()

    def wait_for_backup(position: int) -> None:
        until(lambda: int(json.loads(box.run("verify", "archive").stdout)["position"]) >= position, tolerate=Exception)

    wait_for_backup(first.wait_ready().complete("uploaded"))
    within({"state": "cancelled"}, first.call("cancel", "given-up"))
    good(first.api("forget", kept))
    wait_for_backup(first.complete("lost"))

    for node in nodes:
        shutil.rmtree(node.kill().data)
        shutil.copytree(f"{node.data}.old", node.data)
    # The level can't rise while a voter is down.
    for node in [node.start() for node in nodes[:2]]:
        node.process.until(lambda node=node: node.metric("semel_in_doubt"), "the quarantine")
    for node in nodes[:2]:
        answer = node.post("claim", {"record": {"operation": "pay", "key": "given-up"}, "request": {}, **RECEIPT})
        assert answer.status == 503, answer.text
        # The erasure waits with the cancellation, so its outcome must not be readable meanwhile.
        answer = node.post("get", kept | {"with_outcome": True})
        assert answer.status == 503, answer.text

    nodes[2].start().wait_ready()
    assert [node.claim("given-up", **RECEIPT)["answer"] for node in nodes] == ["indeterminate"] * 3
    assert [node.api("get", kept)["state"] for node in nodes] == ["expired"] * 3
    assert first.claim("fresh", **RECEIPT)["answer"] == "new"


def test_records_that_were_encrypted_without_bundles_read_the_same_after_key_rotations() -> None:
    folder = HERE / COMMITS["0.2.0"]
    want = json.loads((folder / "expected.json").read_text())["fixtures"]["sealed"]
    claims = [one["claim"] for one in want["records"] if one["get"] and one["claim"]["record"]["tenant"] == "acme"]

    def stored() -> set[tuple[int, bool]]:
        """The data keys of the records, each with whether the identity and the actor are one ciphertext."""
        dump = cli("inspect", "store", "data", "--dump", cwd=root)
        heads = re.findall(r" head acme/.* id=(\S+) .* actor=(\S+)", dump)
        return {(int(identity.split(":")[0]), identity == actor) for identity, actor in heads}

    def read() -> list[Any]:
        names = [{"record": claim["record"]} for claim in claims]
        found = [digested(node.call("get", name | {"with_outcome": True})) for name in names]
        parts = ("record", "fingerprints", "outcome", "labels", "checkpoint")
        events = [node.call("history", name)["events"][:1] for name in names]
        return [[{part: one.get(part) for part in parts} for one in found], events]

    def is_resealed() -> bool:
        passes = post(node.admins[0], "/v1/admin/keys/status", {}, admin)["reseal"]
        return all(one["done"] is not None and one["done"] == one["of"] for one in passes)

    with scratch(folder / "sealed.tar.xz") as root:
        assert stored() == {(1, False)}
        with Running(root, want["flags"]) as node:
            admin = (root / "data/admin.token").read_text().strip()
            grant = {"tenant": "acme", "operations": ["*"], "permissions": ["claim", "reconcile", "read_outcomes"]}
            node.tokens["acme"] = good(node.call("token/create", grant, admin))["token"]
            before = read()
            assert sum(bool(one["outcome"]) for one in before[0]) > 10
            for _ in range(2):
                node.operate("keys", "rotate", "--data", "--tenant", "acme")
                until(is_resealed, "re-encryption")
            assert read() == before
            node.operate("cluster", "snapshot")
        assert stored() == {(3, True)}
