"""The worker's hand-over and isolation. The repository's tests/hosts has the real servers."""

import asyncio
import contextlib
import contextvars
import os
import subprocess
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from types import SimpleNamespace

import pytest
import semel
from anyio.from_thread import start_blocking_portal
from fastapi import FastAPI
from fastapi.testclient import TestClient
from semel._durable import calls
from semel._durable.slots import SLOTS
from semel.fastapi import install
from semel.receipts import Receipts, SQLAlchemy
from sqlalchemy import create_engine

from .node import LONG_S, until
from .support import PACKAGE, raising

TENANT = contextvars.ContextVar("tenant", default=None)


def leave_due(client, name="mails", keys=("k",)):
    with semel.Client() as other:
        function = other.durable(name)(lambda steps: steps.resend("charge", raising(OSError()), within=3600))
        for key in keys:
            with pytest.raises(semel.Pending):
                function(key=key, principal="ann")
    until("they are due", lambda: len(due(client, name)) == len(keys))


def due(client, name="mails"):
    return client.records.call("/v1/due", {"tenant": client.tenant, "operations": [name], "limit": 32})["records"]


def define(client, send, name="mails"):
    def mails(steps):
        steps.resend("charge", str, within=3600)
        for number in range(3):
            steps.once("mail", lambda number=number: send(number), id=number)

    async def async_mails(steps):
        await steps.resend("charge", str, within=3600)
        for number in range(3):
            await steps.once("mail", lambda number=number: asyncio.to_thread(send, number), id=number)

    return client.durable(name)(async_mails if isinstance(client, semel.AsyncClient) else mails)


def until_hand_over(client, sent):
    def send(number):
        sent.append(number)
        until("the hand-over", lambda: client._worker._hand_overs > 1)

    return send


def assert_goes_on(client, sent):
    assert sent == [0]
    define(client, sent.append)
    until("another worker has finished it", client.finish_due)
    assert sent == [0, 1, 2]


def test_close_hands_over_after_the_current_step(client):
    sent = []
    leave_due(client)
    with semel.Client() as closing:
        define(closing, until_hand_over(closing, sent))
        closing.start_worker()
        until("the first mail", lambda: sent)
    assert_goes_on(client, sent)


def test_aclose_hands_over_after_the_current_step(client):
    async def main():
        async with semel.AsyncClient() as closing:
            define(closing, until_hand_over(closing, sent))
            closing.start_worker()
            await asyncio.to_thread(until, "the first mail", lambda: sent)

    sent = []
    leave_due(client)
    asyncio.run(main())
    assert_goes_on(client, sent)


@pytest.mark.slow
def test_the_worker_outlives_the_lifespan_of_a_test_client(client):
    sent, app = [], FastAPI()
    install(app, client)
    define(client, until_hand_over(client, sent))
    leave_due(client)
    client.start_worker()
    with TestClient(app):
        until("the first mail", lambda: sent)
    until("the other mails", lambda: sent == [0, 1, 2])


def test_a_callers_call_goes_on_during_the_drain(client):
    sent = []
    with ThreadPoolExecutor() as callers, semel.Client() as closing:
        answer = callers.submit(define(closing, until_hand_over(closing, sent)), key="k", principal="ann")
        until("the first mail", lambda: sent)
    assert (answer.result(), sent) == (None, [0, 1, 2])


def test_a_callers_call_is_handed_over_at_the_end_of_the_drain(client):
    sent, closed = [], threading.Event()
    with ThreadPoolExecutor() as callers:
        with semel.Client(drain_timeout_s=0.1) as closing:
            mails = define(closing, lambda number: sent.append(number) or closed.wait(LONG_S))
            answer = callers.submit(mails, key="k", principal="ann")
            until("the first mail", lambda: sent)
        closed.set()
    assert isinstance(answer.exception(), semel.Pending)
    assert_goes_on(client, sent)


