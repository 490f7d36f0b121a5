"""The binary of each release: from SEMEL_BIN_0_1_0 and so on, or else built from this repository's history."""

import os
import subprocess
import sys
from pathlib import Path
from typing import NamedTuple

import pytest
from kit import ROOT, need

TARGET = ROOT / os.environ.get("CARGO_TARGET_DIR", "target")
# The commit and feature level of each release.
RELEASES = {"0.1.0": ("bcc8ebc", 2), "0.2.0": ("042485f", 4)}
sys.path.insert(0, str(ROOT / "clients/python/src"))
pytest.register_assert_rewrite("mixed_cluster", "traffic")


class Release(NamedTuple):
    binary: Path
    level: int


def build_release(commit, variable):
    source = TARGET / f"release-{commit}"
    archive = subprocess.run(["git", "archive", commit], cwd=ROOT, capture_output=True)
    need(archive.returncode == 0, f"commit {commit}; fetch the history or set {variable}")
    source.mkdir(parents=True, exist_ok=True)
    subprocess.run(["tar", "-x"], cwd=source, input=archive.stdout, check=True)
    subprocess.run(["cargo", "build", "--locked", "--bin=semel", "--target-dir=target"], cwd=source, check=True)
    return source / "target/debug/semel"


@pytest.fixture(params=RELEASES)
def release(request, monkeypatch):
    commit, level = RELEASES[request.param]
    variable = "SEMEL_BIN_" + request.param.replace(".", "_")
    binary = Path(os.environ.get(variable) or build_release(commit, variable)).resolve()
    # The Python client runs in this process.
    for name in list(os.environ):
        if name.startswith("SEMEL_"):
            monkeypatch.delenv(name)
    return Release(binary, level)
