"""Asking about a key, cancelling it and labelling it. The tests for REST framework are in rest_project.py."""

import asyncio
import types
import uuid
from unittest import mock

import flask
import httpx2
import pytest
import semel
from fastapi import Depends, FastAPI, Request
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st
from semel import asgi, wsgi
from semel._values.labels import Labels
from semel.consumer import Action, consume
from semel.fastapi import idempotent, install
from semel.imports import import_rows
from starlette.authentication import SimpleUser, UnauthenticatedUser

from .node import until
from .shops import django_order
from .support import CALLERS, must_not_run

ID = uuid.UUID(int=7)


def post_asgi(app, path, key):
    async def post():
        async with httpx2.AsyncClient(transport=httpx2.ASGITransport(app), base_url="http://shop") as http:
            return await http.post(path, headers={"idempotency-key": key})

    return asyncio.run(post())


def post_wsgi(app, path, key):
    with httpx2.Client(transport=httpx2.WSGITransport(app, script_name="/api"), base_url="http://shop") as http:
        return http.post(path.removeprefix("/api"), headers={"idempotency-key": key})


def mounted(app):
    outer = FastAPI()
    outer.mount("/api", app)
    return lambda path, key: post_asgi(outer, path, key)


def with_flask(client, handler, options):
    app = flask.Flask(__name__)
    app.post("/<path:path>")(lambda path: handler(flask.request) or {})
    app.wsgi_app = wsgi.IdempotencyMiddleware(app.wsgi_app, client, **options)
    return lambda path, key: post_wsgi(app, path, key)


def with_wsgi(client, handler, options):
    def app(environ, start_response):
        handler(environ)
        start_response("200 OK", [])
        return [b"{}"]

    return lambda path, key: post_wsgi(wsgi.IdempotencyMiddleware(app, client, **options), path, key)


def with_django(client, handler, options):
    django_order()  # It configures Django for this process.
    from django.core.handlers.wsgi import WSGIHandler
    from django.http import JsonResponse
    from django.test import override_settings
    from django.urls import re_path

    urls = type("Urls", (), {"urlpatterns": [re_path("", lambda request: JsonResponse(handler(request) or {}))]})
    own = {"ROOT_URLCONF": urls, "MIDDLEWARE": ["semel.django.IdempotencyMiddleware"]}

    def post(path, key):
        with override_settings(**own, SEMEL={"client": client, **options}, ALLOWED_HOSTS=["shop"]):
            return post_wsgi(WSGIHandler(), path, key)

    return post


def with_asgi(client, handler, options):
    app = FastAPI()
    app.add_middleware(asgi.IdempotencyMiddleware, client=client, **options)

    @app.post("/{path:path}")
    def route(request: Request):
        return handler(request) or {}

    return mounted(app)


def with_fastapi(client, handler, options):
    def route(request: Request):
        return handler(request) or {}

    app = FastAPI()
    install(app, client)
    app.post("/{path:path}")(idempotent(**options)(route))
    return mounted(app)


every_framework = pytest.mark.parametrize("serve", [with_flask, with_wsgi, with_django, with_asgi, with_fastapi])

#: A route's options, and how `cancel` names its keys.
NAMES = [
    (CALLERS, {}),
    ({"principal": lambda _: 7}, {"principal": 7}),
    ({"principal": lambda _: ID}, {"principal": ID}),
    ({"principal": lambda _: "zoë"}, {"principal": "zoë"}),
    ({"principal": lambda _: b"\xff"}, {"principal": b"\xff"}),
    ({"principal": lambda _: "ann", "hash_principal": False}, {"principal": "ann"}),
    ({"principal": lambda _: None}, {"principal": ""}),
    ({"principal": "shared", "release": [401]}, {"principal": ""}),
    ({"principal": {"fixed": "shop"}, "release": [401]}, {"principal": "shop"}),
    ({"tenant": lambda _: 12, "principal": lambda _: 7}, {"tenant": 12, "principal": 7}),
    ({**CALLERS, "operation": "order.create", "upgrade": "done"}, {"operation": "order.create"}),
    ({**CALLERS, "operation": lambda _: "é" * 99}, {"operation": "é" * 99}),
    ({**CALLERS, "operation": lambda _: "POST /É"}, {"operation": "POST /É"}),
    ({**CALLERS, "operation": "new", "formerly": ["old"]}, {"operation": "old"}),
]


