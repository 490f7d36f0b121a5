"""Durable functions against a real node. conformance/handlers.md covers generated handlers."""

import asyncio
import contextlib
import functools
import hashlib
import itertools
import re
import sqlite3
import subprocess
import sys
import threading
import time
import uuid
from datetime import date
from decimal import Decimal
from http import HTTPStatus

import flask
import pytest
import semel
from fastapi import FastAPI
from fastapi.testclient import TestClient
from semel import ConfigurationError, Declined, NoEffect, Pending, asgi, wsgi
from semel._attempt import protocol
from semel._durable import worker
from semel.fastapi import install
from semel.receipts import AsyncReceipts, AsyncSQLAlchemy, Database, Receipts
from sqlalchemy import text
from sqlalchemy.ext.asyncio import create_async_engine

from .databases import database_on, execute
from .effects import Effects
from .node import until
from .shops import engine_url
from .support import CALLERS, PACKAGE, must_not_run, raising
from .test_readme import REFERENCE

ANN = {"key": "k", "principal": "ann"}
INSERT = "INSERT INTO orders VALUES ('tea')"


def fails(kind, function, *arguments, **named):
    with pytest.raises(kind) as raised:
        function(*arguments, **{**ANN, **named})
    return raised.value


def test_three_steps_take_five_writes_and_are_replayed(client, receipts, events, monkeypatch):
    monkeypatch.setattr(protocol, "HOLD_MS", 60_000)
    client.records.set_policy({"lease_ms_default": 60_000})
    effects = Effects()

    @client.durable("checkout")
    def checkout(steps, price: Decimal) -> tuple[Decimal, str]:
        steps.transaction("order", receipts, effects("order"))
        charge = steps.resend("charge", effects("charge"), within=3600)
        assert steps.once("mail", effects("mail"), optional=True) is None
        return price * 2, charge

    assert checkout(Decimal("1.10"), **ANN) == (Decimal("2.20"), "charge")
    assert [one.name for one in events if one.kind == "call"] == ["policy/set", *["claim"] * 4, "complete"]
    assert checkout(price=Decimal("1.1"), key='"k"', principal="ann") == (Decimal("2.20"), "charge")
    fails(semel.Conflict, checkout, Decimal(2))
    assert effects == ["order", "charge", "mail"]
    assert client.status("checkout", **ANN).state == "completed"
    for other in ("bob", "anonymous"):
        checkout(Decimal("1.10"), key="k", principal=other)
    assert len(effects) == 9


@pytest.mark.parametrize("formerly", [[], ["whose", "POST /whose"]])
def test_users_with_one_key_do_not_meet(client, formerly):
    numbers, lookalike = itertools.count(), hashlib.sha256(b"ann").hexdigest()
    whose = client.durable("whose", formerly=formerly)(lambda steps: next(numbers))
    users = [lookalike, "ann", "anonymous", *range(18)]
    assert [whose(key="k", principal=user) for user in users * 2] == [*range(21)] * 2
    assert [whose(key="first", principal=user) for user in ["ann", lookalike] * 2] == [21, 22] * 2


def test_a_stop_loses_no_optional_step(client):
    effects = Effects()

    def steer(verb):
        (call,) = client.records.list(operation="order")
        client.records.call(f"/v1/{verb}", {"record": call["record"], "reason": "a test"})

    @client.durable("order")
    def order(steps):
        steps.once("charge", lambda: steer("stop"))
        steps.once("mail", effects("mail"), optional=True)

    fails(Pending, order)
    steer("continue")
    until("it is finished", client.finish_due)
    assert effects == ["mail"]


def test_a_held_completion_is_sent_while_the_function_goes_on(client):
    @client.durable("slow")
    def slow(steps):
        steps.once("mail", lambda: None)
        return until("it is recorded", lambda: len(list(client.records.list(operation="mail", state="completed"))))

    assert slow(**ANN) == 1


def test_a_busy_event_loop_adds_no_write_before_the_result(client, events):
    async def count_calls():
        runner, loop = semel.AsyncClient(client), asyncio.get_running_loop()

        @runner.durable("order")
        async def order(steps):
            await steps.once("mail", int)
            loop.call_soon(time.sleep, 3 * protocol.HOLD_MS / 1000)

        events.clear()
        await order(key=next(keys), principal="ann")
        return sum(one.kind == "call" for one in events)

    keys = itertools.count()
    until("a call takes three writes", lambda: asyncio.run(count_calls()) == 3)


