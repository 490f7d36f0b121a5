"""Recovery tests against real processes. SEMEL_BIN names the binary. Needs Linux and a C compiler."""

import subprocess
from pathlib import Path

import pytest
from nodes import Cluster


@pytest.fixture(scope="session")
def faults(tmp_path_factory):
    library = tmp_path_factory.mktemp("faults") / "faults.so"
    subprocess.run(["cc", "-shared", "-fPIC", "-o", library, Path(__file__).with_name("faults.c"), "-ldl"], check=True)
    return library


@pytest.fixture
def cluster(box, faults):
    return Cluster(box, faults)
