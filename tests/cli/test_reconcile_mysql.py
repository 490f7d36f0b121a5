"""`semel reconcile --mysql` against MariaDB or MySQL, with receipts that the Python SDK wrote."""

import sys
import time
import uuid
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from subprocess import PIPE

import pytest
import sqlalchemy
from kit import ROOT, WAIT_S, Sandbox, need_tools, start_dev, until

sys.path.insert(0, str(ROOT / "clients/python/src"))
import semel
from semel.receipts import Receipts, SQLAlchemy

FINGERPRINT = "ab" * 32


class Shop:
    def __init__(self, box, url):
        self.box, self.url, self.node = box, url.replace("mysql:", "mysql+pymysql:"), start_dev(box)
        self.engine = sqlalchemy.create_engine(self.url)
        box.callback(self.engine.dispose)
        self.receipts = Receipts(None, SQLAlchemy(self.engine), table="test.Receipts")
        self.receipts.create_table()

    def sql(self, text):
        with self.engine.begin() as connection:
            result = connection.exec_driver_sql(text)
            return result.scalar() if result.returns_rows else None

    def lose(self, key, on_failure="receipt"):
        """Leaves a key indeterminate, and returns the headers with which its owner would commit."""
        fields = {"fingerprints": [{"scheme": 2, "digest": FINGERPRINT}], "attempt_id": str(uuid.uuid4())}
        claim = self.node.call("claim", key, on_failure=on_failure, lease_ms=60_000, **fields)
        self.node.call("suspend", key, fence=claim["fence"], in_flight=True)
        values = {"downstream-key": claim["downstream_key"], "fence": claim["fence"], "fingerprint": FINGERPRINT}
        return {f"semel-{name}": str(value) for name, value in values.items()}

    def reconcile(self, mode="--once", url=None, table="Receipts", status=0, **env):
        flags = [f"--mysql={url or self.url}", f"--table={table}", "--operation=pay", f"--endpoint={self.node.url}"]
        return self.box.run("reconcile", *flags, mode, status=status, **env).stderr

    def state(self, key):
        return self.node.call("get", key).get("state", "absent")


def created(_):
    return semel.Outcome(201, body=b"\xff")


@pytest.fixture(scope="module")
def shop(tmp_path_factory):
    need_tools("mariadb")
    with Sandbox(tmp_path_factory.mktemp("mysql")) as box:
        # The script stops the server when `cat` reaches the end of its input.
        command = [ROOT / "scripts/with-mysql", "sh", "-c", "echo $SEMEL_TEST_MYSQL; cat"]
        server = box.spawn("mysql", *command, stdin=PIPE, stdout=PIPE, stderr=None)
        box.callback(server.communicate, timeout=WAIT_S)
        yield Shop(box, server.stdout.readline().strip())


def test_it_completes_committed_keys_and_stops_late_owners(shop):
    shop.receipts.commit(shop.lose("committed"), created)
    late = shop.lose("late")
    shop.lose("held", on_failure="hold")
    rows = shop.sql("SELECT count(*) FROM Receipts")
    for mode, fence_rows in [("--dry-run", 0), ("--once", 1)]:
        assert "1 completed, 1 no_effect, 1 unknown" in shop.reconcile(mode, table="test.Receipts")
        assert shop.sql("SELECT count(*) FROM Receipts") == rows + fence_rows
    assert [shop.state(key) for key in ("committed", "late", "held")] == ["completed", "absent", "indeterminate"]
    assert shop.node.call("get", "committed", with_outcome=True)["outcome"]["body"] == "/w=="
    with pytest.raises(semel.SemelError):
        shop.receipts.commit(late, lambda _: pytest.fail("the late owner ran"))


@pytest.mark.parametrize("end", ["completed", "absent"])
def test_it_waits_for_an_owner_that_holds_the_row(shop, end):
    waiting = "SELECT count(*) FROM information_schema.innodb_trx WHERE trx_state = 'LOCK WAIT'"

    def owner(session):
        pool.submit(shop.reconcile)
        # InnoDB refreshes this table only after 100 ms without a read.
        until(lambda: time.sleep(0.15) or shop.sql(waiting), "the settler to wait")
        return created(session) if end == "completed" else 1 / 0

    with ThreadPoolExecutor(1) as pool, suppress(ZeroDivisionError):
        shop.receipts.commit(shop.lose(end), owner)
    assert shop.state(end) == end


def test_it_refuses_a_table_or_server_that_proves_nothing(shop):
    assert "--table" in shop.reconcile(table="missing", status=1)
    shop.sql("CREATE TABLE plain LIKE Receipts")
    shop.sql("ALTER TABLE plain ENGINE=MyISAM")
    assert "ENGINE=InnoDB" in shop.reconcile(table="plain", status=1)
    shop.sql("SET GLOBAL read_only = 1")
    try:
        assert "primary" in shop.reconcile(status=1)
    finally:
        shop.sql("SET GLOBAL read_only = 0")


def test_connection_settings(shop):
    shop.sql("CREATE USER settler@'127.0.0.1' IDENTIFIED BY 'p@ss'")
    shop.sql("GRANT SELECT, INSERT, UPDATE ON Receipts TO settler@'127.0.0.1'")
    shop.lose("restricted")
    shop.reconcile(url=shop.url.replace("root", "settler"), MYSQL_PWD="p@ss")
    assert shop.state("restricted") == "absent"
    denied = shop.reconcile(url=shop.url.replace("root", "settler:wrong"), status=1)
    assert "Access denied" in denied and "wrong" not in denied
    assert "could not connect" in shop.reconcile(url=f"{shop.url}?ssl-mode=required", status=1)
    for url in ("shop", shop.url.removesuffix("/test"), shop.url.replace("mysql", "postgresql")):
        assert "expected mysql://" in shop.reconcile(url=url, status=2)