@pytest.mark.parametrize("is_async", [False, True])
def test_no_claim_of_a_due_call_waits_for_another(client, monkeypatch, is_async):
    async def claim(host, body, *more, **options):
        started.append(body["record"]["key"])
        give_up_at = time.monotonic() + LONG_S
        while len(started) < len(keys):
            assert time.monotonic() < give_up_at, f"only {started} are being claimed"
            await host.sleep(0.01)
        return await real_claim(host, body, *more, **options)

    async def in_loop():
        async with semel.AsyncClient() as runner:
            define(runner, sent.append)
            return await runner.finish_due()

    keys, started, sent, real_claim = ["a", "b", "c"], [], [], calls.claim
    leave_due(client, keys=keys)
    monkeypatch.setattr(calls, "claim", claim)
    define(client, sent.append)
    assert (asyncio.run(in_loop()) if is_async else client.finish_due()) == len(keys)
    assert sorted(sent) == sorted([0, 1, 2] * len(keys))


@pytest.mark.parametrize("is_async", [False, True])
def test_a_pass_stops_at_its_deadline_and_passes_on_no_context(client, is_async):
    sent, tenants = [], []

    def run_pass(deadline_s):
        async def in_loop():
            async with runner:
                return await runner.finish_due(deadline_s=deadline_s)

        with semel.Client() as blocking:
            runner = semel.AsyncClient(blocking) if is_async else blocking
            define(runner, lambda number: (tenants.append(TENANT.get()), until_hand_over(runner, sent)(number)))
            TENANT.set("the pass's")
            return asyncio.run(in_loop()) if is_async else runner.finish_due(deadline_s=deadline_s)

    leave_due(client)
    assert (contextvars.Context().run(run_pass, -1), sent) == (0, [])
    until("a pass reaches the first mail", lambda: contextvars.Context().run(run_pass, 0.5) or sent)
    assert tenants == [None]
    assert_goes_on(client, sent)


@pytest.mark.parametrize("deadline_s", ["5", True, float("nan")])
def test_a_bad_deadline_is_refused(client, deadline_s):
    define(client, print)
    with pytest.raises(semel.ConfigurationError, match="number of seconds from now"):
        client.finish_due(deadline_s=deadline_s)


@pytest.mark.slow
def test_a_function_that_hangs_leaves_slots_to_another(client):
    sent, answering = [], threading.Event()
    define(client, lambda _: answering.wait(2 * LONG_S), "slow")
    define(client, sent.append)
    leave_due(client, "slow", range(SLOTS + 1))
    leave_due(client, "mails", range(SLOTS + 1))
    with ThreadPoolExecutor() as pool:
        finished = pool.submit(client.finish_due)
        try:
            until("the healthy calls", lambda: len(sent) == 3 * (SLOTS + 1))
        finally:
            answering.set()
    assert finished.result() == 2 * (SLOTS + 1)


@contextlib.contextmanager
def working(is_async):
    """A client with a worker, and the functions that each of its requests has waited for."""
    waits = []
    with semel.Client() as blocking, start_blocking_portal() as portal:
        client = semel.AsyncClient(blocking) if is_async else blocking
        host, long_poll = client._worker._host, client._worker._host.long_poll
        host.long_poll = lambda path, body, *rest: waits.append(body["operations"]) or long_poll(path, body, *rest)
        portal.call(client.start_worker)
        try:
            yield client, waits
        finally:
            if is_async:
                portal.call(client.aclose)


@pytest.mark.parametrize("is_async", [False, True])
def test_a_wait_is_abandoned_for_a_new_function_a_free_slot_and_the_end(client, monkeypatch, is_async):
    def waits_for(*names):
        # A wait that is not abandoned lasts longer than this.
        until(f"it waits for {names}", lambda: waits[-1:] == [[*names]], 25)

    answering, done = threading.Event(), ["completed"] * SLOTS
    monkeypatch.setattr("semel._durable.calls.DUE_WAIT_MS", 30_000)
    with working(is_async) as (worker, waits):
        define(worker, print)
        waits_for("mails")
        define(worker, lambda _: answering.wait(LONG_S), "slow")
        waits_for("mails", "slow")
        try:
            slow = define(client, print, "slow")
            for key in range(SLOTS):
                slow.start(key=key, principal="ann")
            waits_for("mails")
        finally:
            answering.set()
        until("all have run", lambda: [one["state"] for one in client.records.list(operation="slow")] == done, 25)
        waits_for("mails", "slow")
    until("the wait has ended", lambda: "semel-wait" not in {one.name for one in threading.enumerate()}, 25)


