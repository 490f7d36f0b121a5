"""Steps in routes and with databases. The rules that every SDK shares are in conformance/clients."""

import asyncio
import socket
from typing import Annotated
from unittest import mock

import flask
import httpx2
import pytest
import semel
from fastapi import Depends, FastAPI, Header, HTTPException
from semel import AsyncSteps, ConfigurationError, Steps, asgi, wsgi
from semel.consumer import Action, consume
from semel.fastapi import idempotent, install
from semel.receipts import AsyncReceipts, AsyncSQLAlchemy, Receipts, SQLAlchemy
from sqlalchemy import create_engine, text
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine
from sqlalchemy.orm import Session

from .databases import database_on
from .shops import engine_url
from .support import must_not_run

INSERT = text("INSERT INTO carts DEFAULT VALUES RETURNING id")
POINTS = ["start", "in order", "after order", "in charge", "after charge", "in mail", "after mail"]


def user(x_user: Annotated[str, Header()] = ""):
    return x_user


class Shop:
    """A checkout that fails once at each point in `faults`."""

    def __init__(self, client):
        self.client, self.engine = client, create_engine(engine_url(database_on("SEMEL_TEST_POSTGRES")))
        self.receipts = Receipts(client, SQLAlchemy(self.engine))
        self.receipts.create_table()
        with self.engine.begin() as db:
            db.execute(text("DROP TABLE IF EXISTS carts; CREATE TABLE carts (id serial); TRUNCATE semel_receipts"))
        self.faults, self.charges, self.mails, self.app = {}, set(), [], FastAPI()
        install(self.app, client)

    def at(self, point, value=None):
        if error := self.faults.pop(point, None):
            raise error
        return value

    def checkout(self, steps, db=None):
        self.at("start")
        order = steps.transaction("order", self.receipts, lambda db: self.at("in order", db.scalar(INSERT)), session=db)
        self.at("after order")
        steps.resend("charge", lambda key: self.at("in charge", self.charges.add(key)), within=3600)
        self.at("after charge")
        steps.once("mail", lambda: self.at("in mail", self.mails.append(order)), optional=True)
        return self.at("after mail", {"order": order})

    def serve(self, handler=None, **options):
        def session():
            with Session(self.engine) as db:
                db.scalar(text("SELECT 1"))  # As a login does.
                yield db

        @self.app.post("/checkout")
        @idempotent(**{"principal": Depends(user), "steps": True, **options})
        def route(steps: Steps, db: Annotated[Session, Depends(session)]):
            return (handler or self.checkout)(steps, db)

    def post(self, **headers):
        async def send():
            transport = httpx2.ASGITransport(self.app, raise_app_exceptions=False)
            async with httpx2.AsyncClient(transport=transport, base_url="http://shop") as http:
                given = {"idempotency-key": "k", "x-user": "ann"} | {k.replace("_", "-"): v for k, v in headers.items()}
                return await http.post("/checkout", json={"tea": 1}, headers={k: v for k, v in given.items() if v})

        return asyncio.run(send())

    @property
    def effects(self):
        with self.engine.connect() as db:
            return db.scalar(text("SELECT count(*) FROM carts")), len(self.charges), len(self.mails)


@pytest.fixture
def shop(semel_store):
    shop = Shop(semel_store.client)
    yield shop
    shop.engine.dispose()


@pytest.mark.parametrize("error", [RuntimeError(), HTTPException(429)])
@pytest.mark.parametrize("point", POINTS)
def test_a_checkout_finishes_after_a_failure_at_any_point(shop, point, error):
    shop.serve()
    shop.faults[point] = error
    assert (shop.post().status_code == 200) == (point == "in mail")
    finished = shop.post()
    assert (finished.status_code, finished.json(), shop.effects) == (200, {"order": shop.mails[0]}, (1, 1, 1))


def test_a_step_whose_report_is_lost_in_a_crash_is_read_from_its_receipt(shop, semel_store):
    semel_store.crash_after_effect()
    with pytest.raises(semel.SemelError):
        shop.client.run("checkout", "k", shop.checkout, request=1, steps=True)
    assert shop.client.run("checkout", "k", shop.checkout, request=1, steps=True, wait_s=20).value == {"order": 1}
    assert shop.effects == (1, 1, 1)


def test_a_refusal_that_skips_an_earlier_step_is_not_recorded(shop):
    def handler(steps, db):
        if shop.effects[0]:
            raise HTTPException(400, "the cart is empty")
        return shop.checkout(steps, db)

    shop.serve(handler)
    shop.faults["after order"] = RuntimeError()
    answers = [shop.post() for _ in range(3)]
    assert [one.status_code for one in answers] == [500, 503, 503]
    assert answers[2].json()["retryable"]


def test_a_transaction_that_was_cut_short_can_still_be_refused(shop):
    shop.serve()
    shop.faults["in order"] = RuntimeError()
    with mock.patch.object(shop.receipts._table, "fence_off", side_effect=OSError):  # The step stays open.
        assert shop.post().status_code == 500
    shop.faults["in order"] = HTTPException(410, "sold out")
    assert ([shop.post().status_code for _ in range(2)], shop.effects) == ([410, 410], (0, 0, 0))


