"""A restore loses a user's request, and another user sends its key first."""

import json
import uuid

import pytest
from kit import Ledger, Node, Sandbox, request, start_cluster, start_proxy, token


@pytest.mark.parametrize("settings", ["", 'on_failure = "retry"'], ids=["hold", "retry"])
def test_nobody_gets_a_response_that_may_not_be_theirs(box: Sandbox, settings: str) -> None:
    [old] = start_cluster(box, 1, name="old")
    old.complete("first")
    box.run("backup", "--out=full", *old.admin_flags())
    old.kill()
    box.run("restore", "full", "--data-dir=new")
    node, ledger, key = Node(box, name="new").start().wait_ready(), Ledger(box), str(uuid.uuid4())
    url = start_proxy(box, node.url, ledger.url, settings, SEMEL_TOKEN=token("acme"))
    flags = [f"--endpoint={node.url}", f"--token={token('acme')}"]

    def order():
        return request(f"{url}/orders", {}, "bob", headers={"Idempotency-Key": key})

    assert order().status == 409
    receipt = box.file("receipt.json", json.dumps({"card": "of ann"}))
    response = [f"--completed={receipt}", "--status=201", "--header=location=/receipts/of-ann"]
    box.run("resolve", "POST /orders", key, *response, "--evidence=the order of ann", *flags)
    answer = order()
    assert (answer.status, answer.headers["semel-error"]) == (409, "outcome_not_stored")
    assert "ann" not in answer.text + str(answer.headers) and not ledger.counts()

    # The backend's own keys have no other caller.
    assert node.claim("job")["reason"] == "restored"
    box.run("resolve", "pay", "job", f"--completed={receipt}", "--evidence=done", *flags)
    assert node.claim("job")["outcome"]["body"]
