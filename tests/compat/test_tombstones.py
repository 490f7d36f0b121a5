"""Outcomes are deleted after their replay window, also in the data of release 0.1.0, and tombstones are small.

    SEMEL_BIN=target/debug/semel python3 -m pytest -s tests/compat/test_tombstones.py

SEMEL_TOMBSTONES sets the number of records that are measured.
"""

import json
import os
import re
import shutil
import time
import uuid

import pytest
from harness import HERE, OTHER_REQUEST, Running, b64, cli, confirm_now, digested, request, scratch
from kit import until

BODY_BYTES = 300
BATCH = 50


def gauge(node, name):
    text = request(node.admins[0], "GET", "/metrics")[2].decode()
    return float(re.search(rf"^semel_{name} (\S+)", text, re.M)[1])


def completed_heads(root):
    """The completed records in a stopped node's directory, as lines of a dump."""
    dump = cli("inspect", "store", root, "--dump")
    return [line for line in dump.splitlines() if " state=completed " in line]


def batch(node, verb, requests):
    return [item[verb] for item in node.call("batch", {"items": [{verb: one} for one in requests]})["items"]]


def claim_all(node, count):
    """Claims records with random UUIDs as keys. Returns the claims and the requests that complete them."""
    records = [{"tenant": "acme", "operation": "POST /v1/charges", "key": str(uuid.uuid4())} for _ in range(count)]
    claims = [{"record": record, "request": record["key"], "replay_s": 1} for record in records]
    reports = [
        {"record": record, "fence": answer["fence"], "outcome": {"status": 201, "body": b64(os.urandom(BODY_BYTES))}}
        for record, answer in zip(records, batch(node, "claim", claims), strict=False)
    ]
    return claims, reports


@pytest.mark.parametrize(("flags", "snapshot_bytes_max"), [([], 205), (["--sealed"], 230)], ids=["plain", "encrypted"])
def test_an_idle_node_deletes_outcomes_and_keeps_small_tombstones(flags, snapshot_bytes_max):
    count = int(os.environ.get("SEMEL_TOMBSTONES", 2000)) // BATCH * BATCH
    with scratch() as root:
        with Running(root, flags) as node:
            claims, reports = claim_all(node, BATCH)
            until(lambda: gauge(node, "records") == BATCH)
            bytes_without_outcome = gauge(node, "record_bytes") / BATCH
            batch(node, "complete", reports)
            for _ in range(count // BATCH - 1):
                batch(node, "complete", claim_all(node, BATCH)[1])
            # Reading metrics adds nothing to the log.
            until(lambda: gauge(node, "record_bytes") == count * bytes_without_outcome)
            name = {"record": claims[0]["record"]}
            before = digested(node.call("get", name))
            node.operate("cluster", "snapshot")
            until(lambda: gauge(node, "snapshot_bytes") > count)
            snapshot = gauge(node, "snapshot_bytes") / count
        heads = completed_heads(root / "data")
        assert len(heads) == count and not any(" body_place=" in head for head in heads)

        # A store that is rebuilt from the snapshot has no overwritten rows.
        shutil.rmtree(root / "data/store")
        with Running(root, flags) as node:
            after = digested(node.call("get", name))
            # The time for which the node was stopped doesn't count against the window (R94).
            assert after.pop("evidence_until") >= before.pop("evidence_until")
            assert after == before
            assert node.call("claim", claims[0])["answer"] == "expired"
            assert node.call("claim", {**name, "request": OTHER_REQUEST})["answer"] == "conflict"
            assert node.call("complete", reports[0])["state"] == "expired"
            assert node.call("complete", {**reports[0], "outcome": {"status": 500}})["code"] == "outcome_immutable"
        store = sum(file.stat().st_size for file in (root / "data/store").rglob("*") if file.is_file()) / count
    print(f"\nbytes per tombstone: {snapshot:.0f} in a snapshot, {store:.0f} in the store")
    assert snapshot < snapshot_bytes_max


@pytest.mark.parametrize("fixture", ["fjall", "backup"])
def test_records_of_the_first_release_are_migrated(fixture):
    flags = json.loads((HERE / "bcc8ebc/expected.json").read_text())["fixtures"]["fjall"]["flags"]

    def expired_outcomes(heads):
        ends = [int(re.search(r" replay_until=(\d+)", head)[1]) for head in heads if " body_place=" in head]
        return sum(end < time.time() * 1000 for end in ends)

    def heads_of_a_new_backup(node):
        with scratch() as copy:
            node.operate("backup", "--out", copy / "backup")
            cli("restore", "backup", "--data-dir", "data", cwd=copy)
            return completed_heads(copy / "data")

    with scratch(HERE / f"bcc8ebc/{fixture}.tar.xz") as root:
        if fixture == "backup":
            cli("restore", "backup", "--data-dir", "data", confirm_now(), cwd=root)
        before = completed_heads(root / "data")
        assert expired_outcomes(before) > 0 and all(" lease_ms=" in head for head in before)
        with Running(root, flags) as node:
            until(lambda: not any(" lease_ms=" in head for head in heads_of_a_new_backup(node)))
            after = heads_of_a_new_backup(node)
    assert expired_outcomes(after) == 0
    old, new = ({head.split()[0]: int(head.split()[1]) for head in heads} for heads in (before, after))
    assert all(new[key] < length for key, length in old.items())
