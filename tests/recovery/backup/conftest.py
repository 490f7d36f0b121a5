import shutil

import pytest
from backup_harness import Site
from kit import S3_SECRET, Relay, Sandbox, need_tools, start_s3


@pytest.fixture(scope="session")
def s3_port(tmp_path_factory):
    need_tools("zstd")
    with Sandbox(tmp_path_factory.mktemp("s3")) as box:
        yield start_s3(box)
    shutil.rmtree(box.dir)


@pytest.fixture
def site(box, tmp_path, s3_port):
    with box:
        yield Site(box, s3_port)
    logs = "".join(f"{path.name}:\n{path.read_text()}" for path in sorted(tmp_path.glob("*.log")))
    print(logs)
    assert S3_SECRET not in logs and "panicked" not in logs
    assert not list((tmp_path / "tmp").iterdir()), "temporary files were left behind"
    shutil.rmtree(tmp_path)


@pytest.fixture
def relay(box, s3_port):
    return Relay(box, s3_port)