def test_bad_definitions_and_calls_name_their_fix(client, events):
    function = client.durable("f")(lambda steps, value=None: must_not_run())
    for advice, bad in {
        "pass key=": lambda: function(principal="ann"),
        "pass principal=": lambda: function(key="k"),
        "pass its id": lambda: function("x" * 70_000, **ANN),
        "annotate the parameter": lambda: function(Decimal(1), **ANN),
        "choose another name": lambda: client.durable("f")(lambda steps: None),
        "rename that parameter": lambda: client.durable("g")(lambda steps, key: None),
        "ordinary parameter": lambda: client.durable("g")(lambda steps, *rest: None),
        "AsyncClient": lambda: client.durable("g")(asyncio.sleep),
        "name the function": lambda: client.durable(must_not_run),
        "off the route": lambda: client.durable("g", formerly=["POST /orders/{id}"]),
        "in the running event loop": semel.AsyncClient(client).start_worker,
    }.items():
        with pytest.raises(ConfigurationError, match=advice):
            bad()
    assert not events


def test_a_caught_error_starts_no_fallback_and_frees_an_unused_key(client):
    effects = Effects(a=NoEffect("refused the connection"), read=OSError())

    @client.durable("pay")
    def pay(steps, cents):
        steps.retry("read", lambda: effects.at("read"))
        for provider in "ab":
            with contextlib.suppress(Exception):
                return steps.resend(provider, effects(provider), within=3600)
        return "failed"

    fails(OSError, pay, 1)
    fails(NoEffect, pay, 2)
    assert [pay(3, **ANN)] == effects == ["a"]


def test_a_refusal_and_a_read_outlast_a_change_of_the_stock(client, receipts, tmp_path):
    effects, prices = Effects(ship=Declined({"left": 0}), refund=OSError()), itertools.count(5)

    @client.durable("order")
    def order(steps):
        price = steps.retry("price", lambda: next(prices))
        steps.label("order", 73021)
        try:
            steps.transaction("ship", receipts, lambda db: (db.execute(INSERT), effects.at("ship")))
        except Declined as refusal:
            steps.resend("refund", effects("refund"), within=3600)
            raise Declined([price, refusal.data]) from None

    assert isinstance(fails(Pending, order).__cause__, OSError)
    found = client.records.call("/v1/find", {"tenant": client.tenant, "text": "73021"})["records"]
    assert "the step `refund` failed: OSError" in [one.get("reason") for one in found]
    assert [fails(Declined, order).data for _ in range(2)] == [[5, {"left": 0}]] * 2
    assert (effects, execute(str(tmp_path / "db"), "SELECT * FROM orders")) == (["refund"], [])


def test_a_worker_finishes_calls_and_optional_steps_and_deletes_old_receipts(client, receipts, tmp_path, monkeypatch):
    monkeypatch.setattr(worker, "CLEAN_UP_FIRST_S", 0)
    effects, sql = Effects(paid=OSError(), mail=NoEffect("refused")), functools.partial(execute, str(tmp_path / "db"))
    sql(f"INSERT INTO semel_receipts (id, fence, touched_at) VALUES ('sml_{'a' * 40}', 1, '2001-01-01 00:00:00')")

    @client.durable("pay")
    def pay(steps):
        steps.once("charge", effects("charge"))
        steps.transaction("paid", receipts, effects("paid"))

    client.durable("greet")(lambda steps: steps.once("mail", effects("mail"), optional=True))(**ANN)
    fails(Pending, pay)
    client.start_worker()
    until("all is done", lambda: len(effects) == 3 and not sql("SELECT 1 FROM semel_receipts WHERE fence = 1"))
    client.close()
    until("the worker has ended", lambda: all(one.name != "semel-worker" for one in threading.enumerate()))
    assert sorted(effects) == ["charge", "mail", "paid"]


def test_a_worker_that_never_runs_a_step_deletes_old_receipts(client, receipts, tmp_path, monkeypatch):
    monkeypatch.setattr(worker, "CLEAN_UP_FIRST_S", 0)
    sql = functools.partial(execute, str(tmp_path / "db"))
    sql(f"INSERT INTO semel_receipts (id, fence, touched_at) VALUES ('sml_{'a' * 40}', 1, '2001-01-01 00:00:00')")
    client.durable("pay")(lambda steps: steps.transaction("paid", receipts, must_not_run))
    client.start_worker()
    until("it is deleted", lambda: not sql("SELECT 1 FROM semel_receipts"))
    client.close()