@every_framework
def test_cancel_names_a_key_as_its_route_does(semel_store, serve):
    client, seen = semel_store.client, []
    for number, (options, name) in enumerate(NAMES):
        name, first, late = {"operation": "POST /api/orders", **name}, f"first-{number}", f"late-{number}"

        def cancel(key, name=name):
            return client.cancel(key=key, **name).state

        post = serve(client, lambda _, cancel=cancel, first=first: seen.append(cancel(first)), options)
        assert (post("/api/Orders/", first).status_code, seen) == (200, ["in_progress"]), name
        assert (cancel(f'"{first}"'), client.status(key=first, **name).outcome.status) == ("completed", 200), name
        assert (client.status(key=late, **name).state, cancel(late)) == ("not_started", "cancelled"), name
        refused = post("/api/Orders/", late)
        assert (refused.status_code, refused.json()["effect"], seen.pop(), seen) == (410, "none", "in_progress", [])


@every_framework
def test_a_cancelled_webhook_is_acknowledged_but_not_replayed(semel_store, serve):
    client = semel_store.client
    webhook = {"preset": "webhook", "key_from": {"header": "idempotency-key"}, "release": [400]}
    assert serve(client, lambda _: None, webhook)("/api/orders", "first").status_code == 200
    [record] = client.records.list()
    assert client.cancel("POST /api/orders", record["record"]["key"].replace("first", "k")).state == "cancelled"
    response = serve(client, must_not_run, webhook)("/api/orders", "k")
    assert (response.status_code, response.headers.get("idempotent-replayed")) == (200, None)


@every_framework
def test_labels_find_a_request(semel_store, serve):
    def handler(request):
        context = getattr(request, "environ", None) or getattr(request, "scope", request)
        context["semel.claim"].label("order", 1234)

    assert serve(semel_store.client, handler, {"principal": lambda _: 7})("/api/orders", "k").status_code == 200
    [record] = semel_store.client.records.list(operation="POST /api/orders")
    assert (record["labels"]["order"], record["labels"]["method"]) == ("1234", "POST")


@pytest.mark.parametrize("user", [types.SimpleNamespace(id=ID), {"id": 7}, SimpleUser("ann"), UnauthenticatedUser()])
def test_a_user_object_is_the_principal_of_its_fastapi_route(semel_store, user):
    async def logged_in(scope, receive, send):
        await app({**scope, "user": user}, receive, send)

    app, options = FastAPI(), CALLERS if hasattr(user, "is_authenticated") else {"principal": Depends(lambda: user)}
    install(app, semel_store.client)
    app.post("/orders")(idempotent(**options)(lambda: 1))
    assert post_asgi(logged_in, "/orders", "k").status_code == 200
    assert semel_store.client.cancel("POST /orders", "k", principal=user).state == "completed"


def test_a_name_that_may_be_wrong_is_refused(semel_store):
    client, two_ids = semel_store.client, types.SimpleNamespace(id=1, identity="ann", is_authenticated=True)
    client.run("pay", "k", lambda _: 1, request=1, principal="ann")
    with pytest.raises(semel.Refused, match="belong to users"):
        client.cancel("pay", "k")
    for principal in (object(), True, 1.5, {}, two_ids):
        with pytest.raises(semel.ConfigurationError, match="principal"):
            client.cancel("pay", "k", principal=principal)
    with semel.Client(principal="shop") as own:
        assert with_flask(own, lambda _: None, CALLERS)("/api/orders", "k").status_code == 200
        with pytest.raises(semel.ConfigurationError, match="leave principal out"):
            own.cancel("POST /api/orders", "k", principal="")
        assert own.cancel("POST /api/orders", "k").state == "completed"


