"""Pending cancellations, lost steps and late reports in a release's quarantine, which make_clusters.py wrote."""

import json
import shutil

import pytest
from clusters import archives_with, resolve, step_claim
from harness import b64, scratch, within
from kit import Node, Sandbox, write_tokens
from writing import good

AGES = ("early", "late")


def variants():
    for archive in archives_with("lost_requests"):
        for variant in ("whole", "without_store"):
            yield pytest.param((archive, variant), id=f"{archive.parent.name}-{variant}")


@pytest.fixture(scope="module", params=list(variants()))
def node(request):
    archive, variant = request.param
    with scratch(archive) as root, Sandbox(root / "lost_requests") as box:
        write_tokens(box, "acme")
        if variant == "without_store":
            [store] = (path for path in box.dir.glob("restored/store*") if path.is_dir())
            shutil.rmtree(store)
        yield Node(box, name="restored", confirms_time=True).start().wait_ready()


@pytest.mark.parametrize("kind", ["open", "retried", "unknown"])
def test_a_pending_cancellation_holds_its_key_and_wins_after_no_effect(node, kind):
    for key in (f"{kind}-{age}" for age in AGES):
        # Without the cancellation, this method would let the request run.
        within({"answer": "indeterminate"}, node.claim(key, on_failure="receipt"), key)
        within({"state": "indeterminate"}, node.call("key-status", key), key)
        good(resolve(node, key, "no_effect"))
        within({"state": "cancelled"}, node.call("key-status", key), key)
        within({"answer": "expired", "reason": "cancelled"}, node.claim(key), key)


def test_a_cancellation_that_came_too_late_stays_completed(node):
    for key in (f"ran-{age}" for age in AGES):
        within({"state": "completed"}, node.call("cancel", key), key)
        within({"answer": "expired"}, answer := node.claim(key), key)
        assert answer["reason"] != "cancelled"


def test_the_outcome_of_a_lost_claim_is_accepted_with_its_proof(node):
    report = json.loads((node.box.dir / "expected.json").read_text())["report"]
    good(node.call("complete", "reported-unseen", **report))
    for key in (f"reported-{age}" for age in (*AGES, "unseen")):
        within({"answer": "completed", "outcome": {"body": b64(f"receipt-{key}".encode())}}, node.claim(key), key)


@pytest.mark.parametrize("key", ["steps-retried", "steps-unseen"])
def test_a_lost_step_is_held(node, key):
    within({"answer": "new", "recovering": True, "on_failure": "resend"}, parent := node.claim(key, steps=True))
    within({"answer": "completed"}, node.api("claim", step_claim(key, parent, "backed-up")))
    within({"answer": "indeterminate", "reason": "restored"}, node.api("claim", step_claim(key, parent, "lost")))
