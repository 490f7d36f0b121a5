"""Step functions that note their effects, and a client with a separate tenant."""

import uuid

import pytest
import semel
from semel.receipts import Receipts, SQLite

from .databases import execute
from .node import WithNode


class Effects(list):
    def __init__(self, **faults):
        #: What each point raises, once.
        self.faults = faults

    def at(self, point):
        if error := self.faults.pop(point, None):
            raise error

    def __call__(self, name):
        def act(*_):
            self.at(name)
            self.append(name)
            return name

        return act


@pytest.fixture
def events():
    return []


@pytest.fixture
def client(events, monkeypatch):
    WithNode.setUpClass()
    monkeypatch.setenv("SEMEL_ENDPOINT", WithNode.node.endpoint)
    monkeypatch.setenv("SEMEL_TENANT", uuid.uuid4().hex)
    with semel.Client(on_event=events.append, drain_timeout_s=5) as client:
        yield client


@pytest.fixture
def receipts(client, tmp_path):
    execute(str(tmp_path / "db"), "CREATE TABLE orders (item text)")
    receipts = Receipts(client, SQLite(tmp_path / "db"))
    receipts.create_table()
    return receipts
