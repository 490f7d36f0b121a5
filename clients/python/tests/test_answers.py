"""What the caller of an open call is told over HTTP, against a real node. The vectors pin the exact responses."""

import json
import logging
import threading
from concurrent.futures import ThreadPoolExecutor

import flask
import pytest
import semel
from fastapi import FastAPI, Header, Response
from fastapi.testclient import TestClient
from semel import NoEffect, Pending, asgi, wsgi
from semel._values import rules
from semel.fastapi import idempotent, install

from .effects import Effects
from .node import Node
from .support import SHARED, must_not_run, raising
from .test_durable import ANN, fails
from .test_later import waiting_for


def told(error):
    """The status with and without `allow_202`, the state, and `Retry-After`."""
    status, headers, body = semel.http_answer(error)
    accepted = semel.http_answer(error, allow_202=True).status
    return status, accepted, json.loads(body).get("state"), int(headers.get("retry-after", 0))


def test_a_started_call_is_queued_and_then_running(client, caplog):
    has_begun, may_end = threading.Event(), threading.Event()
    order = client.durable("order")(lambda steps: steps.once("pay", lambda: (has_begun.set(), may_end.wait(60))[1]))
    order.start(**ANN)
    queued = fails(Pending, order.result)
    assert (told(queued), "it is queued" in str(queued)) == ((503, 202, "queued", 1), True)
    with ThreadPoolExecutor(1) as pool:
        pool.submit(client.finish_due)
        assert has_begun.wait(60)
        try:
            assert told(fails(Pending, order.result)) == told(fails(Pending, order)) == (503, 202, "running", 1)
        finally:
            may_end.set()
    assert [one for one in caplog.records if one.levelno > logging.INFO] == []


def test_a_waiting_call_says_when_it_is_due_and_is_not_logged(form, caplog):
    order = form.durable("order")(lambda steps: steps.retry("paid", waiting_for([])))
    for ask in (order, order.result):
        *answer, after_s = told(fails(Pending, ask))
        assert (answer, 86_000 < after_s <= 86_401) == ([503, 202, "waiting"], True)
    assert [one for one in caplog.records if one.levelno > logging.INFO] == []


def test_a_providers_pause_is_passed_on_and_no_retry_reaches_the_provider(form):
    effects = Effects(charge=NoEffect("rate limited", retry_after=600))
    order = form.durable("order")(lambda steps: steps.once("charge", effects("charge")))
    for ask in (order, order, order.result):
        *answer, after_s = told(fails(Pending, ask))
        assert (answer, 400 < after_s <= 601, effects) == ([503, 202, "queued"], True, [])


def test_a_held_call_gets_no_advice_to_retry(form):
    order = form.durable("order")(lambda steps: steps.once("charge", raising(TimeoutError())))
    for ask in (order, order, order.result):
        error = fails(Pending, ask)
        assert told(error) == (503, 503, "held", 0)
        assert "retry" not in json.loads(semel.http_answer(error).body)["detail"] + semel.grpc_status(error).message


def test_a_wrong_token_asks_for_a_retry(request):
    node = Node("--auth")
    request.addfinalizer(node.stop)
    with semel.Client(node.endpoint, token="wrong") as client:
        error = fails(semel.Refused, client.durable("order")(lambda steps: must_not_run()))
    status, headers, body = semel.http_answer(error)
    assert (status, json.loads(body)["code"], headers["x-should-retry"]) == (503, "store_unavailable", "true")


@pytest.mark.parametrize("adapter", ["wsgi", "wsgi error handler", "asgi", "asgi error handler", "route"])
def test_a_202_that_middleware_sees_frees_no_key_and_its_call_goes_on(client, adapter):
    effects, paid = Effects(), []

    @client.durable("order")
    def order(steps):
        steps.once("charge", effects("charge"))
        return steps.retry("paid", waiting_for(paid))

    def answer(error):
        status, headers, body = semel.http_answer(error, allow_202=True)
        return (body, status, headers) if "wsgi" in adapter else Response(body, status, headers)

    def view(idempotency_key: str = Header()):
        try:
            return {"paid": order(key=idempotency_key, principal="ann")}
        except Pending as error:
            effects("view")()
            if "error handler" in adapter:
                raise
            return answer(error)

    if "wsgi" in adapter:
        app = flask.Flask(__name__)
        app.errorhandler(Pending)(answer)
        app.wsgi_app = wsgi.IdempotencyMiddleware(app.wsgi_app, client, **SHARED)
        app.post("/")(lambda: view(flask.request.headers["idempotency-key"]))
    else:
        app = FastAPI(exception_handlers={Pending: lambda _, error: answer(error)})
        if adapter == "route":
            install(app, client)
            view = idempotent(**SHARED)(view)
        else:
            app.add_middleware(asgi.IdempotencyMiddleware, client=client, **SHARED)
        app.post("/")(view)
    web = app.test_client() if "wsgi" in adapter else TestClient(app)

    def post():
        response = web.post("/", headers={"idempotency-key": "k"})
        return response.status_code, response.headers.get("semel-effect"), response.headers.get("idempotent-replayed")

    assert [post(), post()] == [(202, "unknown", None), (409, "unknown", None)]
    [route] = client.records.list(operation="POST /")
    assert rules.STATUS_RELAYED_ADVICE in route["reason"]
    paid.append("1.50")
    assert client.wake("order", "k", principal="ann") == client.finish_due() == 1
    assert (post()[0], effects) == (409, ["charge", "view"])