def test_a_held_step_is_named_in_the_response(shop):
    shop.serve(lambda steps, _: steps.once("ship", lambda: 1 / 0))
    assert shop.post().status_code == 500
    held = shop.post()
    assert held.status_code == 409
    assert "`ship`" in held.json()["detail"]


def test_a_route_needs_a_key_and_a_principal_and_counts_the_account(shop):
    shop.serve()
    assert [shop.post(**header).status_code for header in ({"idempotency_key": ""}, {"x_user": ""})] == [400, 401]
    assert [shop.post(stripe_account=name).status_code for name in ("a", "b", "a")] == [200, 422, 200]
    assert shop.effects == (1, 1, 1)
    with pytest.raises(ConfigurationError, match="anonymous"):
        idempotent(steps=True)
    with pytest.raises(ConfigurationError, match="parameter called `steps`"):
        idempotent(steps=True, principal="anonymous")(lambda: None)


@pytest.mark.parametrize("is_old_first", [True, False])
def test_a_route_without_a_principal_moves_to_steps_and_no_key_runs_again(shop, is_old_first):
    shop.serve()
    old = FastAPI()
    old.post("/checkout")(lambda: shop.mails.append(0))
    apps = [asgi.IdempotencyMiddleware(old, shop.client), shop.app]
    for shop.app in apps if is_old_first else reversed(apps):
        shop.post()
    assert len(shop.mails) == 1


def test_an_abandoned_checkout_is_finished_by_the_same_function(shop):
    def finish(abandoned, steps):
        assert (abandoned.principal, abandoned.json()) == ("ann", {"tea": 1})
        return semel.Outcome.json(201, shop.checkout(steps))

    shop.serve(keep_request=True)
    shop.faults["after order"] = RuntimeError()
    shop.post()
    assert shop.client.finish("POST /checkout", must_not_run) == 0
    assert shop.client.finish("POST /checkout", finish, older_than_s=0) == 1
    assert (shop.post().status_code, shop.effects) == (201, (1, 1, 1))


def test_a_transaction_step_refuses_what_would_outlive_its_rollback(shop):
    def inside_another(steps):
        with Session(shop.engine) as db, db.begin():
            steps.transaction("order", shop.receipts, must_not_run, session=db)

    def beside(_):
        with create_engine(shop.engine.url).begin() as other:
            other.execute(INSERT)

    for handler in (inside_another, lambda steps: steps.transaction("order", shop.receipts, beside)):
        with pytest.raises(ConfigurationError):
            shop.client.run("checkout", "k", handler, request=1, steps=True)
    assert shop.effects == (0, 0, 0)


def test_async_steps_run_side_by_side(shop):
    async def play():
        engine = create_async_engine(shop.engine.url)
        client = semel.AsyncClient(shop.client)
        receipts, entered = AsyncReceipts(client, AsyncSQLAlchemy(engine)), asyncio.Semaphore(0)

        async def mail(number):
            shop.mails.append(number)
            entered.release() if number else await asyncio.wait_for(entered.acquire(), 20)

        @client.idempotent("checkout", key=lambda cart: cart, steps=True)
        async def checkout(cart: str, steps: AsyncSteps):
            async with AsyncSession(engine) as db:
                order = await steps.transaction("order", receipts, lambda db: db.scalar(INSERT), session=db)
            await asyncio.gather(*(steps.once("mail", lambda n=n: mail(n), id=n) for n in range(2)))
            return shop.at("after mail", order)

        shop.faults["after mail"] = RuntimeError()
        with pytest.raises(RuntimeError):
            await checkout("k")
        assert await checkout("k") == 1
        await engine.dispose()

    asyncio.run(play())
    assert shop.effects == (1, 0, 2)


def test_middleware_gives_steps_only_to_the_listed_paths(shop):
    app = flask.Flask(__name__)
    app.post("/<path>")(lambda path: shop.checkout(Steps.of(flask.request)))
    app.wsgi_app = wsgi.IdempotencyMiddleware(app.wsgi_app, shop.client, steps=["/checkout"], principal="anonymous")
    shop.faults["after charge"] = RuntimeError()
    paths = ["/other", "/checkout", "/checkout"]
    answers = [app.test_client().post(path, headers={"idempotency-key": "k"}, buffered=True) for path in paths]
    assert ([one.status_code for one in answers], shop.effects) == ([500, 500, 200], (1, 1, 1))
    with pytest.raises(ConfigurationError, match="list the paths"):
        wsgi.IdempotencyMiddleware(app, shop.client, steps=True, principal="anonymous")


def test_a_message_is_redelivered_until_its_steps_have_finished(shop):
    shop.faults["after charge"] = RuntimeError()
    actions = [consume(shop.client, "paid", "m-1", shop.checkout, request=1, steps=True).action for _ in range(3)]
    assert (actions, shop.effects) == ([Action.RETRY, Action.ACK, Action.ACK], (1, 1, 1))


def test_a_result_that_cannot_be_stored_is_refused_by_its_type_or_by_the_kit(semel_store):
    def typed() -> socket.socket:
        must_not_run()

    for key, function in (("typed", typed), ("untyped", lambda: object())):
        with pytest.raises(ConfigurationError, match="cannot be stored"):
            semel_store.client.run("job", key, lambda steps, f=function: steps.once("a", f), request=1, steps=True)