@pytest.mark.parametrize("asked", ["old", "new"])
def test_a_renamed_function_is_not_cancelled_after_its_charge(client, asked):
    def pay(steps):
        return steps.once("charge", lambda: "ch_1")

    with semel.Client() as earlier:
        earlier.durable("old")(pay)(**ANN)
    client.durable("new", formerly=["old"])(pay)
    assert client.cancel(asked, "k", principal="ann").state == "completed"


def test_a_pass_tries_each_call_once_also_under_a_former_name(client):
    tries, is_down = [], True

    def pay(steps, number):
        tries.append(number)
        steps.resend("charge", raising(OSError()) if is_down else str, within=3600)

    old = client.durable("pay")(pay)
    for number in range(10):
        fails(Pending, old, number, key=number)
    query = {"tenant": client.tenant, "operations": ["pay"], "limit": 32}
    with semel.Client() as deployed:
        deployed.durable("checkout", formerly=["pay"])(pay)
        for is_down in (True, False):
            tries.clear()
            until("all are due", lambda: len(client.records.call("/v1/due", query)["records"]) == 10)
            assert (deployed.finish_due(), sorted(tries)) == (0 if is_down else 10, list(range(10)))


@pytest.mark.parametrize("changed", [[("pay", 1)], pytest.param([("charge", 2)], marks=pytest.mark.slow), []])
def test_changed_steps_hold_the_call_until_matching_code_runs(client, changed):
    effects, plan = Effects(end=OSError()), [("charge", 1)]

    @client.durable("order")
    def order(steps):
        for name, item in plan:
            steps.once(name, effects(name), id=item)
        effects.at("end")

    fails(Pending, order)
    plan = changed
    assert "charge" in str(fails(Pending, order))
    assert [one["held"] for one in client.records.list(operation="order")] == ["diverged"]
    plan = [("charge", 1)]
    order(**ANN)
    assert effects == ["charge"]


def test_a_person_declines_a_held_step(client):
    order = client.durable("order")(lambda steps: steps.once("ship", raising(TimeoutError())))
    fails(Pending, order)
    assert fails(Pending, order).held == "step"
    (step,) = client.records.list(operation="ship")
    client.records.set_policy({"effect_ms_max": 0}, operation="ship")
    outcome = semel.Outcome.json(422, "lost", {"semel-declined": "true"})
    client.records.resolve(step["record"], version=step["version"], verdict="completed", evidence="x", outcome=outcome)
    assert fails(Declined, order).data == "lost"


def test_a_step_with_an_effect_is_labelled_with_its_id(client):
    @client.durable("order")
    def order(steps):
        steps.once("plain", int)
        steps.once("empty", int, id="")
        steps.retry("read", int, id=1)
        steps.resend("charge", str, within=3600, id=("tea", 0))
        steps.once("long", int, id="€" * 100)
        steps.once("ship", raising(TimeoutError()), id=0)

    fails(Pending, order)
    (call,) = client.records.list(operation="order")
    steps = client.records.get(call["record"])["steps"]
    labels = {one["record"]["operation"]: one.get("labels", {}).get("id") for one in steps}
    assert labels == {"plain": None, "empty": None, "read": None, "charge": "tea, 0", "long": "€" * 85, "ship": "0"}
    assert "id" not in call["labels"]


@pytest.mark.parametrize(("error", "open_part"), [(TimeoutError(), "ship"), (NoEffect("it is down"), "parcel")])
def test_giving_up_an_outer_call_stops_its_inner_one(client, error, open_part):
    effects, errors = Effects(), [error]
    client.records.set_policy({"effect_ms_max": 0}, operation="ship")

    @client.durable("parcel")
    def parcel(steps):
        steps.once("reserve", effects("reserve"))
        steps.once("ship", raising(errors.pop()) if errors else effects("ship"))

    @client.durable("order")
    def order(steps):
        steps.once("charge", effects("charge"))
        try:
            parcel(**ANN)
        except Declined:
            steps.once("refund", effects("refund"))
            raise

    def decline(operation):
        (one,) = client.records.list(operation=operation)
        given = {"outcome": semel.Outcome.json(422, "given up", {"semel-declined": "true"}), "evidence": "no parcel"}
        client.records.resolve(one["record"], version=one["version"], verdict="completed", **given)

    def is_finished():
        client.finish_due()
        return client.status("order", **ANN).state == "completed"

    fails(Pending, order)
    (call,) = client.records.list(operation="order")
    client.records.call("/v1/stop", {"record": call["record"], "reason": "given up"})
    assert fails(Pending, parcel).held == "stopped"
    with pytest.raises(semel.Refused, match="still open"):
        decline("semel.call")
    decline(open_part)
    client.records.call("/v1/continue", {"record": call["record"], "reason": "clean up"})
    until("it is finished", is_finished)
    assert [fails(Declined, one).data for one in (order, parcel)] == ["given up"] * 2
    assert effects == ["charge", "reserve", "refund"]