def test_close_ends_a_wait_at_once_but_not_that_of_the_parent_process(client, monkeypatch):
    def waiting():
        return [one for one in threading.enumerate() if one.name == "semel-wait"]

    monkeypatch.setattr("semel._durable.calls.DUE_WAIT_MS", 30_000)
    monkeypatch.setattr("semel._durable.worker.WATCH_S", 30)
    with semel.Client() as worker:
        define(worker, print)
        worker.start_worker()
        until("it waits", lambda: worker._worker._host.waiting.abort)
        [thread] = waiting()
        if not (child := os.fork()):
            try:
                worker.close()
            finally:
                os._exit(0)
        os.waitpid(child, 0)
        thread.join(0.2)
        assert thread.is_alive()
    until("the wait has ended", lambda: not waiting(), 25)


DEADLY = """
import os, sys, time, semel
from tests.test_worker import define
client = semel.Client()
deadly = client.durable("deadly")(lambda steps: steps.resend("charge", lambda _: os._exit(9), within=3600))
define(client, lambda _: time.sleep(0.2))
deadly(key="k", principal="ann") if sys.argv[1] == "call" else client.finish_due()
"""


@pytest.mark.slow
def test_a_call_that_kills_its_process_takes_no_other_with_it(client):
    def run(how):
        return subprocess.run([sys.executable, "-c", DEADLY, how], cwd=PACKAGE, timeout=LONG_S).returncode

    client.records.set_policy({"lease_ms_default": 2000})
    assert run("call") == 9
    until("it has killed a worker too", lambda: due(client, "deadly") and run("pass") == 9)
    leave_due(client, keys=range(5))
    until("it is due", lambda: due(client, "deadly"))
    assert run("pass") == 9
    assert [one["state"] for one in client.records.list(operation="mails")] == ["completed"] * 5


EXITING = """
import multiprocessing, sys, threading, time, semel
client, sending = semel.Client(), threading.Event()
def send(number):
    print(number, flush=True)
    sending.set()
    while client._worker._hand_overs < 2:
        time.sleep(0.01)
def define_and_wait():
    @client.durable("mails")
    def mails(steps):
        steps.resend("charge", str, within=3600)
        for number in range(3):
            steps.once("mail", lambda: send(number), id=number)
    sending.wait()
client.start_worker()
multiprocessing.set_start_method("fork")
multiprocessing.Process(target=define_and_wait).start() if sys.argv[1] == "child" else define_and_wait()
"""


@pytest.mark.slow
@pytest.mark.parametrize("where", ["main", "child"])
def test_the_exit_hands_over_also_in_a_process_that_has_inherited_the_worker(client, where):
    leave_due(client)
    printed = subprocess.check_output([sys.executable, "-c", EXITING, where], timeout=LONG_S)
    assert_goes_on(client, [int(number) for number in printed.split()])


def test_uwsgi_without_threads_is_refused(client, monkeypatch):
    """uWSGI has had no such mode since 2.0.27."""
    monkeypatch.setitem(sys.modules, "uwsgi", SimpleNamespace(worker_id=int, has_threads=0))
    with pytest.raises(semel.ConfigurationError, match="--enable-threads"):
        client.start_worker()


@pytest.mark.parametrize("in_memory", [False, True])
def test_a_fork_gets_a_new_pool_unless_that_would_lose_the_database(client, tmp_path, in_memory):
    engine = create_engine("sqlite://" if in_memory else f"sqlite:///{tmp_path}/db")
    receipts, pool = Receipts(client, SQLAlchemy(engine)), engine.pool
    receipts.create_table()
    if not (child := os.fork()):
        os._exit(engine.pool is pool)
    assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == in_memory
    engine.dispose()
