"""`run` inside a SQLAlchemy transaction that its caller ends."""

import asyncio

import pytest
import semel
from sqlalchemy import create_engine, orm, text

from .node import until
from .support import must_not_run


class Base(orm.DeclarativeBase):
    pass


class Order(Base):
    __tablename__ = "orders"
    id: orm.Mapped[int] = orm.mapped_column(primary_key=True)


INSERT = text("INSERT INTO orders VALUES (1)")
WRITES = {
    "add": lambda db: db.add(Order(id=1)),
    "flush": lambda db: (db.add(Order(id=1)), db.flush()),
    "sql": lambda db: db.execute(INSERT),
    "core": lambda db: db.execute(Order.__table__.insert().values(id=1)),
}


@pytest.fixture
def engine(tmp_path):
    Base.metadata.create_all(engine := create_engine(f"sqlite:///{tmp_path / 'shop.db'}"))
    yield engine
    engine.dispose()


def state(client):
    return client.status("order", "k").state


@pytest.mark.parametrize("write", WRITES)
@pytest.mark.parametrize("ending", ["commit", "rollback", "close"])
def test_the_key_completes_only_with_the_commit(client, engine, write, ending):
    with orm.Session(engine) as db:
        client.run("order", "k", lambda _: WRITES[write](db) and None, request=1)
        assert state(client) == "in_progress"
        getattr(db, ending)()
        assert state(client) == ("completed" if ending == "commit" else "indeterminate")


@pytest.mark.parametrize("is_around", [True, False])
def test_only_a_savepoint_around_the_run_undoes_it(client, engine, is_around):
    with orm.Session(engine) as db:
        savepoint = db.begin_nested() if is_around else None
        client.run("order", "k", lambda _: WRITES["add"](db), request=1)
        (savepoint or db.begin_nested()).rollback()
        db.commit()
    assert state(client) == ("indeterminate" if is_around else "completed")


def test_a_handler_that_commits_or_only_reads_completes_at_once(client, engine):
    def handler(_):
        db.execute(INSERT)
        db.commit()
        return db.scalar(text("SELECT count(*) FROM orders"))

    with orm.Session(engine) as db:
        assert (client.run("order", "k", handler, request=1).value, state(client)) == (1, "completed")


@pytest.mark.parametrize("ending, expected", [("commit", "completed"), ("rollback", "indeterminate")])
def test_an_async_run_waits_too(client, engine, ending, expected):
    async def main():
        async with semel.AsyncClient(client) as runner:
            with orm.Session(engine) as db:
                await runner.run("order", "k", lambda _: WRITES["add"](db), request=1)
                assert state(client) == "in_progress"
                getattr(db, ending)()
            await asyncio.to_thread(until, "it is reported", lambda: state(client) == expected)

    asyncio.run(main())


def test_a_write_that_nothing_can_wait_for_is_no_success(client, engine):
    with engine.connect() as connection, pytest.raises(semel.ConfigurationError, match="commit in the handler"):
        client.run("order", "k", lambda _: connection.execute(INSERT).rowcount, request=1)
    pytest.raises(semel.Indeterminate, client.run, "order", "k", must_not_run, request=1)
