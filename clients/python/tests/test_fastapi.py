"""Routes with authentication, a session, error handlers and compression."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Annotated

import pydantic
import pytest
import semel
from fastapi import APIRouter, Depends, FastAPI, Header, HTTPException, Request, Response, UploadFile
from fastapi.middleware.gzip import GZipMiddleware
from fastapi.testclient import TestClient
from semel.asgi import IdempotencyMiddleware
from semel.fastapi import idempotent, install
from semel.receipts import Receipts, SQLAlchemy
from sqlalchemy import create_engine, text
from sqlalchemy.orm import Session

from .databases import execute


class Order(pydantic.BaseModel):
    id: int = 0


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
            app.add_middleware(IdempotencyMiddleware)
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
