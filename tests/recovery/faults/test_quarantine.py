"""What callers and operators see after a restore, and right after an outage."""

import json
import secrets
import time
import uuid
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime
from pathlib import Path

import pytest
from kit import Ledger, need, request, start_cluster, start_dev, start_mock, start_proxy, until

RESEND = {"on_failure": "resend", "resend_for_s": 3600}


def from_now(seconds):
    return datetime.fromtimestamp(time.time() + seconds, UTC).isoformat(timespec="milliseconds")


def uuid7(seconds):
    return str(uuid.UUID(int=int((time.time() + seconds) * 1000) << 80 | 7 << 76 | 2 << 62 | secrets.randbits(62)))


def admin(node, *arguments, **options):
    return node.box.run(*arguments, f"--admin-endpoint=http://{node.admin}", **options).stdout


def lineage(node):
    name, epoch = node.post("policy/get", {}).headers["semel-lineage"].split("/")
    return name, int(epoch)


@pytest.fixture
def old(box):
    """A node that runs ten minutes in the past, and its backup."""
    library = need(next(Path("/usr/lib").glob("*/faketime/libfaketimeMT.so.1"), None), "libfaketime")
    node = start_dev(box, env={"LD_PRELOAD": str(library), "FAKETIME": "-600", "FAKETIME_DONT_FAKE_MONOTONIC": "1"})
    node.complete("kept", **RESEND)
    admin(node, "backup", "--out=backup")
    return node


def restore(old):
    times = [f"--gap-end={from_now(-300)}", f"--confirm-time={from_now(0)}"]
    old.kill().box.run("restore", "backup", "--data-dir=new", *times)
    return start_dev(old.box, name="new")


def test_new_work_runs_and_operators_see_what_is_held(box, old):
    lost, (name, epoch) = old.claim("lost", **RESEND), lineage(old)
    node = restore(old).stop().launch().wait_ready()
    assert lineage(node)[0] == name and lineage(node)[1] > epoch

    again = node.claim("lost", **RESEND)
    assert (again["answer"], again["recovering"], again["downstream_key"]) == ("new", True, lost["downstream_key"])
    assert node.claim("forgotten", on_failure="resend", resend_for_s=500)["held"] == "resend_window"
    assert node.claim("created-now", created_at=from_now(0.5))["answer"] == "new"
    assert node.claim("created-in-gap", created_at=from_now(-400))["reason"] == "restored"
    item = {"record": {"operation": "pay", "key": "batched"}, "request": {}, "created_at": from_now(0)}
    assert '"answer":"new"' in node.post("batch", {"items": [{"claim": item}]}).text
    assert node.claim(uuid7(0))["reason"] == "restored"
    box.run("policy", "set", "key_time=true", f"--endpoint={node.url}")
    assert node.claim(uuid7(0))["answer"] == "new"
    assert node.claim(uuid7(-400), created_at=from_now(0))["reason"] == "restored"

    shown = node.status()["quarantine"]
    gap = datetime.fromisoformat(shown["gap_end"]) - datetime.fromisoformat(shown["gap_start"])
    assert node.metric("semel_quarantine_gap_seconds") == gap.total_seconds() >= 299
    assert node.metric("semel_quarantine_age_seconds") >= 299
    assert node.metric("semel_quarantine_held_claims_total") == 4
    until(lambda: "claims were held" in node.log.read_text())
    pages = [node.get(f"/console/{page}").text for page in ("queue", "nodes")]
    for text in [*pages, node.log.read_text(), admin(node, "cluster", "status"), admin(node, "doctor", status=None)]:
        assert shown["summary"] in text and shown["advice"] in text

    ended = json.loads(admin(node, "cluster", "end-quarantine", "--json"))
    assert int(ended["indeterminate"]) >= 4 and "semel resolve" in ended["next_step"]
    assert node.status()["quarantine"] is None
    assert node.claim("ancient", created_at="1999-01-01T00:00:00Z")["answer"] == "new"


def test_the_proxy_runs_a_held_key_after_one_lookup(box, old):
    ledger = Ledger(box)
    resolver, questions = start_mock(box, lambda _: (200, '{"verdict": "no_effect", "evidence": "not found"}'))
    route = f'[[proxy.route]]\nmatch = "POST /pay"\nresolver_url = "http://{resolver}/"'
    url = start_proxy(box, restore(old).url, ledger.url, route)
    for _ in range(2):
        assert request(f"{url}/pay", {}, headers={"Idempotency-Key": "order-1"}).status == 201
    assert (ledger.counts(), len(questions)) == ({"/pay": 1}, 1)


def test_moving_a_cluster_does_not_end_its_quarantine(box, old):
    old.complete("lost")
    node = restore(old)
    admin(node, "backup", "--final", "--out=final")
    box.run("restore", "final", "--data-dir=moved", "--no-gap")
    moved = start_dev(box, name="moved")
    assert moved.claim("lost")["answer"] == "indeterminate"
    assert moved.status()["quarantine"]["gap_start"] == node.status()["quarantine"]["gap_start"]


@pytest.mark.slow
def test_a_retry_does_not_overtake_the_owner_after_a_loss_of_quorum(box):
    node, *others = start_cluster(box)
    keys = {"hold": {}, "resend": RESEND, "late": {}}
    fences = {key: node.claim(key, lease_ms=3000, **options)["fence"] for key, options in keys.items()}
    for other in others:
        other.kill()
    time.sleep(5)  # The leases expire.
    with ThreadPoolExecutor() as pool:
        retries = [pool.submit(node.claim, key, **options) for key, options in keys.items()]
        others[0].launch()
        assert node.call("get", "hold")["state"] == "indeterminate"
        time.sleep(0.3)  # The owners' backoff.
        for key in ("hold", "resend"):
            assert node.call("complete", key, fence=fences[key], outcome={"status": 200})["state"] == "completed"
        assert [retry.result()["answer"] for retry in retries] == ["completed", "completed", "indeterminate"]
    assert node.call("complete", "late", fence=fences["late"], outcome={"status": 200})["state"] == "completed"
