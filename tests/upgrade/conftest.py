"""The binary of each release: from SEMEL_BIN_0_1_0 and so on, or else built once from this repository's history."""

import os
import sys
from pathlib import Path
from typing import NamedTuple

import pytest
from kit import ROOT
from kit.releases import COMMITS, release_binary

# The feature level of each release.
LEVELS = {"0.1.0": 2, "0.2.0": 4, "0.3.0": 5, "0.4.0": 6, "0.5.0": 7}
sys.path.insert(0, str(ROOT / "clients/python/src"))
pytest.register_assert_rewrite("durable_calls", "mixed_cluster", "traffic")


class Release(NamedTuple):
    binary: Path
    level: int


@pytest.fixture(params=COMMITS)
def release(request, monkeypatch):
    binary, level = release_binary(request.param), LEVELS[request.param]
    # The Python client runs in this process.
    for name in list(os.environ):
        if name.startswith("SEMEL_"):
            monkeypatch.delenv(name)
    return Release(binary, level)
