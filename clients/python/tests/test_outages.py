"""Late reports and creation times at each entry point, and at exit. conformance/clients has the rules."""

import asyncio
import subprocess
import sys
from contextlib import ExitStack
from datetime import datetime, timezone
from unittest import mock

import pytest
import semel
from semel import asgi, wsgi
from semel.consumer import consume
from semel.imports import import_rows
from werkzeug.test import Client as WsgiClient

from .node import LONG_S
from .support import CALLERS, raising
from .test_transport import Fake, granted, problem

# Longer than any deadline, so that a call gives up at once.
DOWN = problem("unavailable", 503, True, retry_after_ms=10**6)


class Store(Fake):
    """Grants every claim, and answers a report with `refusal(body)` if that is something."""

    def __init__(self):
        self.refusal, self.taken = lambda body: DOWN, []
        super().__init__(self.answer)

    def answer(self, _, path, body):
        if path in ("/v1/claim", "/v1/begin"):
            return granted(body)
        if path == "/v1/batch" and "claim" in body["items"][0]:
            return {"items": [{"claim": granted({})} for _ in body["items"]]}
        return self.refusal(body) or self.taken.append((path[4:], body)) or {}

    def recover(self):
        self.refusal = lambda body: None


@pytest.fixture
def store():
    store = Store()
    yield store
    store.stop()


def test_reports_of_every_entry_point_outlast_an_outage_without_a_retry_budget(semel_store):
    def fail(*_):
        outage.enter_context(semel_store.store_down())

    with semel.Client() as client:
        client.budget.withdraw = lambda owner: False
        for call in (
            lambda: client.run("op", "a", fail, request=1),
            lambda: asyncio.run(semel.AsyncClient(client).run("op", "b", fail, request=1)),
            lambda: import_rows(client, "op", "c", fail, key=str),
        ):
            with ExitStack() as outage:
                pytest.raises(semel.Unrecorded, call)
    assert {semel_store.client.records.get(semel.record_id("op", key))["state"] for key in "abc"} == {"completed"}


def test_a_claim_that_never_connected_is_not_queued_even_if_it_is_cancelled(semel_store):
    events = []
    with semel.Client(on_event=events.append) as client:
        client.records._post = mock.Mock(side_effect=semel.Unreachable(semel_store.endpoint, "refused"))
        client.records._sleep = raising(asyncio.CancelledError())
        pytest.raises(asyncio.CancelledError, client.claim, "op", "k", request=1)
    assert ([event.kind for event in events], client.records._post.call_count) == (["call", "run"], 1)


def fail_thrice(store):
    store.refusal = lambda body: sum(seen == body for _, seen, _ in store.seen) < 4 and DOWN


EXITING = """
import contextlib, multiprocessing, sys, semel
client = semel.Client(sys.argv[1])
def run(key):
    with contextlib.suppress(semel.Unrecorded):
        client.run("op", key, id, request=1)
run("before")
child = multiprocessing.get_context("fork").Process(target=run, args=["child"])
child.start()
child.join()
run("last")
"""


def test_a_process_and_its_forked_worker_each_drain_their_own_reports_at_exit(store):
    fail_thrice(store)
    subprocess.run([sys.executable, "-c", EXITING, store.endpoint], check=True, timeout=LONG_S)
    assert sorted(body["record"]["key"] for _, body in store.taken) == ["before", "child", "last"]


def test_the_asgi_middleware_drains_at_shutdown(store):
    from starlette.applications import Starlette
    from starlette.testclient import TestClient

    fail_thrice(store)
    with TestClient(asgi.IdempotencyMiddleware(Starlette(), semel.Client(store.endpoint), **CALLERS)) as http:
        response = http.post("/", headers={"idempotency-key": "k"})
    assert (response.status_code, response.headers["semel-effect"], len(store.taken)) == (503, "unknown", 1)


def test_the_error_about_a_replaced_cluster_says_what_to_do():
    cluster = semel.Client(follow_restores=True)._cluster
    cluster.check("old", "shop/9", True)
    cluster.check("new", "shop/10", True)
    pytest.raises(semel.ClusterChanged, cluster.check, "old", "shop/11", True).match("restart this process")


def test_every_entry_point_sends_created_at_only_if_it_has_one(store):
    from aws_lambda_powertools.utilities.idempotency import idempotent_function
    from semel.powertools import SemelPersistenceLayer

    store.recover()
    text = "1970-01-01T00:01:00.000Z"
    with semel.Client(store.endpoint) as client:
        for value in [None, -1, 1.7e12, float("nan"), "soon", 60, text, datetime.fromtimestamp(60, timezone.utc)]:
            consume(client, "op", "k", id, request=1, created_at=value)
        client.idempotent("op", key=str, created_at=int)(lambda at: None)(60)
        layer = SemelPersistenceLayer(client, created_at=int)
        idempotent_function(lambda at: None, data_keyword_argument="at", persistence_store=layer)(at=60)
        app = wsgi.IdempotencyMiddleware(lambda _, start: start("200 OK", []) and [], client, **CALLERS)
        WsgiClient(app).post(headers={"idempotency-key": "k", "idempotency-first-sent": text}, buffered=True)
        claims = [body for path, body, _ in store.seen if path == "/v1/claim"]
        assert [body.get("created_at", "-") for body in claims] == ["-"] * 5 + [text] * 5 + ["-"]
        assert claims[-1]["first_sent_at"] == text
        store.refusal = lambda body: {"items": [{}]}
        import_rows(client, "op", [60], lambda *_: None, key=str, created_at=int)
        assert store.seen[-3][1]["items"][0]["claim"]["created_at"] == text
        pytest.raises(semel.ConfigurationError, client.claim, "op", "k", request=1, created_at=datetime(2026, 1, 1))
        pytest.raises(semel.ConfigurationError, client.idempotent, "op", key=str, created_at=60)
