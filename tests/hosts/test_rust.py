"""The Rust SDK on tokio with `select!`, sqlx and anyhow, through hang-ups, kills and SIGTERM."""

import os
import shutil
import socket
import subprocess
from collections import Counter
from pathlib import Path

import psycopg
import pytest
from kit import ROOT, WAIT_S, need_tools, start_dev, start_postgres, until

pytestmark = pytest.mark.slow

SCHEMA = """CREATE TABLE effects (key text, tenant text, effect text);
CREATE TABLE semel_receipts (
    id varchar(64) PRIMARY KEY, fence bigint NOT NULL, fingerprint bytea, outcome bytea, touched_at timestamptz NOT NULL
)"""
PATIENT_MS = 60_000


@pytest.fixture(scope="module")
def program():
    need_tools("cargo")
    project, target = ROOT / "tests/hosts/rust", Path(os.environ.get("CARGO_TARGET_DIR", ROOT / "target"))
    shutil.copy(ROOT / "Cargo.lock", project)  # Start from the versions that Semel is tested with.
    subprocess.run(["cargo", "build", "--target-dir", target.resolve()], cwd=project, check=True)
    return target / "debug/hosted-shop"


class Shop:
    def __init__(self, box, program):
        self.box, self.program, self.node, self.url = box, program, start_dev(box), start_postgres(box)
        self.db, self.starts = box.enter_context(psycopg.connect(self.url, autocommit=True)), 0
        self.db.execute(SCHEMA)
        self.start()

    def start(self):
        self.port, self.starts = self.box.port(), self.starts + 1
        env = {"SEMEL_ENDPOINT": self.node.url, "DATABASE_URL": self.url, "PORT": str(self.port)}
        env["FASTER"] = ("sea", "air")[self.starts % 2]
        self.process = self.box.spawn(f"shop-{self.starts}", self.program, env=env)
        until(lambda: socket.create_connection(("127.0.0.1", self.port)), "the shop").close()

    def order(self, key, mails, patience_ms):
        with socket.create_connection(("127.0.0.1", self.port), PATIENT_MS / 1000) as connection:
            connection.sendall(f"{key} tenant-{key} {mails} {patience_ms}\n".encode())
            return connection.makefile().read()

    def rows(self, key):
        rows = self.db.execute("SELECT tenant, effect FROM effects WHERE key = %s", [key]).fetchall()
        assert {tenant for tenant, _ in rows} <= {f"tenant-{key}"}
        return [effect for _, effect in rows]

    def effects(self, key):
        return Counter(row for row in self.rows(key) if not row.startswith("check"))

    def checked(self, key):
        """The steps that were in doubt. One that had no effect is checked several times, until it has settled."""
        return {row for row in self.rows(key) if row.startswith("check")}

    def wait_for_more(self, key):
        before = self.effects(key).total()
        until(lambda: self.effects(key).total() >= before + 4, f"further effects of {key}")

    def check(self, key, mails):
        """Returns the checked steps. The caller retries only after the effects, so it does none of the work."""
        until(lambda: f"mail {mails - 1}" in self.effects(key), f"the last mail of {key}")
        carrier = until(lambda: {"air", "sea"} & {self.order(key, mails, PATIENT_MS)}, f"the result of {key}").pop()
        assert self.effects(key) == Counter(["order", f"book {carrier}", *(f"mail {one}" for one in range(mails))])
        return self.checked(key)


@pytest.fixture
def shop(box, program):
    return Shop(box, program)


def test_a_call_goes_on_after_its_caller_has_lost_a_select_and_a_refusal_is_rolled_back(shop):
    for patience_ms in (1, 20, 100):
        assert shop.order(f"k{patience_ms}", 6, patience_ms) == "gone"
        assert shop.check(f"k{patience_ms}", 6) == set()
    assert (shop.order("sold-out", 1, PATIENT_MS), shop.effects("sold-out")) == ("422", Counter())


def test_kills_repeat_nothing_and_sigterm_leaves_no_step_in_doubt(shop):
    keys, mails = ["a", "b", "c"], 120
    for key in keys:
        assert shop.order(key, mails, 1) == "gone"
    shop.wait_for_more("a")
    # A kill between two steps leaves nothing to check, so this goes on until one has hit a step.
    for kills in range(1, 7):
        shop.process.kill()
        shop.process.wait(WAIT_S)
        shop.start()
        shop.wait_for_more("a")
        if kills >= 2 and shop.checked("a"):
            break
    assert shop.checked("a")
    shop.process.terminate()
    assert shop.process.wait(WAIT_S) == 0
    assert f"mail {mails - 1}" not in shop.effects("a"), "the worker has not handed over"
    checked = shop.checked("a")
    shop.start()
    assert [shop.check(key, mails) for key in keys][0] == checked
