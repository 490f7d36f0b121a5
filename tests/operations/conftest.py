import pytest
from deployment import Deployment


@pytest.fixture
def box(tmp_path):
    with Deployment(tmp_path) as box:
        yield box
