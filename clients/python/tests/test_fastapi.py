"""Routes with authentication, a session, error handlers and compression."""

from __future__ import annotations

import contextlib
import sqlite3
from types import SimpleNamespace
from typing import Annotated

import pydantic
import pytest
import semel
from fastapi import APIRouter, BackgroundTasks, Depends, FastAPI, Header, HTTPException, Request, Response, UploadFile
from fastapi.middleware.gzip import GZipMiddleware
from fastapi.testclient import TestClient
from semel.asgi import IdempotencyMiddleware
from semel.fastapi import idempotent, install
from semel.receipts import Receipts, SQLAlchemy
from sqlalchemy import create_engine, text
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column
from starlette.authentication import UnauthenticatedUser

from .databases import execute
from .support import CALLERS, raising


class Order(pydantic.BaseModel):
    id: int = 0


class Base(DeclarativeBase):
    pass


class Row(Base):
    __tablename__ = "orders"
    id: Mapped[int] = mapped_column(primary_key=True)


def current_user(request: Request, authorization: Annotated[str, Header()] = ""):
    if authorization in request.app.state.shop.revoked:
        raise HTTPException(401)
    return SimpleNamespace(id=authorization[0]) if authorization else None


def session(request: Request):
    shop = request.app.state.shop
    with Session(shop.engine) as opened, opened.begin():
        yield opened
        if shop.failed_commits:
            raise shop.failed_commits.pop()


class Shop:
    def __init__(self, path):
        self.path, self.engine = path, create_engine(f"sqlite:///{path}")
        self.revoked, self.errors, self.failed_commits = [], [], []
        execute(path, "CREATE TABLE orders (id integer PRIMARY KEY)")
        self.receipts = Receipts(None, SQLAlchemy(self.engine))
        self.receipts.create_table()

    def serve(self, outer=False, adapter=True, **options):
        def insert(db):
            if self.errors:
                raise self.errors.pop()
            return {"id": db.execute(text("INSERT INTO orders DEFAULT VALUES")).lastrowid, "hidden": 1}

        router = APIRouter()
        protect = idempotent(principal=Depends(current_user), **options) if adapter else lambda function: function

        @router.post("/orders", status_code=201)
        @protect
        def place(order: Order, request: Request, db: Annotated[Session, Depends(session)]) -> Order:
            return self.receipts.commit(request, insert, session=db).value if "on_failure" in options else insert(db)

        @router.put("/files")
        @protect
        async def upload(file: UploadFile):
            return await file.read()

        handlers = dict.fromkeys([KeyError, semel.NoEffect], lambda *_: Response(status_code=429))
        app = FastAPI(exception_handlers=handlers)
        app.state.shop = self
        app.include_router(router, prefix="/v1")
        install(app)
        app.add_middleware(GZipMiddleware, minimum_size=1)
        if outer:
            app.add_middleware(IdempotencyMiddleware, **CALLERS)
        self.http = TestClient(app, raise_server_exceptions=False)

    def post(self, token="a1", key="k"):
        """The new order's id, or the status of an error."""
        headers = {name: value for name, value in {"idempotency-key": key, "authorization": token}.items() if value}
        self.last = self.http.post("/v1/orders", json={}, headers=headers)
        return self.last.json()["id"] if self.last.status_code == 201 else self.last.status_code

    def orders(self):
        return execute(self.path, "SELECT count(*) FROM orders")[0][0]


@pytest.fixture
def shop(semel_store, tmp_path):
    shop = Shop(str(tmp_path / "db"))
    shop.serve()
    yield shop
    shop.engine.dispose()


def test_a_replay_is_authorized_and_is_the_serialized_response(shop):
    assert [shop.post(token) for token in ("a1", "b1", None, "a2")] == [1, 2, 422, 1]
    assert (shop.last.json(), shop.last.headers["content-encoding"]) == ({"id": 1}, "gzip")
    shop.revoked.append("a1")
    assert (shop.post(), shop.post(key=None, token="a2")) == (401, 3)
    assert [shop.post(token, "guest-first") for token in (None, "a2", None)] == [4, 422, 4]
    assert "semel" not in shop.http.get("/openapi.json").text


