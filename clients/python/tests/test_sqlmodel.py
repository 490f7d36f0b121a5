"""FastAPI with SQLModel on PostgreSQL: rows as results, bursts of requests and outages."""

import asyncio
import contextlib
import logging
import threading
import uuid
from datetime import datetime
from typing import Annotated, Optional
from unittest import mock

import httpx2
import pytest
import semel
from fastapi import Depends, FastAPI, Request
from semel import asgi
from semel.fastapi import idempotent, install
from semel.receipts import AsyncReceipts, AsyncSQLAlchemy, Receipts, SQLAlchemy
from semel.testing import _relay
from sqlalchemy import event, func, text
from sqlalchemy.ext.asyncio import create_async_engine
from sqlalchemy.orm.exc import DetachedInstanceError
from sqlmodel import Field, Relationship, Session, SQLModel, create_engine, select

from .databases import database_on
from .node import LONG_S
from .shops import engine_url
from .support import must_not_run

BURST = 45


class Owner(SQLModel, table=True):
    id: int = Field(primary_key=True)
    items: list["Item"] = Relationship(back_populates="owner")


class Item(SQLModel, table=True):
    id: Optional[int] = Field(None, primary_key=True)
    title: str = "pizza"
    made_at: Optional[datetime] = Field(None, sa_column_kwargs={"server_default": func.now()})
    owner_id: int = Field(1, foreign_key="owner.id")
    owner: Owner = Relationship(back_populates="items")


class OwnerOut(SQLModel):
    id: int


class ItemOut(SQLModel):
    id: int
    made_at: datetime
    owner: OwnerOut


def create(db, *_):
    db.add(item := Item())
    db.commit()
    return item


class Shop:
    def __init__(self, client):
        self.client = client
        # A burst is three times the pool's size, so its last request waits for most of the others.
        self.engine = create_engine(engine_url(database_on("SEMEL_TEST_POSTGRES")), pool_timeout=LONG_S)
        SQLModel.metadata.drop_all(self.engine)
        SQLModel.metadata.create_all(self.engine)
        self.receipts = Receipts(client, SQLAlchemy(self.engine))
        self.receipts.create_table()
        with Session(self.engine) as db, db.begin():
            db.execute(text("TRUNCATE semel_receipts"))
            db.add(Owner(id=1))
        self.on_loop, self.logins, self.app = [], [], FastAPI()
        event.listen(self.engine, "before_cursor_execute", lambda *args: self.note_loop(args[2]))
        install(self.app, client)
        self.app.get("/count")(self.count)

    def note_loop(self, what):
        if asyncio._get_running_loop():
            self.on_loop.append(what)

    def count(self):
        with Session(self.engine) as db:
            return db.exec(select(func.count(Item.id))).one()

    def serve(self, handler=None, login=lambda db, user: user, **options):
        def session():
            with Session(self.engine) as db:
                yield db

        def user(db: Annotated[Session, Depends(session)]):
            self.logins.append(1)
            return login(db, db.get(Owner, 1))

        @self.app.post("/items", response_model=ItemOut)
        @idempotent(**{"principal": Depends(user), "on_failure": "receipt", "lease_s": LONG_S, **options})
        def route(request: Request, db: Annotated[Session, Depends(session)]):
            return handler(request, db) if handler else self.receipts.commit(request, create, session=db).value

    async def send(self, key=None):
        transport = httpx2.ASGITransport(self.app, raise_app_exceptions=False)
        async with httpx2.AsyncClient(transport=transport, base_url="http://shop") as http:
            return await (http.post("/items", headers={"idempotency-key": key}) if key else http.get("/count"))

    def post(self, key="k"):
        return asyncio.run(self.send(key))

    async def burst(self):
        responses = await asyncio.gather(*(self.send(f"k{number}") for number in range(BURST)))
        return {response.status_code for response in responses}


@pytest.fixture
def shop(semel_store):
    shop = Shop(semel_store.client)
    yield shop
    shop.engine.dispose()


@contextlib.contextmanager
def failing(client):
    """Unlike `store_down`, this lets calls wait. An answer may be far off, but the store is never known to be down."""
    with mock.patch.dict(_relay._DOWN, retry_after_ms=1), mock.patch.object(client, "deadline_s", 10 * LONG_S):
        yield


async def eventually(condition):
    async def poll():
        while not condition():
            await asyncio.sleep(0.01)

    await asyncio.wait_for(poll(), LONG_S)


def test_a_burst_of_rows_is_answered_without_a_query_on_the_event_loop(shop):
    shop.serve(login=lambda db, user: db.commit() or user)  # The commit expires the user's id.
    assert (asyncio.run(shop.burst()), shop.count(), shop.on_loop) == ({200}, BURST, [])


def test_blocking_option_functions_run_in_a_thread(shop):
    def name(_):
        shop.note_loop("name")
        return "a"

    shop.serve(principal=name, operation=name)
    shop.app.add_middleware(asgi.IdempotencyMiddleware, client=shop.client, principal=name)
    assert (shop.post().status_code, shop.on_loop) == (200, [])


