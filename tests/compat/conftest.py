import fcntl
import os

import builds
import pytest


@pytest.fixture(scope="session", autouse=True)
def shared_directory(tmp_path_factory):
    """The same for all workers of `pytest -n`."""
    base = tmp_path_factory.getbasetemp()
    builds.directory = base.parent if "PYTEST_XDIST_WORKER" in os.environ else base
    return builds.directory


@pytest.fixture
def fixed_ports(shared_directory):
    """Makes the tests take turns whose data names its ports. List it before the fixtures that start servers."""
    with (shared_directory / "ports.lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        yield
