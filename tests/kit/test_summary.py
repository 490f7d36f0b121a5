"""The summary of scripts/test."""

import shutil
import subprocess

from kit import ROOT, WAIT_S


def test_the_skips_of_a_nested_run_are_counted_and_explained(tmp_path):
    for tool in "awk bash dirname mkdir rm sort tr".split():
        (tmp_path / tool).symlink_to(shutil.which(tool))
    env = dict.fromkeys(["PATH", "HOME", "CARGO_TARGET_DIR"], str(tmp_path))
    output = subprocess.check_output([ROOT / "scripts/test", "clients"], env=env, text=True, timeout=WAIT_S)
    nested, summary = output.split("== finished")[1:]
    skips = [line for line in nested.splitlines() if line.startswith("SKIPPED")]
    assert skips and all(skip in summary for skip in skips)
    assert summary.endswith(f"0 failed, {len(skips)} skipped\n")
    missing = [line for line in summary.splitlines() if line.startswith("MISSING")]
    assert any(" python-packages" in line and "run `.ci/install`" in line for line in missing), missing
    assert any(" go " in line and "install it yourself" in line for line in missing), missing