def test_only_no_effect_frees_the_key(shop):
    shop.errors = [KeyError(), semel.NoEffect("busy")]
    assert [shop.post() for _ in range(3)] == [429, 429, 409]


def test_a_commit_that_fails_after_the_response_is_no_success(shop):
    shop.failed_commits.append(OSError())
    assert (shop.post(), shop.post(), shop.orders()) == (500, 409, 0)


def test_a_receipt_recovers_from_a_rollback_and_from_a_crash(shop, semel_store):
    shop.serve(on_failure="receipt")
    shop.failed_commits.append(OSError())
    assert (shop.post(key=None), shop.post(), shop.orders()) == (400, 500, 0)
    semel_store.crash_after_effect()
    assert (shop.post(), shop.post(None), shop.post(), shop.orders()) == (502, 422, 1, 1)


def test_moving_from_the_middleware_runs_no_key_again(shop):
    setups = [{"outer": True, "adapter": False}, {"outer": True}, {}]
    for number, first in enumerate(setups, 1):
        shop.serve(**first)
        assert shop.post(key=str(number)) == number
        for second in setups:
            shop.serve(**second)
            assert shop.post(key=str(number)) == (422 if second and not first else number)
    assert (shop.post("b1", "1"), shop.orders()) == (422, 3)


def test_an_upload(shop):
    replies = [shop.http.put("/v1/files", files={"file": data}, headers={"idempotency-key": "k"}) for data in "aab"]
    assert (replies[1].json(), replies[1].headers["idempotent-replayed"], replies[2].status_code) == ("a", "true", 422)


def test_half_an_installation_runs_nothing():
    app = FastAPI()
    app.post("/uninstalled")(idempotent()(lambda: pytest.fail("ran")))
    idempotent()(app.post("/above")(lambda: pytest.fail("ran")))
    for path, advice in [("/uninstalled", r"install\(app\)"), ("/above", "below")]:
        pytest.raises(semel.ConfigurationError, TestClient(app).post, path).match(advice)
    pytest.raises(semel.ConfigurationError, idempotent, requird=True)


def key_headers(app):
    paths = TestClient(app).get("/openapi.json").json()["paths"]
    return {
        f"{method} {path}": [
            (one["name"], one["required"]) for one in operation.get("parameters", ()) if one["in"] == "header"
        ]
        for path, operations in paths.items()
        for method, operation in operations.items()
    }


def test_openapi_lists_the_key_header_of_protected_routes():
    def declared(idempotency_key: Annotated[str, Header()]):
        pass

    app, router = FastAPI(), APIRouter()
    router.post("/required")(idempotent(required=True)(lambda: None))
    router.put("/optional")(idempotent(key_headers=["x-request-id"])(lambda: None))
    router.post("/body")(idempotent(required=True, key_from={"json": "/id"})(lambda: None))
    router.post("/part")(idempotent(required=True, key_from=[{"header": "x-job"}, {"json": "/id"}])(lambda: None))
    router.post("/declared")(idempotent()(declared))
    router.get("/read")(idempotent()(lambda: None))
    router.post("/plain")(lambda: None)
    app.include_router(router, prefix="/v1")
    assert key_headers(app) == {
        "post /v1/required": [("Idempotency-Key", True)],
        "put /v1/optional": [("X-Request-Id", False)],
        "post /v1/body": [],
        "post /v1/part": [("X-Job", True)],
        "post /v1/declared": [("idempotency-key", True)],
        "get /v1/read": [],
        "post /v1/plain": [],
    }


@pytest.mark.parametrize("is_added", [True, False])
def test_openapi_lists_the_key_header_of_the_middleware(is_added):
    app, options = FastAPI(), {"required": ["/orders/{id}"]}
    for add, path in [(app.post, "/orders/{number}"), (app.patch, "/notes"), (app.get, "/notes")]:
        add(path)(lambda: None)
    served = (
        app.add_middleware(IdempotencyMiddleware, **options, **CALLERS) or app
        if is_added
        else IdempotencyMiddleware(app, **options, **CALLERS)
    )
    for _ in range(2):
        assert key_headers(served) == {
            "post /orders/{number}": [("Idempotency-Key", True)],
            "patch /notes": [("Idempotency-Key", False)],
            "get /notes": [],
        }


