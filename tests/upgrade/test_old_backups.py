"""Today's binary restores the backup of each release."""

import tarfile
from datetime import UTC, datetime

import pytest
from kit import ROOT, start_dev
from kit.releases import COMMITS


@pytest.mark.parametrize("version", COMMITS)
def test_the_quarantine_comes_first_and_its_end_keeps_the_wait_for_lost_owners(box, version):
    with tarfile.open(ROOT / "tests/compat" / COMMITS[version] / "backup.tar.xz") as archive:
        archive.extractall(box.dir, filter="data")
    box.run("restore", "backup", "--data-dir=restored", f"--confirm-time={datetime.now(UTC).isoformat()}")

    node = start_dev(box, name="restored")
    unknown = {"record": {"tenant": "acme", "operation": "pay", "key": "unknown"}, "request": {}}
    assert node.api("claim", unknown)["answer"] == "indeterminate"
    box.run("cluster", "end-quarantine", f"--admin-endpoint=http://{node.admin}")

    # Other operations of the fixtures have a policy with a short wait.
    held = node.api("list", {"tenant": "acme", "operation": "POST /v1/charges", "state": "indeterminate"})["records"]
    plain = [one for one in held if not one.get("investigation")]
    assert len(plain) > 1
    for one in plain:
        verdict = {"version": one["version"], "verdict": "no_effect", "evidence": "not at the provider"}
        answer = node.api("resolve", {"record": one["record"], **verdict})
        assert answer.get("code") == "owner_may_act", (one, answer)
