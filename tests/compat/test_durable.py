"""The upgrade from steps, at the entry points that the fixtures of test_steps.py lack, runs no key again."""

import json
import subprocess
import sys

import pytest
from harness import HERE
from kit import ROOT, start_dev
from kit.releases import extract_release

#: The last release whose routes, runs and consumers had steps.
RELEASE = "0.6.0"
ENTRIES = ("/Users/", "/nobody", "/webhook", "run", "run without users", "consume")


@pytest.mark.parametrize("upgraded", ["durable", "plain"])
def test_no_key_runs_again(box, upgraded):
    extract_release(RELEASE, box.dir, "clients/python/src")
    node = start_dev(box)

    def run(root, form, *keys):
        env = box.env | {"SEMEL_ENDPOINT": node.url, "PYTHONPATH": str(root / "clients/python/src")}
        return json.loads(subprocess.check_output([sys.executable, HERE / "programs/moved.py", form, *keys], env=env))

    def each(*keys):
        return sorted(f"{entry} {key}" for entry in ENTRIES for key in keys)

    assert run(box.dir, "released", "finished", "open") == {
        "charged": each("finished", "open"),
        "shipped": each("finished"),
    }
    assert run(ROOT, upgraded, "finished", "open", "new") == {"charged": each("new"), "shipped": each("new")}
    # During a rolling deploy, a retry may reach the old code.
    assert run(box.dir, "released", "new") == {"charged": [], "shipped": []}
    assert run(box.dir, "finish") == {"charged": [], "shipped": each("open")}
    assert run(ROOT, upgraded, "finished", "open", "new") == {"charged": [], "shipped": []}
