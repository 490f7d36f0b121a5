"""A cluster from before the last release serves only once every voter is upgraded, removed or replaced."""

import shutil

import pytest
from kit import SEMEL, request, start_cluster, token, until
from kit.releases import release_binary


def wait_for_reason(node, reason):
    until(lambda: reason in node.get("/readyz").text, reason)
    claim = {"record": {"operation": "pay", "key": "early"}, "request": {}}
    # An SDK asks a follower to name the leader instead of forwarding.
    answer = request(f"{node.url}/v1/claim", claim, token("acme"), headers={"semel-no-forward": "1"})
    assert answer.status == 503 and "waits for node 3" in answer.text, answer.text
    until(lambda: reason in node.log.read_text(), "the log to say so")


@pytest.mark.parametrize("cure", ["upgrade", "remove", "replace"])
def test_it_waits_for_its_last_voter(box, cure):
    *upgraded, last = nodes = start_cluster(box, binary=release_binary("0.3.0"))
    first = upgraded[0]
    first.complete("paid")
    for node in upgraded:
        node.stop().binary = SEMEL
        node.start()
    wait_for_reason(first, "waits for node 3, which runs an older release")
    last.stop().binary = SEMEL
    for node in upgraded:
        wait_for_reason(node, "waits for node 3, which does not answer")
    assert "waits for every voter" in box.run("doctor", *first.admin_flags(), status=1).stdout
    box.run("backup", "--out=backup", *first.admin_flags())
    box.run("verify", "backup")

    if cure == "replace":
        shutil.rmtree(last.data)
    if cure != "remove":
        last.start()
    if cure == "replace":
        wait_for_reason(first, "waits for node 3, which has lost its data")
    if cure != "upgrade":
        # Without --force, a replacement waits until the old disk has been silent for 10 s.
        box.run("cluster", cure, "3", *["--force"] * (cure == "replace"), *first.admin_flags())

    for node in upgraded if cure == "remove" else nodes:
        assert node.wait_ready().claim("paid")["answer"] == "completed"
    assert first.claim("early")["answer"] == "new"
