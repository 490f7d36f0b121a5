"""A restore with late clocks, with clients of the old cluster, and with the operator's statement about receipts."""

import json
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest
from kit import Node, Sandbox, form, need, request, start_cluster, token, until


def clock(offset_s: int) -> dict[str, str]:
    library = need(next(Path("/usr/lib").glob("*/faketime/libfaketimeMT.so.1"), None), "libfaketime")
    return {"LD_PRELOAD": str(library), "FAKETIME": f"{offset_s:+}", "FAKETIME_DONT_FAKE_MONOTONIC": "1"}


def moment(offset_s: int) -> str:
    return (datetime.now(UTC) + timedelta(seconds=offset_s)).isoformat()


def backed_up(box: Sandbox, config: str = "", **env: str) -> Node:
    [node] = start_cluster(box, 1, config, name="old", env=env)
    node.complete("kept", on_failure="retry")  # The option waits for the feature level to rise.
    box.run("backup", "--out=full", *node.admin_flags())
    return node


def test_a_clock_before_the_backup_needs_the_end_of_the_gap(box: Sandbox) -> None:
    backed_up(box, **clock(3600)).kill()
    node = Node(box).start()
    online = [f"--node={node.member}", *node.admin_flags()]
    for flags, operator_s in [(["--data-dir=new"], 0), (online, 0), (online, 3700)]:
        assert "clock is behind" in box.run("restore", "full", *flags, status=1, **clock(operator_s)).stderr
    box.run("restore", "full", f"--gap-end={moment(0)}", *online, status=2)
    form([node], f"restore full --gap-end={moment(4000)}")
    assert node.claim("kept")["answer"] == "completed"
    assert node.claim("lost", created_at=moment(0))["answer"] == "indeterminate"


@pytest.mark.parametrize("right", ["operator", "peer"])
def test_the_gap_ends_by_the_fastest_clock(box: Sandbox, right: str) -> None:
    backed_up(box, **clock(-7200)).kill()
    lost_at = datetime.now(UTC)
    operator, peer = (clock(0 if name == right else -3600) for name in ("operator", "peer"))
    nodes = [Node(box, 1).start(**clock(-3600)), Node(box, 2).start(**peer)]
    box.run("restore", "full", *(f"--node={node.member}" for node in nodes), *nodes[0].admin_flags(), **operator)
    assert datetime.fromisoformat(nodes[0].wait_ready().status()["quarantine"]["gap_end"]) > lost_at


def test_a_clock_before_a_write_after_the_restored_time_is_refused(box: Sandbox) -> None:
    def uploaded(position: int) -> None:
        until(lambda: int(json.loads(box.run("verify", "log").stdout)["position"]) >= position, tolerate=AssertionError)

    [node] = start_cluster(box, 1, '[backup]\nurl = "log"', env=clock(-7200))
    uploaded(node.complete("kept"))
    uploaded(node.kill().start(**clock(0)).complete("lost"))
    node.kill()
    restore = ["restore", "log", f"--to={moment(-5400)}", "--data-dir=new"]
    assert "clock is behind" in box.run(*restore, status=1, **clock(-3600)).stderr
    box.run(*restore, **clock(60))


def test_only_a_claim_whose_client_would_accept_the_answer_is_applied(box: Sandbox) -> None:
    def identity(node: Node) -> tuple[str, str]:
        headers = node.post("policy/get", {}).headers
        return headers["semel-cluster-id"], headers["semel-lineage"]

    old, before = identity(node := backed_up(box))
    node.kill()
    [node] = form([Node(box).start()], "restore full")
    new, after = identity(node)
    follower = f"{old}; follow={before}"
    served = ["", new, f"{new}; follow={after}; except={old}", follower, f"{follower}; except=a; later=1"]
    refused = [old, "é", f"{old}; follow={after}", f"{old}; follow=a/0", f"{follower}x", f"{follower}; except={new}"]
    for key, pin in enumerate(served * 2 + refused):
        claim = {"record": {"operation": "pay", "key": str(key)}, "request": {}, "on_failure": "receipt"}
        answer = request(f"{node.url}/v1/claim", claim, token("acme"), headers={"Semel-Expect-Cluster": pin})
        expected = (200, None) if pin in served else (503, "not_found")
        assert (answer.status, node.call("get", str(key)).get("code")) == expected, pin
    report = box.run("doctor", *node.admin_flags(), status=None).stdout
    assert "meant for another cluster" in report and "SEMEL_FOLLOW_RESTORES" in report


def test_the_statement_is_shown_and_audited_and_lasts_until_the_next_restore(box: Sandbox) -> None:
    def run(*arguments: str, status: int | None = 0) -> str:
        done = box.run(*arguments, *node.admin_flags(), status=status)
        return " ".join((done.stdout + done.stderr).split())

    def statements() -> int:
        return json.dumps(node.api("audit", {}, "admin")).count("receipts_trusted")

    box.run("keys", "generate", "--out=seal.keys")
    config = '[seal]\nkey_file = "seal.keys"'
    [node] = start_cluster(box, 1, config)
    assert "after a restore" in run("cluster", "trust-receipts", status=1)
    run("backup", "--out=first", "--keyring=ring")
    node.kill()
    box.run("restore", "first", "--keyring=ring", "--data-dir=offline", "--trust-receipts")
    node = Node(box, 1, config, "offline").start().wait_ready()
    assert "Receipts are trusted" in run("cluster", "status") and statements() == 1

    run("backup", "--out=second", "--no-keyring")
    node.kill()
    node = Node(box, 1, config, "online").start()
    assert "trust-receipts" in run("restore", "second", "--keyring=ring", f"--node={node.member}")
    url = f"{node.wait_ready().admin}/v1/admin/trust_receipts"
    assert [request(url, {}, credential).status for credential in ("", token("acme"))] == [401, 403]
    assert request(url, {"tenant": "acme"}, token("admin")).status == 400
    assert "trust-receipts" in run("doctor", status=None) and not node.status()["receipts_trusted"]
    for _ in range(2):
        assert node.status()["quarantine"]["gap_start"] in run("cluster", "trust-receipts")
    assert node.status()["receipts_trusted"] and statements() == 2
