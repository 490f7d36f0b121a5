"""Packages SEMEL_BIN once for the whole run."""

import json
import shutil

import pytest
from containers import Image, Network
from kit import ROOT, SEMEL, need_tools
from shell import run


@pytest.fixture(scope="session")
def checkout(tmp_path_factory):
    """A directory with the stripped binary and target/packages, where the manual's commands can run."""
    need_tools("strip", "readelf", "dpkg-shlibdeps")
    directory = tmp_path_factory.mktemp("checkout")
    run("strip", "-o", directory / "semel", SEMEL)
    run(ROOT / "scripts/package", "--binary=semel", "--fast", "--out=target/packages", cwd=directory)
    yield directory
    shutil.rmtree(directory)


@pytest.fixture(scope="session")
def packages(checkout):
    return checkout / "target/packages"


@pytest.fixture(scope="module")
def image(packages, tmp_path_factory):
    need_tools("skopeo", "umoci", root=True)
    directory = tmp_path_factory.mktemp("image")
    archive = f"oci-archive:{next(packages.glob('*.oci.tar'))}"
    run("skopeo", "copy", archive, "oci:layout:semel", cwd=directory)
    run("umoci", "unpack", "--image=layout:semel", "bundle", cwd=directory)
    yield Image(directory / "bundle/rootfs", json.loads(run("skopeo", "inspect", "--config", archive))["config"])
    shutil.rmtree(directory)


@pytest.fixture
def network(tmp_path):
    need_tools("ip", "dnsmasq", "nsenter", "unshare", "setpriv", root=True)
    with Network(tmp_path) as network:
        network.create()
        yield network