@pytest.mark.parametrize("is_revoked", [False, True])
def test_requests_that_wait_for_the_store_give_their_connections_back(shop, semel_store, is_revoked):
    revoked = threading.Event()
    shop.serve(login=lambda _, user: 1 / 0 if revoked.is_set() else user)

    async def play():
        with semel_store.store_down():
            burst = asyncio.ensure_future(shop.burst())
            await eventually(lambda: len(shop.logins) == BURST and shop.engine.pool.checkedout() <= 1)
            assert ((await shop.send()).json(), burst.done()) == (0, False)
            if is_revoked:
                revoked.set()
        return await burst

    # However long the outage takes, no claim may give up, not even one whose last refusal arrives after it.
    with failing(shop.client), mock.patch.object(shop.client.budget, "withdraw", return_value=True):
        assert asyncio.run(play()) == ({200, 500} if is_revoked else {200})
    revoked.clear()
    assert (asyncio.run(shop.burst()), shop.count()) == ({200}, BURST)


def test_a_row_is_the_same_after_a_crash(shop, semel_store):
    shop.serve()
    semel_store.crash_after_effect()
    assert shop.post().status_code == 502
    assert (shop.post().json()["owner"], shop.count(), shop.on_loop) == ({"id": 1}, 1, [])


def test_a_replayed_row_has_its_defaults_and_loaded_relationships(shop):
    def handler(db, _):
        db.add(item := Item(owner=db.exec(select(Owner)).one()))
        return [item]

    [first], [again] = (shop.receipts.run("op", "k", one, request=1).value for one in (handler, must_not_run))
    assert ItemOut.model_validate(again) == ItemOut.model_validate(first)
    with Session(shop.engine) as db:
        db.get(Owner, 1)
        [again] = shop.receipts.run("op", "k", must_not_run, request=1, session=db).value
        again.title = "changed"
        db.add(again)
        db.commit()
        assert [item.title for item in again.owner.items] == ["changed"]


def test_relationships_that_are_too_large_are_left_out(shop):
    def handler(db, _):
        owner = db.get(Owner, 1)
        owner.items.extend(Item(title=uuid.uuid4().hex * 2) for _ in range(1000))
        return owner

    assert len(shop.receipts.run("op", "k", handler, request=1).value.items) == 1000
    again = shop.receipts.run("op", "k", must_not_run, request=1).value
    pytest.raises(DetachedInstanceError, lambda: again.items)


def test_an_async_session(shop):
    async def handler(db, _):
        db.add(item := Item(owner=(await db.exec(select(Owner))).one()))
        return item

    async def play():
        engine = create_async_engine(shop.engine.url)
        receipts = AsyncReceipts(semel.AsyncClient(shop.client), AsyncSQLAlchemy(engine))
        try:
            return [(await receipts.run("op", "k", handler, request=1)).value for _ in range(2)]
        finally:
            await engine.dispose()

    first, again = map(ItemOut.model_validate, asyncio.run(play()))
    assert (again, shop.count()) == (first, 1)


def test_a_committed_receipt_answers_without_waiting_for_the_store(shop, semel_store):
    def handler(db, *_):
        outage.enter_context(semel_store.store_down())
        return create(db)

    shop.serve(lambda request, db: shop.receipts.commit(request, handler, session=db).value)
    shop.client.report_s = LONG_S
    for call in (lambda: shop.post().json()["id"], lambda: shop.receipts.run("op", "k", handler, request=1).value.id):
        with contextlib.ExitStack() as outage, failing(shop.client):
            with mock.patch.object(shop.client.budget, "withdraw", return_value=False) as retry:
                first = call()
            assert not retry.called
        assert call() == first
    assert shop.count() == 2


@pytest.mark.parametrize("succeeds_first", [False, True])
def test_a_route_that_writes_without_its_receipt_does_not_write_again(shop, caplog, succeeds_first):
    def forgetful(request, db):
        item = create(db)
        return item if request.headers["idempotency-key"] == "fine" else 1 / 0

    shop.serve(forgetful)
    assert not succeeds_first or shop.post("fine").status_code == 200
    assert ([shop.post().status_code for _ in range(3)], shop.count()) == ([500, 409, 409], 1 + succeeds_first)
    assert "writes without one" in shop.post().text
    [error] = [one.getMessage() for one in caplog.records if one.levelno == logging.ERROR]
    assert "POST /items" in error and "receipts.commit" in error


def test_a_route_may_have_nothing_to_write_or_write_beside_its_receipt(shop, caplog):
    def handler(request, db):
        return plan.pop(0)(request, db)

    def commit(request, db):
        return shop.receipts.commit(request, create, session=db).value

    def nothing(*_):
        return ItemOut(id=0, made_at=datetime.min, owner=OwnerOut(id=1))

    plan = [nothing, lambda *_: 1 / 0, nothing, commit, lambda _, db: create(db) and 1 / 0, commit]
    shop.serve(handler)
    assert [shop.post(key).status_code for key in "abbcdd"] == [200, 500, 200, 200, 500, 200]
    assert [one.levelname for one in caplog.records if "receipts.commit" in one.getMessage()] == ["WARNING"]
