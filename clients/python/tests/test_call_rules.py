"""A call's stored arguments and context, calls inside calls, and what `Pending` promises."""

import asyncio
import contextlib
import contextvars
import itertools
import threading

import pytest
import semel
from semel import ConfigurationError, Declined, Pending
from semel._durable import function

from .effects import Effects
from .node import until
from .support import must_not_run, raising
from .test_durable import ANN, fails

tenant = contextvars.ContextVar("tenant", default="default")


class Tenant:
    capture = staticmethod(tenant.get)

    @contextlib.contextmanager
    def restore(self, value):
        token = tenant.set(value)
        try:
            yield
        finally:
            tenant.reset(token)


def finish(client, name):
    until("it has ended", lambda: (client.finish_due(), client.status(name, **ANN).state)[1] == "completed")


def test_a_retry_runs_on_the_stored_arguments(client):
    effects, used = Effects(charge=OSError()), []

    def deploy(client, default):
        @client.durable("pay")
        def pay(steps, provider: str = default):
            used.append(provider)
            steps.resend("charge", effects("charge"), within=3600)

        return pay

    fails(Pending, deploy(client, "a"))
    with semel.Client() as later:
        deploy(later, "b")(**ANN)
    assert used == ["a", "a"]


def test_every_attempt_has_the_first_callers_context(client):
    seen = []

    def charge(_):
        seen.append(tenant.get())
        assert len(seen) == 3

    def pay(steps):
        steps.map(lambda _: steps.resend("charge", charge, within=3600), [1])

    with semel.Client(context=Tenant()) as own:
        call = own.durable("pay")(pay)
        for name in ("acme", "other"):
            with Tenant().restore(name):
                fails(Pending, call)
        assert fails(Pending, client.durable("pay")(pay)).held == "unsupported"
        finish(own, "pay")
        for bad, advice in ((object(), "must return a JSON value"), ("x" * 9000, "only ids")):
            with Tenant().restore(bad):
                assert advice in str(fails(ConfigurationError, call, key="other"))
    assert seen == ["acme"] * 3


@pytest.mark.parametrize("place", ["directly", "retry", "resend", "transaction", "map"])
def test_a_call_inside_a_call_is_finished_with_it(client, receipts, place):
    effects = Effects(charge=TimeoutError(), ship=OSError())
    pay = client.durable("pay")(lambda steps: steps.resend("charge", effects("charge"), within=3600))

    @client.durable("checkout")
    def checkout(steps):
        def inner(*_):
            return pay(**ANN)

        paid = {
            "directly": lambda: inner() and inner(),
            "retry": lambda: steps.retry("paying", inner),
            "resend": lambda: steps.resend("paying", inner, within=3600),
            "transaction": lambda: steps.transaction("paying", receipts, inner),
            "map": lambda: steps.map(inner, [1])[0],
        }[place]()
        return paid, steps.resend("ship", effects("ship"), within=3600)

    assert fails(Pending, checkout).accepted
    assert client.cancel("checkout", **ANN).state != "cancelled"
    finish(client, "checkout")
    assert checkout(**ANN) == effects == ["charge", "ship"]


@pytest.mark.parametrize("mix", ["async", "blocking in async", "thread in async", "async in blocking"])
def test_blocking_and_async_calls_nest(client, mix):
    effects, runner = Effects(charge=TimeoutError()), semel.AsyncClient(client)

    def pay(steps):
        return steps.resend("charge", effects("charge"), within=3600)

    async def pay_async(steps):
        return await pay(steps)

    blocking, awaited = client.durable("pay")(pay), runner.durable("pay")(pay_async)

    @runner.durable("checkout")
    async def checkout(steps):
        await asyncio.gather(steps.retry("a", int), steps.retry("b", int))
        if mix == "blocking in async":
            return blocking(**ANN)
        return await (awaited(**ANN) if mix == "async" else asyncio.to_thread(blocking, **ANN))

    outer = client.durable("checkout")(lambda steps: asyncio.run(awaited(**ANN)))
    call = outer if mix == "async in blocking" else lambda **named: asyncio.run(checkout(**named))
    fails(Pending, call)
    assert client.status("checkout", **ANN).state == "indeterminate"
    assert [call(**ANN)] == effects == ["charge"]


def test_an_inner_key_that_changes_is_a_divergence(client, receipts):
    effects, rows = Effects(charge=TimeoutError()), itertools.count()
    pay = client.durable("pay")(lambda steps: steps.resend("charge", effects("charge"), within=3600))

    @client.durable("checkout")
    def checkout(steps):
        steps.transaction("order", receipts, lambda db: pay(key=next(rows), principal="ann"))

    fails(Pending, checkout)
    assert fails(Pending, checkout).held == "diverged"
    assert len(list(client.records.list(operation="pay"))) == 1


def test_an_inner_call_without_an_effect_frees_both_keys_and_its_refusal_is_final(client):
    errors = [ValueError(), Declined("no")]
    pay = client.durable("pay")(lambda steps: raising(errors.pop(0))())
    checkout = client.durable("checkout")(lambda steps: pay(**ANN))
    fails(ValueError, checkout)
    assert [fails(Declined, checkout).data for _ in range(2)] == ["no", "no"]


def test_a_call_that_was_pending_for_a_second_caller_is_not_freed(client, monkeypatch):
    monkeypatch.setattr(function, "WAIT_MS", 1)
    answers = []

    @client.durable("order")
    def order(steps):
        if not answers:
            second = threading.Thread(target=lambda: answers.append(fails(Pending, order)))
            second.start()
            second.join()
            raise OSError

    fails(Pending, order)
    assert answers[0].accepted
    finish(client, "order")


def test_a_call_whose_failure_cannot_be_reported_is_not_freed(semel_store):
    outage, is_first = contextlib.ExitStack(), iter([True])

    @semel_store.client.durable("order")
    def order(steps):
        if next(is_first, False):
            outage.enter_context(semel_store.store_down())
            raise OSError

    with outage:
        assert not fails(Pending, order).accepted
    finish(semel_store.client, "order")


def test_code_that_will_always_fail_holds_its_call_at_once(client):
    order = client.durable("order")(lambda steps: (steps.once("a", int), steps.once("a", must_not_run)))
    assert fails(Pending, order).held == "code"


def test_a_retry_that_is_too_early_to_run_is_told_of_the_hold(client, monkeypatch):
    monkeypatch.setattr(function, "WAIT_MS", 0)
    order = client.durable("order")(lambda steps: (steps.once("a", int), steps.once("a", must_not_run)))
    assert [fails(Pending, order).held for _ in range(8)] == ["code"] * 8
