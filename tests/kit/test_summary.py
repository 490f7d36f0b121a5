"""The step runner of scripts/test: its workers and its summary."""

import os
import re
import shutil
import subprocess

import pytest

from kit import ROOT, WAIT_S


@pytest.fixture
def run(tmp_path):
    def run(script, **env):
        parts = " ".join(re.findall(r"part_(\w+)\(\)", script))
        command = ["bash", "-uc", f'source "$0"\n{script}\nrun_parts "{parts}"', ROOT / "scripts/lib/steps.sh"]
        env |= {"PATH": os.environ["PATH"], "HOME": str(tmp_path)}
        done = subprocess.run(command, cwd=tmp_path, env=env, text=True, stdout=subprocess.PIPE, timeout=WAIT_S)
        return done.returncode, done.stdout.split("== finished")[1]

    return run


@pytest.mark.parametrize("schedule", ["", 'run_all() { start_worker 0 "$@"; }'])
def test_a_failed_run_ends_with_the_output_of_the_failed_steps(run, schedule):
    status, summary = run(f"""
        bad() {{ echo expected 1; echo got 2 >&2; false; }}
        good() {{ echo noise; }}
        part_a() {{ step bad; step good; }}
        part_b() {{ step good; }}
        {schedule}
    """)
    assert status == 1 and "noise" not in summary
    assert summary.endswith("a: bad\nexpected 1\ngot 2\nFAILED a: bad\nsteps: 2 passed, 1 failed, 0 skipped\n")


def test_workers_run_each_part_once_and_time_it(run):
    status, summary = run("""
        part_a() { step sleep 1; step touch built; }
        part_b() { after a; step rm built; }
        run_all() { start_worker 0 "$@"; start_worker 0 "$@"; }
    """)
    assert status == 0 and summary.endswith("steps: 3 passed, 0 failed, 0 skipped\n")
    assert re.search(r"(?m)^ +[1-9]\d* s +\d+ s  a\n +[1-9]\d* s +\d+ s    sleep 1$", summary), summary


def test_a_part_waits_for_one_that_another_worker_has_yet_to_start(run):
    status, _ = run("""
        part_a() { step sleep 1; }
        part_b() { step touch built; }
        part_c() { after b; step rm built; }
        run_all() { start_worker 0 a b; start_worker 0 c; }
    """)
    assert status == 0


def test_a_part_that_exits_or_never_starts_fails_the_run(run):
    status, summary = run("""
        part_a() { exit 0; }
        part_b() { after a; step true; }
        part_c() { step true; }
        run_all() { start_worker 0 a b; }
    """)
    assert (status, re.findall(r"FAILED (\w)", summary)) == (1, ["a", "c"])


@pytest.mark.parametrize(("ci", "expected"), [("", 0), ("true", 1)])
def test_a_skip_in_a_worker_fails_only_in_ci(run, ci, expected):
    status, summary = run("part_a() { needs it no-such-tool; }; run_all() { start_worker 0 a; }", CI=ci)
    assert status == expected and "SKIPPED it: needs no-such-tool" in summary


def test_skips_are_counted_and_explained(tmp_path):
    for tool in "awk bash cat dirname mkdir mktemp sed sh sort touch tr".split():
        (tmp_path / tool).symlink_to(shutil.which(tool))
    env = dict.fromkeys(["PATH", "HOME", "CARGO_TARGET_DIR"], str(tmp_path))
    summary = subprocess.check_output([ROOT / "scripts/test", "python", "go"], env=env, text=True, timeout=WAIT_S)
    assert summary.endswith("0 failed, 2 skipped\n")
    missing = [line for line in summary.splitlines() if line.startswith("MISSING")]
    assert any(" python-packages" in line and "run `.ci/install`" in line for line in missing), missing
    assert any(" go:" in line and "install it yourself" in line for line in missing), missing
