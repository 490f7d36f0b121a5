"""The upgrade from steps, at the entry points that the fixtures of test_steps.py lack, runs no key again."""

import json
import subprocess
import sys

import pytest
from harness import HERE, clock, scratch, unix_s
from kit import ROOT, Sandbox, start_dev

#: At each entry point, 0.6.0's SDK has completed the key `finished`, and left the key `open` between two steps.
ARCHIVE = HERE / "82bc1009/moved.tar.xz"
ENTRIES = ("/Users/", "/nobody", "/webhook", "run", "run without users", "consume")
AGE_S = 3600


@pytest.mark.parametrize("form", ["durable", "plain"])
def test_no_key_runs_again(form):
    with scratch(ARCHIVE) as root, Sandbox(root) as box:
        made_at = unix_s((root / "made-at").read_text())
        node = start_dev(box, name="data", env=clock(made_at + AGE_S), confirms_time=True)
        env = box.env | {"SEMEL_ENDPOINT": node.url, "PYTHONPATH": str(ROOT / "clients/python/src")}
        command = [sys.executable, HERE / "programs/moved.py", form, "finished", "open", "new"]
        for carts in (sorted(f"{entry} new" for entry in ENTRIES), []):
            assert json.loads(subprocess.check_output(command, env=env)) == {"charged": carts, "shipped": carts}
