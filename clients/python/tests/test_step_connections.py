"""The connection of a transaction step: misused by its function, inherited over a fork, or not synced."""

import contextlib
import itertools
import multiprocessing
import os
import sys
import uuid

import psycopg_pool
import pytest
import semel
from semel._transport.bridge import run_blocking
from semel.receipts import Psycopg

from . import shops
from .databases import database_on, execute

on_linux = pytest.mark.skipif(sys.platform != "linux", reason="needs /proc")


class PoolShop(shops.Shop):
    def database(self, url):
        self.pool = psycopg_pool.ConnectionPool(url, min_size=1, open=True)
        self.close = self.pool.close
        return Psycopg(self.pool.connection)


@contextlib.contextmanager
def opened(kind, path=None):
    url = str(path / "shop.db") if path else database_on("SEMEL_TEST_POSTGRES")
    with contextlib.closing(kind(None, url)) as shop:
        execute(url, "CREATE TABLE IF NOT EXISTS orders (item text)")
        shop.call("create_table")
        shop.url = url
        yield shop


def step(shop, function, key=None, fence=1):
    async def work(db):
        return semel.Outcome.json(200, function(db))

    async def guard():
        pass

    run = shop.receipts._new_step(None).run_step
    return run_blocking(run(key or uuid.uuid4().hex, fence, [semel.Fingerprint.json(1)], work, guard))


def leave(block):
    with block:
        pass


ENDINGS = {
    "nothing": lambda shop, db: None,
    "commit": lambda shop, db: db.commit(),
    "rollback": lambda shop, db: db.rollback(),
    "close": lambda shop, db: db.close(),
}
WITH = {"with": lambda shop, db: leave(db)}
OF_LIBRARY = {
    PoolShop: {**WITH, "return": lambda shop, db: shop.pool.putconn(db)},
    shops.SQLiteShop: {**WITH, "script": lambda shop, db: db.executescript("BEGIN; SELECT 1; COMMIT")},
    shops.DjangoShop: {},
    shops.SQLAlchemyShop: {
        **WITH,
        "commit connection": lambda shop, db: db.connection().commit(),
        "with connection": lambda shop, db: leave(db.connection()),
        "return": lambda shop, db: db.connection().connection.close(),
    },
}


@pytest.mark.filterwarnings("ignore::sqlalchemy.exc.SAWarning")
@pytest.mark.parametrize("kind", OF_LIBRARY)
def test_a_function_that_ends_its_connection_commits_all_or_nothing(kind, tmp_path):
    endings, wrong = {**ENDINGS, **OF_LIBRARY[kind]}, []
    with opened(kind, tmp_path if kind is shops.SQLiteShop else None) as shop:
        for *names, fails in itertools.product(endings, ["nothing", "commit"], [False, True]):
            key = uuid.uuid4().hex

            def order(db, names=names, fails=fails, key=key):
                for name in names:
                    shop.execute(db, shops.INSERT.format(key))
                    endings[name](shop, db)
                assert not fails

            ended = step(shop, order, key)
            rows = len(execute(shop.url, f"SELECT 1 FROM orders WHERE item = '{key}'"))
            if (ended.verdict, rows) != (("fenced", 0) if ended.error else ("committed", 2)):
                wrong.append((names, fails, rows, ended))
    assert not wrong, "\n".join(map(str, wrong))


@on_linux
@pytest.mark.parametrize("kind", [PoolShop, shops.PsycopgShop, shops.DjangoShop, shops.SQLAlchemyShop])
def test_a_child_never_uses_the_connection_of_its_parent(kind):
    def session():
        key = uuid.uuid4().hex
        ended = step(shop, lambda db: shop.execute(db, f"INSERT INTO orders VALUES ('{key}' || pg_backend_pid())"))
        rows = execute(shop.url, f"SELECT substr(item, 33) FROM orders WHERE item LIKE '{key}%'")
        return rows[0][0] if rows else str(ended.error)

    with opened(kind) as shop:
        before, (answers, answer) = session(), multiprocessing.Pipe()
        child = multiprocessing.get_context("fork").Process(target=lambda: answer.send(session()), daemon=True)
        child.start()
        assert answers.poll(60)
        child.join(60)
        of_child = answers.recv()
        assert "before a fork" in of_child if kind is PoolShop else int(of_child) != int(before)
        assert (session() == before) == (kind is not shops.PsycopgShop)


def test_the_sqlite_adapter_syncs_the_removal_of_its_journal(tmp_path):
    with opened(shops.SQLiteShop, tmp_path) as shop:
        assert step(shop, lambda db: db.execute("PRAGMA synchronous").fetchone()).outcome.value() == [3]


@on_linux
@pytest.mark.parametrize("kind", [shops.DjangoShop, shops.SQLAlchemyShop])
@pytest.mark.parametrize("mode, name", [("DELETE", ""), ("WAL", "shop.db-wal"), ("TRUNCATE", "shop.db-journal")])
def test_an_orm_on_sqlite_syncs_after_the_commit(kind, mode, name, tmp_path, monkeypatch):
    def note(descriptor):
        synced[os.readlink(f"/proc/self/fd/{descriptor}")] = execute(shop.url, "SELECT item FROM orders")

    synced = {}
    with opened(kind, tmp_path) as shop:
        with contextlib.ExitStack() as stack:
            if kind is shops.DjangoShop:
                driver = shop.receipts._database._connection.connection
            else:
                driver = stack.enter_context(shop.engine.connect()).connection
            driver.executescript(f"PRAGMA journal_mode = {mode}; PRAGMA synchronous = NORMAL")
        monkeypatch.setattr(os, "fsync", note)
        step(shop, lambda db: shop.insert(db, "tea"))
    assert synced[str(tmp_path / name)] == [("tea",)]
