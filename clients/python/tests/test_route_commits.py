"""A route's success is recorded only if the receipts that joined its transaction have committed."""

import flask
import pytest
import semel
from fastapi import Depends, FastAPI, HTTPException, Request
from fastapi.testclient import TestClient
from semel import asgi, wsgi
from semel.fastapi import idempotent, install
from semel.receipts import Receipts, SQLAlchemy
from sqlalchemy import create_engine, text
from sqlalchemy.orm import Session

from .support import CALLERS, must_not_run

HEADERS = {"idempotency-key": "k", "prefer": "wait=20"}


@pytest.fixture
def db(tmp_path):
    engine = create_engine(f"sqlite:///{tmp_path}/db")
    with Session(engine) as session:
        session.execute(text("CREATE TABLE orders (id integer PRIMARY KEY)"))
        session.commit()
        yield session
    engine.dispose()


@pytest.fixture
def receipts(semel_store, db):
    receipts = Receipts(semel_store.client, SQLAlchemy(db.bind))
    receipts.create_table()
    return receipts


def insert(db, *_):
    return db.execute(text("INSERT INTO orders DEFAULT VALUES")).lastrowid


def orders(db):
    db.rollback()
    return db.scalar(text("SELECT count(*) FROM orders"))


def three_statuses(http):
    responses = [http.post("/", headers=HEADERS) for _ in range(3)]
    return ["replay" if "idempotent-replayed" in one.headers else one.status_code for one in responses]


@pytest.mark.parametrize("kind", ["request", "step", "middleware", "outer transaction"])
def test_a_quiet_rollback_under_asgi(db, receipts, kind):
    endings = [db.rollback, db.commit, db.commit]

    def transaction():
        yield
        endings.pop(0)()

    async def outer_transaction(request, call_next):
        response = await call_next(request)
        endings.pop(0)()
        return response

    def route(request: Request):
        if kind in ("step", "middleware"):
            return receipts.run("step", "k", insert, request=1, session=db).value
        return receipts.commit(request, insert, session=db).value

    app = FastAPI(dependencies=[] if kind == "outer transaction" else [Depends(transaction)])
    if kind == "middleware":
        app.add_middleware(asgi.IdempotencyMiddleware, on_failure="retry", **CALLERS)
        app.post("/")(route)
    else:
        install(app)
        app.post("/")(idempotent(on_failure="retry" if kind == "step" else "receipt", **CALLERS)(route))
    if kind == "outer transaction":
        app.middleware("http")(outer_transaction)
    # In the other two kinds, the application sends its response before it ends the transaction.
    first = 502 if kind in ("request", "step") else 200
    with TestClient(app) as http:
        assert (three_statuses(http), orders(db)) == ([first, 200, "replay"], 1)


@pytest.mark.parametrize("ends_outside", [False, True])
def test_a_quiet_rollback_under_wsgi(db, receipts, ends_outside):
    endings = [db.rollback, db.commit, db.commit]

    def transaction(inner):
        def call(*args):
            response = inner(*args)
            endings.pop(0)()
            return response

        return call

    app = flask.Flask(__name__)
    app.post("/")(lambda: [receipts.run("step", "k", insert, request=1, session=db).value])
    if ends_outside:
        app.wsgi_app = transaction(wsgi.IdempotencyMiddleware(app.wsgi_app, on_failure="retry", **CALLERS))
    else:
        app.wsgi_app = wsgi.IdempotencyMiddleware(transaction(app.wsgi_app), on_failure="retry", **CALLERS)
    assert (three_statuses(app.test_client()), orders(db)) == ([200 if ends_outside else 502, 200, "replay"], 1)


@pytest.mark.parametrize("overlaps", [False, True])
def test_a_request_commits_again_after_a_rollback_but_never_twice(db, receipts, overlaps):
    app = FastAPI()
    install(app)

    @app.post("/")
    @idempotent(on_failure="receipt", **CALLERS)
    def route(request: Request):
        def is_refused():
            pytest.raises(semel.ConfigurationError, receipts.commit, request, must_not_run, session=db)

        pytest.raises(ZeroDivisionError, receipts.commit, request, lambda _: 1 / 0, session=db)
        for end in (db.rollback, db.commit):
            receipts.commit(request, lambda db: insert(db, overlaps and is_refused()), session=db)
            end()
        is_refused()

    assert (three_statuses(TestClient(app)), orders(db)) == ([200, "replay", "replay"], 1)


@pytest.mark.parametrize("joins", [False, True])
@pytest.mark.parametrize(
    "then, state", [("fails", "not_started"), ("refuses", "completed"), ("commits and fails", "indeterminate")]
)
def test_a_rolled_back_request_is_freed_only_if_it_ends_so(semel_store, db, receipts, joins, then, state):
    app, session = FastAPI(), {"session": db} if joins else {}
    install(app)

    @app.post("/")
    @idempotent(on_failure="receipt", principal=lambda _: "ann")
    def route(request: Request):
        pytest.raises(ZeroDivisionError, receipts.commit, request, lambda _: 1 / 0, **session)
        db.rollback()
        if then == "commits and fails":
            receipts.commit(request, insert, **session)
            db.commit()
        raise HTTPException(422 if then == "refuses" else 500)

    TestClient(app).post("/", headers=HEADERS)
    assert semel_store.client.status("POST /", "k", principal="ann").state == state