def test_a_result_of_standard_types_needs_no_annotation(client):
    value = {"order": uuid.uuid4(), "lines": [{1: Decimal("1.50")}, (date(2027, 1, 4), "2027-01-04")], "tags": {b"x"}}
    order = client.durable("order")(lambda steps: value)
    assert [order(**ANN), order(**ANN), order.result(**ANN)] == [value] * 3


@pytest.mark.parametrize(
    ("value", "hint"), [([uuid.uuid4(), HTTPStatus.OK], "a return annotation"), (object(), "return an id or a dict")]
)
def test_the_fix_for_an_unusable_result_is_logged_once(client, caplog, value, hint):
    order, app = client.durable("order")(lambda steps: value), FastAPI()
    install(app, client)
    app.post("/")(lambda key: order(key=key, principal="ann"))
    assert [TestClient(app).post(f"/?key={key}").status_code for key in "aab"] == [409] * 3
    (message,) = (one.getMessage() for one in caplog.records if one.levelname == "ERROR")
    assert "'order'" in message and hint in message


def test_a_cancelled_call_starts_no_step(client):
    order = client.durable("order")(lambda steps: (client.cancel("order", **ANN), steps.once("ship", must_not_run)))
    assert [fails(semel.Expired, order).reason for _ in range(2)] == ["cancelled"] * 2


def test_only_code_that_uses_a_missing_result_fails(client, receipts):
    def typed() -> Decimal:
        must_not_run()

    functions, seen = [lambda: Decimal("1.5"), typed], []

    @client.durable("order")
    def order(steps):
        seen.append(steps.transaction("cursor", receipts, lambda db: db.execute(INSERT)))
        seen.extend([steps.once("response", object), steps.once("large", lambda: "x" * 2_000_000)])
        return str(steps.once("price", functions.pop(0)) * 2)

    assert "'price' is no JSON value" in str(fails(Pending, order))
    assert order(**ANN) == "3.0"
    assert len(seen) == 6
    for value in seen:
        with pytest.raises(ConfigurationError, match="not stored"):
            bool(value)


def test_catching_the_use_of_a_missing_result_starts_no_fallback(client):
    effects = Effects()

    @client.durable("pay")
    def pay(steps):
        try:
            return steps.once("charge", object).id
        except Exception:
            return steps.once("backup", effects("backup"))

    assert "return an id or a dict" in str(fails(Pending, pay))
    assert effects == []
    assert "return an id or a dict" in str(fails(semel.NotStored, client.durable("page")(lambda steps: object())))


def test_an_async_function_labels_without_await(client):
    async def run():
        example = re.search(r"```py\n(async def welcome.*?)```", REFERENCE, re.S)
        names = {"semel": semel, "send_mail": asyncio.Queue().put}
        exec(example[1], names)
        await semel.AsyncClient(client).durable("welcome")(names["welcome"])("ann", **ANN)

    asyncio.run(run())
    (call,) = client.records.list(operation="welcome", state="completed")
    assert call["labels"]["user"] == "ann"


def test_a_providers_object_keeps_its_attributes(client):
    class Charge(dict):
        def __getattr__(self, name):
            if name not in self:
                raise AttributeError(name)
            return self[name]

    pay = client.durable("pay")(lambda steps: steps.once("charge", lambda: Charge(card=Charge(id="c1"))).card.id)
    assert pay(**ANN) == "c1"


def test_a_double_click_waits_for_the_result(client, events):
    answers = []
    second = threading.Thread(target=lambda: answers.append(pay(**ANN)))

    @client.durable("pay")
    def pay(steps):
        second.start()
        until("the second click", lambda: any(one.result == "in_progress" for one in events))
        return "paid"

    assert pay(**ANN) == "paid"
    second.join()
    assert answers == ["paid"]