def test_under_the_middleware_a_rejected_body_frees_its_key_only_if_nothing_ran(semel_store):
    import httpx2

    app, effects = FastAPI(), []
    app.add_middleware(IdempotencyMiddleware, **CALLERS)

    @app.post("/plain")
    @app.post("/metered", dependencies=[Depends(lambda: effects.append("metered"))])
    def place(order: Order):
        return order.id

    @app.post("/relaying")
    async def relay(order: dict):
        effects.append("relayed")
        async with httpx2.AsyncClient(transport=httpx2.ASGITransport(app), base_url="http://shop") as http:
            return Response(status_code=(await http.post("/plain", json=order)).status_code)

    def statuses(path, key, first):
        headers = {"idempotency-key": key, "content-type": "application/json"}
        return [TestClient(app).post(path, content=body, headers=headers).status_code for body in (first, '{"id":1}')]

    assert statuses("/plain", "a", '{"id":"x"}') == statuses("/metered", "b", "{") == [422, 200]
    effects.clear()
    assert statuses("/metered", "c", '{"id":"x"}') == statuses("/relaying", "d", '{"id":"x"}') == [422, 422]
    assert effects == ["metered", "relayed"]


@pytest.mark.parametrize("error", [OSError(), HTTPException(502)])
@pytest.mark.parametrize("write", ["committed", "flushed", "added", "raw"])
def test_a_failed_background_task_changes_the_response_only_if_it_undoes_a_write(shop, write, error):
    def database():
        with (
            contextlib.closing(sqlite3.connect(shop.path, check_same_thread=False))
            if write == "raw"
            else Session(shop.engine) as db
        ):
            yield db
            db.commit()

    app = FastAPI()
    install(app)

    @app.post("/v1/orders", status_code=201)
    @idempotent(**CALLERS)
    def place(tasks: BackgroundTasks, db=Depends(database)):  # noqa: B008
        db.execute("INSERT INTO orders DEFAULT VALUES") if write == "raw" else db.add(row := Row())
        if write == "flushed":
            db.flush()
        if write == "committed":
            db.commit()
            db.refresh(row)
        tasks.add_task(raising(error))
        return {"id": 1}

    shop.http = TestClient(app, raise_server_exceptions=False)
    assert (shop.post(), shop.post(), shop.orders()) == ((1, 1, 1) if write == "committed" else (500, 409, 0))


@pytest.mark.parametrize("is_async", [False, True])
def test_the_applications_own_500_says_whether_to_retry(semel_store, is_async):
    page, seen = Response("sorry", 500), []

    def handle(request, error):
        seen.append(error)
        return page

    async def handle_later(request, error):
        return handle(request, error)

    app = FastAPI(exception_handlers={Exception: handle_later if is_async else handle})
    app.add_middleware(IdempotencyMiddleware, on_failure="retry", **CALLERS)
    app.post("/orders")(lambda: 1 / 0)
    http = TestClient(app, raise_server_exceptions=False)
    answers = [http.post("/orders", headers=headers) for headers in ({"idempotency-key": "k"}, {})]
    assert [(one.text, one.headers.get("x-should-retry")) for one in answers] == [("sorry", "true"), ("sorry", None)]
    assert len(seen) == 2


@pytest.mark.parametrize("user", [None, UnauthenticatedUser()])
def test_the_default_principal_refuses_a_request_without_a_user(client, user):
    async def logged_in(scope, receive, send):
        await app({**scope, "user": user}, receive, send)

    app = FastAPI()
    install(app, client)
    app.post("/")(idempotent()(lambda: pytest.fail("ran")))
    with pytest.raises(semel.ConfigurationError, match="Add principal="):
        TestClient(logged_in).post("/", headers={"idempotency-key": "k", "x-remote-uid": "ann"})
    assert not list(client.records.list())
