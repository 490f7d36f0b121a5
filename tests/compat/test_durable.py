"""Moving a route or a `run` of the last release to a durable function runs none of its keys again."""

import json
import subprocess
import sys

from harness import HERE
from kit import ROOT, start_dev
from kit.releases import COMMITS, extract_release

RELEASE = [*COMMITS][-1]
ENTRIES = ("/Users/", "/nobody", "run", "run without users")


def test_no_key_runs_again(box):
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
    assert run(ROOT, "durable", "finished", "open", "new") == {"charged": each("new"), "shipped": each("new")}
    # During a rolling deploy, a retry may reach the old code.
    assert run(box.dir, "released", "new") == {"charged": [], "shipped": []}
    assert run(ROOT, "finish") == {"charged": [], "shipped": each("open")}