def test_a_cancelled_key_never_runs_and_nothing_says_that_it_did(semel_store):
    client = semel_store.client
    semel_store.lose_answer("cancel")
    status = asyncio.run(semel.AsyncClient(client).cancel("pay", "é", formerly=["old"], reason="x" * 5000))
    assert status == asyncio.run(semel.AsyncClient(client).status("pay", "é")) == semel.KeyStatus("cancelled")
    with pytest.raises(TypeError, match="compare its state"):
        bool(status)
    decision = consume(client, "old", "é", must_not_run, request=1)
    assert (decision.action, decision.done, decision.error.effect) == (Action.ACK, None, "none")
    assert "its request has not run" in str(decision.error)

    def handler(row, _):
        assert (row, client.cancel("pay", 2).state) in [(1, "cancelled"), (3, "cancelled")]

    report = import_rows(client, "pay", ["é", 1, 2, 3], handler, key=lambda row: row)
    assert (report.imported, report.skipped) == (2, 0)
    assert [(one.row, one.status) for one in report.problems] == [("é", "cancelled"), (2, "cancelled")]


def test_a_staged_claim_learns_of_its_cancel(semel_store):
    client = semel_store.client
    with client.claim("pay", "staged", request=1).claim as claim:
        assert client.cancel("pay", "staged").state == "cancelled"
        with pytest.raises(semel.Expired, match="cancelled"):
            claim.start()
    assert client.status("pay", "staged").state == "cancelled"
    client.claim("pay", "begun", request=1, begun=True).claim.close()
    assert client.cancel("pay", "begun").state == "indeterminate"


def test_a_state_of_a_later_release_counts_as_indeterminate(semel_store):
    client = semel_store.client
    with mock.patch.object(client.transport, "post", return_value={"state": "paused"}):
        assert client.cancel("pay", "k").state == "indeterminate"


def labels_of(client, key):
    return client.records.get(semel.record_id("pay", key))["labels"]


def test_labels_fit_the_limits_and_outlast_an_outage(semel_store):
    client, broken = semel_store.client, mock.Mock(__str__=mock.Mock(side_effect=ValueError))
    claim = client.claim("pay", "k", request=1, begun=True).claim
    labels = [("n" * 99, "€" * 99), ("none", None), ("", 1), ("broken", broken), ("odd", "\ud800\0\n"), (ID, b"ch_1")]
    for name, value in [*labels, *((f"item{number}", number) for number in range(20))]:
        claim.label(name, value)
    with semel_store.store_down(), pytest.raises(semel.Unrecorded):
        claim.complete(201)
    until("the queued report arrives", lambda: client.status("pay", "k").state == "completed")
    items = {f"item{number}": str(number) for number in range(13)}
    assert labels_of(client, "k") == {"n" * 64: "€" * 85, "odd": "?\0\n", str(ID): "ch_1", **items}


@pytest.mark.parametrize("begun", [False, True])
@pytest.mark.parametrize("method", [{"on_failure": "retry"}, {"on_failure": "resend", "resend_for_s": 86400}])
def test_an_attempt_after_a_failure_sends_its_labels_and_can_prove_its_claim(semel_store, method, begun):
    def post(path, body, until):
        if path == "/v1/complete" and "proof" not in body:  # As after a restore that has lost the claim.
            raise semel.OwnershipLost({"code": "stale_fence", "detail": "no such record", "effect": "none"})
        return real(path, body, until)

    client, real = semel_store.client, semel_store.client.transport.post
    with pytest.raises(ZeroDivisionError):
        client.run("pay", "k", lambda _: 1 / 0, request=1, **method)
    claim = client.claim("pay", "k", request=1, begun=begun, **method).claim
    claim.begin()
    claim.label("order", 7)
    with mock.patch.object(client.transport, "post", post):
        claim.complete(201)
    assert (claim.recovering, labels_of(client, "k")) == (True, {"order": "7"})


@settings(deadline=None, database=None, derandomize=True, suppress_health_check=[HealthCheck.too_slow])
@given(st.lists(st.tuples(*[st.text(st.characters(), max_size=300) | st.binary() | st.integers() | st.none()] * 2)))
def test_any_label_fits(pairs):
    labels = Labels()
    for pair in pairs:
        labels.add(*pair)
    assert len(labels.copy()) <= 16
    assert all(0 < len(name.encode()) <= 64 and 0 < len(value.encode()) <= 256 for name, value in labels.copy().items())