def test_a_refusal_that_the_policy_cannot_store_stays_a_refusal(client):
    client.records.set_policy({"outcome_bytes_max": 8})
    effects = Effects(charge=Declined("x" * 100), end=OSError())

    @client.durable("order")
    def order(steps):
        steps.once("first", lambda: None)
        try:
            steps.once("charge", effects("charge"))
        finally:
            effects.at("end")

    fails(Pending, order)
    fails(Declined, order)


def test_any_database_library_can_serve_transactions(client, receipts, tmp_path):
    class Own(Database):
        dialect = "sqlite"

        @contextlib.asynccontextmanager
        async def transaction(self):
            with contextlib.closing(sqlite3.connect(tmp_path / "db")) as connection, connection:
                yield connection

        async def execute(self, tx, sql, parameters=()):
            return tx.execute(sql, parameters).fetchall()

    own = Receipts(client, Own())
    order = client.durable("f")(lambda steps: steps.transaction("order", own, lambda db: db.execute(INSERT).lastrowid))
    assert [order(**ANN), order(**ANN)] == [1, 1]


def test_async_calls_outlive_their_caller_and_are_finished_in_the_loop(client):
    effects = Effects(paid=OSError())

    async def main():
        engine = create_async_engine(engine_url(database_on("SEMEL_TEST_POSTGRES")))
        async with semel.AsyncClient(client) as runner:
            receipts, finished = AsyncReceipts(runner, AsyncSQLAlchemy(engine)), asyncio.Event()
            await receipts.create_table()

            async def charge():
                caller.cancel()
                await asyncio.wait([caller])
                effects.append("charge")

            async def paid(db) -> Decimal:
                effects("paid")()
                return await db.scalar(text("SELECT 1.5"))

            @runner.durable("pay")
            async def pay(steps):
                await steps.once("charge", charge)
                effects.append(await steps.transaction("paid", receipts, paid))
                finished.set()

            runner.start_worker()
            caller = asyncio.create_task(pay(**ANN))
            await asyncio.wait_for(finished.wait(), 60)
        await engine.dispose()

    asyncio.run(main())
    assert (effects, client.status("pay", **ANN).state) == (["charge", "paid", Decimal("1.5")], "completed")


@pytest.mark.parametrize("count", [20, pytest.param(250, marks=pytest.mark.slow)])
def test_one_bounce_does_not_stop_the_mails_beside_it(client, count):
    effects = Effects(m0=Declined("bounced"))

    async def main():
        async with semel.AsyncClient(client) as runner:

            @runner.durable("mails")
            async def mails(steps):
                await asyncio.gather(*(steps.once("mail", effects(f"m{one}"), id=one) for one in range(count)))

            await mails(**ANN)

    with pytest.raises(Declined):
        asyncio.run(main())
    assert len(effects) == len(set(effects)) == count - 1


def test_an_outage_after_a_step_loses_no_result(semel_store):
    effects, outage = Effects(), contextlib.ExitStack()

    @semel_store.client.durable("order")
    def order(steps):
        steps.once("charge", lambda: effects("charge")(outage.enter_context(semel_store.store_down())))
        steps.once("ship", effects("ship"))

    with outage:
        fails(Pending, order)
    until("a worker has finished it", semel_store.client.finish_due)
    assert effects == ["charge", "ship"]


@pytest.mark.parametrize("is_answered", [False, True])
def test_a_pending_call_that_never_started_is_left_to_a_worker(client, monkeypatch, is_answered):
    client.records.set_policy({"lease_ms_default": 1000})
    order = client.durable("order")(lambda steps: 1)
    post, reports = client.transport.post, []

    def lose_answer(path, *rest):
        answer = post(path, *rest)
        if is_answered and path == "/v1/claim":
            return {**answer, "lease_ms": 0}
        raise semel.SemelError("the answer is lost")

    with monkeypatch.context() as patch:
        patch.setattr(client._reports, "add", reports.append)
        patch.setattr(client.transport, "post", lose_answer)
        error = fails(Pending, order)
    assert not reports
    assert client.status("order", **ANN).state in ("in_progress", "indeterminate")
    assert "only a retry with the same key" in str(error)
    until("a worker has finished it", client.finish_due)


def test_the_test_kit_crashes_a_step(semel_store):
    keys = []
    pay = semel_store.client.durable("pay")(lambda steps: steps.resend("charge", keys.append, within=3600))
    semel_store.crash_after_effect()
    fails(Pending, pay)
    pay(**ANN)
    assert keys == [keys[0]] * 2


