"""Disks that go back to before an upgrade, under the new release."""

import json
import shutil

from kit import SEMEL, Node, form, until, write_tokens
from kit.releases import release_binary


def test_a_lost_cancellation_waits_for_its_feature_level(box):
    """0.3.0 lets an unknown key resend in a quarantine, and has no cancellations."""
    write_tokens(box, "acme")
    config = '[backup]\nurl = "archive"\n'
    nodes = form([Node(box, number, config, binary=release_binary("0.3.0")).start() for number in (1, 2, 3)])
    resend = {"on_failure": "resend", "resend_for_s": 3600}

    def wait_for_backup(position):
        until(lambda: int(json.loads(box.run("verify", "archive").stdout)["position"]) >= position, tolerate=Exception)

    assert nodes[0].claim("early", **resend)["answer"] == "new"
    wait_for_backup(nodes[0].complete("kept"))
    for node in nodes:
        node.kill().binary = SEMEL
    for node in nodes:
        shutil.copytree(node.data, f"{node.data}.old")
        node.start()
    until(lambda: nodes[0].call("cancel", "given-up").get("state") == "cancelled", "the cancellation")
    assert "code" not in nodes[0].call("forget", "kept")
    wait_for_backup(nodes[0].complete("lost"))

    for node in nodes:
        node.kill()
        shutil.rmtree(node.data)
        shutil.copytree(f"{node.data}.old", node.data)
    # The level can't rise while a voter is down.
    for node in nodes[:2]:
        node.launch()
    until(lambda: all(node.metric("semel_in_doubt") for node in nodes[:2]), "the quarantine")
    until(
        lambda: any("could not repeat lost revocations" in node.log.read_text() for node in nodes[:2]),
        "the lost cancellation",
    )
    for node in nodes[:2]:
        answer = node.post("claim", {"record": {"operation": "pay", "key": "given-up"}, "request": {}, **resend})
        assert answer.status == 503, answer.text
        # The erasure waits with the cancellation, so its outcome must not be readable meanwhile.
        answer = node.post("get", {"record": {"operation": "pay", "key": "kept"}, "with_outcome": True})
        assert answer.status == 503, answer.text

    nodes[2].start()
    assert [node.claim("given-up", **resend)["answer"] for node in nodes] == ["indeterminate"] * 3
    assert [node.call("get", "kept")["state"] for node in nodes] == ["expired"] * 3
    assert nodes[0].claim("fresh", **resend)["answer"] == "new"
