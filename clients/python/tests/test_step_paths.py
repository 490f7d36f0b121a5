"""Fallbacks, refusals and `finish` for steps in routes and in `run`."""

import contextlib
import subprocess
import sys
from unittest import mock

import pydantic
import pytest
import semel
from fastapi import FastAPI, HTTPException, Request
from fastapi.testclient import TestClient
from semel import Declined, NoEffect, Steps, asgi
from semel.consumer import Action, consume
from semel.fastapi import idempotent, install

from .effects import Effects
from .node import until
from .support import must_not_run, raising

KEPT = {"principal": "anonymous", "keep_request": True, "keep_anonymous": True}


class Public(pydantic.BaseModel):
    id: int


def run(client, handler, key="k"):
    return client.run("order", key, handler, request=1, steps=True, keep_request=True).value


def serve(client, handler, *, middleware=False):
    app = FastAPI()
    post = app.post("/placeOrder/", status_code=201, response_model=Public)
    if middleware:
        app.add_middleware(asgi.IdempotencyMiddleware, client=client, steps=["/placeOrder/"], **KEPT)

        @post
        def route(request: Request):
            return handler(Steps.of(request))
    else:
        install(app, client)
        post(idempotent(steps=True, **KEPT)(lambda steps: handler(steps)))
    web = TestClient(app, raise_server_exceptions=False)
    return lambda: web.post("/placeOrder/", headers={"idempotency-key": "k"})


def finish(client, handler, operation="POST /placeOrder/", older_than_s=0):
    return client.finish(operation, lambda _, steps: handler(steps), older_than_s=older_than_s)


def charging(effects, then=lambda steps: {"id": 1, "margin": 7}):
    def handler(steps):
        steps.once("charge", effects("charge"))
        effects.at("end")
        return then(steps)

    return handler


@pytest.mark.parametrize("kind", ["resend", "optional", "transaction"])
def test_a_step_that_the_handler_went_past_never_runs(client, receipts, kind):
    effects = Effects(a=NoEffect("refused the connection"), end=OSError())

    def handler(steps):
        with contextlib.suppress(NoEffect):
            if kind == "transaction":
                return steps.transaction("a", receipts, effects("a"))
            if found := steps.resend("a", effects("a"), within=3600, optional=kind == "optional"):
                return found
        return charging(effects, lambda _: "fallback")(steps)

    with pytest.raises(OSError):
        run(client, handler)
    assert (run(client, handler), effects) == ("fallback", ["charge"])


@pytest.mark.parametrize("moment", ["claim", "release"])
def test_no_fallback_follows_a_failure_that_the_store_does_not_know(semel_store, moment):
    effects = Effects(a=NoEffect("refused the connection"))

    def handler(steps):
        with contextlib.suppress(semel.SemelError), contextlib.ExitStack() as outage:
            if moment == "claim":
                outage.enter_context(semel_store.store_down())
            steps.once("a", lambda: effects("a")(outage.enter_context(semel_store.store_down())))
        steps.once("b", effects("b"))

    with pytest.raises(semel.SemelError):
        run(semel_store.client, handler)
    assert not effects


def test_an_uncaught_refusal_is_the_outcome(client, receipts):
    def handler(steps):
        steps.transaction("order", receipts, raising(Declined(steps.retry("read", lambda: "sold out"))))

    for one in (handler, must_not_run):
        with pytest.raises(Declined) as raised:
            run(client, one)
        response = serve(client, one)()
        assert (raised.value.data, response.status_code, response.json()["data"]) == ("sold out", 422, "sold out")
    assert consume(client, "order", "m", handler, request=1, steps=True).action is Action.ACK


@pytest.mark.parametrize("middleware", [False, True])
def test_finish_finds_a_route_as_written_and_shows_no_hidden_field(client, middleware):
    handler = charging(Effects(end=OSError()))
    post = serve(client, handler, middleware=middleware)
    assert post().status_code == 500
    until("it is finished", lambda: finish(client, handler))
    response = post()
    assert "margin" not in response.text
    if not middleware:
        assert (response.status_code, response.json()) == (201, {"id": 1})
        assert response.headers["idempotent-replayed"] == "true"


@pytest.mark.parametrize(("error", "status"), [(HTTPException(402, "sold out"), 402), (Declined("sold out"), 422)])
def test_a_refusal_ends_a_request_under_finish(client, receipts, error, status):
    handler = charging(Effects(end=OSError()), lambda steps: steps.transaction("ship", receipts, raising(error)))
    serve(client, handler)()
    until("it is finished", lambda: finish(client, handler))
    response = serve(client, must_not_run)()
    assert response.status_code == status and "sold out" in response.text


def test_finish_tries_each_request_once_and_then_waits_longer(client):
    tries, call = [], client.records.call

    def handler(steps):
        steps.resend("charge", lambda key: (tries.append(key), 1 / 0), within=3600)

    def in_small_pages(path, body, **options):
        return call(path, {**body, "page_size": 2, "older_than_ms": 0} if path == "/v1/list" else body, **options)

    for key in "abcde":
        with pytest.raises(ZeroDivisionError):
            run(client, handler, key)
    with mock.patch.object(client.records, "call", in_small_pages):
        for older_than_s in (0, 3600):
            assert (finish(client, handler, "order", older_than_s), len(tries)) == (0, 10)


def test_a_403_after_a_charge_is_no_refusal(client):
    forbid = raising(HTTPException(403))
    handlers = [forbid, charging(Effects(), forbid), forbid]
    assert [serve(client, one)().headers.get("semel-effect") for one in handlers] == [None, "unknown", "unknown"]


def test_a_refusal_that_leaves_a_charge_is_logged_and_counted(client, receipts, events, caplog):
    handler = charging(Effects(), lambda steps: steps.transaction("paid", receipts, raising(HTTPException(409))))
    assert serve(client, handler)().status_code == 409
    assert "after the step 'paid' failed" in caplog.text and "partial" in [one.result for one in events]
    assert [one["labels"]["failed_step"] for one in client.records.list(operation="POST /placeorder")] == ["paid"]


def test_a_retry_goes_on_after_results_that_were_not_stored(client):
    def handler(steps, then):
        steps.once("large", lambda: "x" * 2_000_000)
        return then(steps.once("call", object))

    with pytest.raises(OSError):
        run(client, lambda steps: handler(steps, raising(OSError())))
    with pytest.raises(semel.ConfigurationError):
        run(client, lambda steps: handler(steps, lambda response: response.status))
    assert "the result of 'call'" in next(client.records.list(operation="order"))["reason"]
    assert run(client, lambda steps: handler(steps, lambda _: "done")) == "done"


def test_a_new_process_restores_classes_that_load_lazily(client):
    import stripe

    objects = [kind.construct_from({"id": "x"}, None) for kind in (stripe.PaymentIntent, stripe.checkout.Session)]
    run(client, lambda _: objects)
    replay = "semel.Client().run('order', 'k', print, request=1, steps=True).value"
    subprocess.run([sys.executable, "-c", f"import semel, stripe; assert all(o.id for o in {replay})"], check=True)


def test_the_answer_to_an_error_of_a_step_does_not_deny_the_other_effects(client):
    def handler(steps):
        steps.once("charge", lambda: 1)
        steps.once("ship", raising(NoEffect("refused")))

    with pytest.raises(NoEffect) as caught:
        run(client, handler)
    assert semel.http_answer(caught.value).headers.get("semel-effect") == "unknown"