@pytest.mark.parametrize("adapter", ["fastapi", "asgi", "wsgi"])
def test_adapters_answer_errors(client, adapter):
    errors = [OSError("private"), Declined({"card": "expired"})]
    pay = client.durable("pay")(lambda steps: steps.resend("charge", raising(errors.pop(0)), within=3600))
    if adapter == "wsgi":
        app = flask.Flask(__name__)
        app.wsgi_app = wsgi.IdempotencyMiddleware(app.wsgi_app, client, **CALLERS)
        app.post("/")(lambda: pay(key=flask.request.args.get("key"), principal="ann"))
    else:
        app = FastAPI()
        install(app, client) if adapter == "fastapi" else app.add_middleware(
            asgi.IdempotencyMiddleware, client=client, **CALLERS
        )
        app.post("/")(lambda key=None: pay(key=key, principal="ann"))
    web = app.test_client() if adapter == "wsgi" else TestClient(app)
    responses = [web.post(url) for url in ("/", "/?key=k", "/?key=k")]
    assert [one.status_code for one in responses] == [400, 503, 422]
    assert "private" not in responses[1].text and "expired" in responses[2].text
    for url, code in (("/", "key_missing"), ("/?key=k", "declined")):
        assert f"<p>{code}: " in web.post(url, data={"item": "tea"}, headers={"Accept": "text/html"}).text


def test_django_a_kill_and_a_fork(client, tmp_path):
    subprocess.run([sys.executable, "-m", "tests.durable_site", tmp_path], cwd=PACKAGE, check=True, timeout=180)


def test_a_read_has_no_call_of_its_own_but_the_event_and_guards_of_a_step(client, events):
    client.records.set_policy({"lease_ms_default": 60_000})
    bodies = {
        "plain": lambda steps: steps.retry("price", lambda: (1, 2)),
        "two steps": lambda steps: [steps.retry("price", int) for _ in range(2)],
        "inside the step": lambda steps: steps.retry("price", lambda: steps.once("charge", must_not_run)),
    }
    order = client.durable("order")(lambda steps, body: bodies[body](steps))
    assert order("plain", **ANN) == [1, 2]
    assert [one.name for one in events if one.kind == "call"] == ["policy/set", "claim", "complete"]
    for mistake in ("two steps", "inside the step"):
        assert mistake in str(fails(ConfigurationError, order, mistake, key=mistake))
    assert [one.result for one in events if one.operation == "price"] == ["ran", "ran", "no_effect"]


def test_a_step_that_was_rejected_inside_another_fails_outside_it_too(client):
    @client.durable("order")
    def order(steps):
        with contextlib.suppress(ConfigurationError):
            steps.retry("price", lambda: steps.once("charge", must_not_run))
        steps.once("charge", must_not_run)

    assert "inside the step" in str(fails(ConfigurationError, order, **ANN))


def test_more_reads_side_by_side_than_a_write_takes_are_all_replayed(client):
    effects, numbers, seen = Effects(charge=OSError()), itertools.count(), []

    async def main():
        async with semel.AsyncClient(client) as runner:

            @runner.durable("order")
            async def order(steps):
                reads = (steps.retry("price", lambda: asyncio.sleep(0, next(numbers)), id=one) for one in range(20))
                seen.append(await asyncio.gather(*reads))
                await steps.resend("charge", effects("charge"), within=3600)

            with pytest.raises(Pending):
                await order(**ANN)
            await order(**ANN)

    asyncio.run(main())
    assert seen[0] == seen[1]


def test_a_read_that_the_policy_cannot_store_starts_no_effect(client):
    client.records.set_policy({"outcome_bytes_max": 8}, operation="page")
    order = client.durable("order")(lambda steps: (steps.retry("page", lambda: "x" * 9), steps.once("m", must_not_run)))
    assert "outcome_bytes_max" in str(fails(semel.Refused, order))


def test_the_test_kit_crashes_the_effect_after_a_read(semel_store):
    prices, charged = itertools.count(5), []

    @semel_store.client.durable("pay")
    def pay(steps):
        price = steps.retry("price", lambda: next(prices))
        steps.resend("charge", lambda _: charged.append(price), within=3600)

    semel_store.crash_after_effect()
    fails(Pending, pay)
    pay(**ANN)
    assert charged == [5, 5]
