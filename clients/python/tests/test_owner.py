"""What `run`, `claim`, imports, receipts and durable functions share, through the public API."""

import asyncio
import base64
import contextlib
import contextvars
import json
import time
import zlib
from unittest import mock

import flask
import pytest
import semel
from semel import asgi, wsgi
from semel.consumer import consume
from semel.fastapi import idempotent
from semel.imports import import_rows
from semel.receipts import Receipts, SQLAlchemy, SQLite
from sqlalchemy import create_engine, text

from .databases import execute
from .support import must_not_run, raising

ENTRY_POINTS = {
    "run": lambda client, **options: client.run("pay", "k", must_not_run, request=1, **options),
    "claim": lambda client, **options: client.claim("pay", "k", request=1, **options),
    "async claim": lambda client, **options: asyncio.run(
        semel.AsyncClient(client).claim("pay", "k", request=1, **options)
    ),
    "records": lambda client, **options: client.records.claim(semel.record_id("pay", "k"), request=1, **options),
    "decorator": lambda client, **options: client.idempotent("pay", key=str, **options)(must_not_run)("k"),
    "consume": lambda client, **options: consume(client, "pay", "k", must_not_run, request=1, **options),
    "receipts": lambda client, **options: Receipts(client, SQLite("unused.db")).run(
        "pay", "k", must_not_run, request=1, **options
    ),
    "wsgi": lambda client, **options: wsgi.IdempotencyMiddleware(must_not_run, client, **options),
    "asgi": lambda client, **options: asgi.IdempotencyMiddleware(must_not_run, client, **options),
    "fastapi": lambda client, **options: idempotent(**options),
}


@pytest.mark.parametrize("entry_point", ENTRY_POINTS)
@pytest.mark.parametrize("option", ["steps", "never_retake", "on_failur"])
def test_an_unknown_option_is_refused_before_any_claim(client, entry_point, option):
    """`steps` and `never_retake` are members of the API's claim, which an option must not reach."""
    with pytest.raises((TypeError, semel.ConfigurationError), match=option):
        ENTRY_POINTS[entry_point](client, **{option: True})
    assert not list(client.records.list())


@contextlib.contextmanager
def machine():
    """Yields a function after which the wall clock is an hour ahead, as after a sleep."""
    with mock.patch("semel._attempt.driver.time", wraps=time) as clocks:
        yield lambda: setattr(clocks, "time", lambda: time.time() + 3600)


def test_after_a_sleep_a_claim_starts_nothing_until_it_is_renewed(client):
    with machine() as sleep, client.once("pay", "k", request=1) as once:
        once.claim.renew_until(0)
        sleep()
        pytest.raises(semel.LeaseSpent, once.claim.check)
        once.claim.start()
        once.claim.check()
        once.claim.complete(200)


def test_a_step_that_was_claimed_before_a_sleep_is_renewed_before_it_runs(client):
    def post(path, body, until):
        answer = original(path, body, until)
        if "step_of" in body:
            sleep()
        renewed.extend([body["record"]["operation"]] * (path == "/v1/renew"))
        return answer

    original, renewed = client.transport.post, []
    pay = client.durable("pay")(lambda steps: steps.once("charge", lambda: "charge" in renewed))
    with machine() as sleep, mock.patch.object(client.transport, "post", post):
        assert pay(key="k", principal="ann") is True


def test_after_a_sleep_an_import_claims_its_rows_again(client):
    def handler(row, _):
        rows.append(row)
        sleep()

    rows = []
    with machine() as sleep, mock.patch.object(client.records, "call", wraps=client.records.call) as batch:
        assert import_rows(client, "pay", [1, 2], handler, key=str).imported == 2
    claims = [item for call in batch.mock_calls for item in call.args[1]["items"] if "claim" in item]
    assert (rows, [one["claim"]["record"]["key"] for one in claims]) == ([1, 2], ["1", "2", "2"])


def test_an_inner_call_from_a_step_that_has_ended_gets_no_link(client):
    inner = client.durable("inner")(lambda steps: steps.once("mail", lambda: 1))

    @client.durable("outer")
    def outer(steps):
        steps.once("spawn", lambda: contexts.append(contextvars.copy_context()))
        return contexts[0].run(inner, key="i", principal="ann")

    contexts = []
    assert outer(key="k", principal="ann") == 1
    assert not list(client.records.list(operation="semel.call"))


def test_a_receipt_refuses_a_write_through_another_engine(client, tmp_path):
    own, other = (create_engine(f"sqlite:///{tmp_path / name}") for name in ("own.db", "other.db"))
    execute(str(tmp_path / "other.db"), "CREATE TABLE log (line)")

    def handler(db, claim):
        with other.begin() as connection:
            connection.execute(text("INSERT INTO log VALUES (1)"))

    Receipts(client, SQLAlchemy(own)).create_table()
    with pytest.raises(semel.ConfigurationError, match="allow_other_writes"):
        Receipts(client, SQLAlchemy(own)).run("pay", "k", handler, request=1)
    assert execute(str(tmp_path / "other.db"), "SELECT * FROM log") == []
    Receipts(client, SQLAlchemy(own), allow_other_writes=True).run("pay", "k", handler, request=1)
    assert execute(str(tmp_path / "other.db"), "SELECT * FROM log") == [(1,)]


def test_a_pause_of_langgraph_holds_the_key_and_says_why(client):
    pause = type("GraphInterrupt", (Exception,), {"__module__": "langgraph.errors"})
    pytest.raises(pause, client.run, "pay", "k", raising(pause()), request=1)
    with pytest.raises(semel.Indeterminate, match="outside the protected function"):
        client.run("pay", "k", must_not_run, request=1)


def test_the_decorator_warns_that_it_cannot_see_the_request_of_a_flask_view(client):
    app = flask.Flask(__name__)
    app.post("/<order>")(client.idempotent("pay", key=lambda order: order)(lambda order: "paid"))
    with pytest.warns(UserWarning, match="nothing to fingerprint"):
        assert app.test_client().post("/7").text == "paid"


@pytest.mark.parametrize("name", ["semel._claims.status:KeyStatus", "semel:KeyStatus"])
def test_a_stored_class_of_the_sdk_is_found_under_any_releases_name(name):
    shape = base64.b64encode(zlib.compress(json.dumps(["object", None, name]).encode())).decode()
    outcome = semel.Outcome(200, b'{"state":"cancelled","outcome":null}', headers={"semel-python-types": shape})
    assert semel.Done(outcome, True).value == semel.KeyStatus("cancelled")


def test_the_refusal_of_an_old_request_with_steps_is_no_success(client, tmp_path):
    refusal = semel.Outcome(422, b'"no funds"', "application/json", {"semel-declined": "true"})
    client.claim("pay", "k", request=1).claim.complete(refusal)
    receipts = Receipts(client, SQLite(tmp_path / "shop.db"))
    for run in (
        client.run,
        receipts.run,
        lambda *args, **more: asyncio.run(semel.AsyncClient(client).run(*args, **more)),
    ):
        assert pytest.raises(semel.Declined, run, "pay", "k", must_not_run, request=1).value.data == "no funds"
    assert consume(client, "pay", "k", must_not_run, request=1).action.name == "ACK"
