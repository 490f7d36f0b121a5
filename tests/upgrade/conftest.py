"""These tests run the last release's binary and Python SDK."""

import os
import sys
import tempfile
from pathlib import Path

import pytest
from kit.releases import COMMITS, extract_release, release_binary

LAST = list(COMMITS)[-1]
_sources = tempfile.TemporaryDirectory()
sys.path.insert(0, str(extract_release(LAST, Path(_sources.name), "clients/python/src") / "clients/python/src"))
pytest.register_assert_rewrite("durable_calls", "mixed_cluster", "traffic")


@pytest.fixture
def last(monkeypatch):
    """The last release's binary."""
    binary = release_binary(LAST)
    # The Python client runs in this process.
    for name in list(os.environ):
        if name.startswith("SEMEL_"):
            monkeypatch.delenv(name)
    return binary
