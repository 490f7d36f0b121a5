"""`steps.added`, `NeedsPerson` and blocking inner calls. The traces and the handlers' suite have the shared rules."""

import asyncio
import threading

import pytest
import semel
from semel import ConfigurationError, Declined, NeedsPerson, Pending
from semel._attempt import claiming
from semel._transport.bridge import resolved

from .node import until
from .support import must_not_run, raising
from .test_durable import ANN, fails


def test_added_is_refused_in_map_even_if_that_is_caught(form):
    @form.durable("mail")
    async def mail(steps):
        with pytest.raises(ConfigurationError):
            await resolved(steps.map(lambda item: steps.added("sms", item), [1]))

    assert "steps.map" in str(fails(ConfigurationError, mail))


def test_a_person_settles_the_step_that_needs_one(client):
    seen = []

    @client.durable("checkout")
    def checkout(steps):
        seen.append(steps.retry("paid", raising(NeedsPerson("paid 5 of 9")) if not seen else must_not_run))

    error = fails(Pending, checkout)
    assert (error.held, error.accepted) == ("step", True) and "paid 5 of 9" in str(error)
    assert client.finish_due() == 0
    [step] = client.records.list(operation="paid", state="indeterminate")
    assert step["reason"] == "paid 5 of 9"
    verdict = {"verdict": "completed", "outcome": semel.Outcome.json(200, 5), "evidence": "agreed", "actor": "t"}
    client.records.resolve(step["record"], version=step["version"], **verdict)
    until("a worker has finished it", client.finish_due)
    assert seen == [5]


@pytest.mark.parametrize("turns", [1, 2, 4, None])
@pytest.mark.parametrize("kind", ["retry", "once"])
def test_a_blocking_inner_call_beside_a_step_counts_as_an_effect(client, kind, turns):
    """The turns leave the other step's claim unsent, in flight or answered."""
    effects, errors, runner = [], [OSError()], semel.AsyncClient(client)
    pay = client.durable("pay")(lambda steps: steps.once("charge", lambda: effects.append("charge")))

    @runner.durable("checkout")
    async def checkout(steps):
        is_running, is_paid = asyncio.Event(), asyncio.Event()

        async def beside():
            is_running.set()
            await is_paid.wait()
            if errors:
                raise semel.NoEffect(repr(errors.pop()))
            effects.append("beside")

        task = asyncio.create_task(getattr(steps, kind)("beside", beside))
        await (is_running.wait() if errors and not turns else asyncio.sleep(0))
        for _ in range((turns or 1) - 1):
            await asyncio.sleep(0)
        pay(**ANN)
        is_paid.set()
        await task

    async def run():
        with pytest.raises(Pending):
            await checkout(**ANN)
        assert (await runner.cancel("checkout", **ANN)).state != "cancelled"
        await checkout(**ANN)

    asyncio.run(run())
    assert effects == ["charge", "beside"]


def test_a_claim_that_times_out_behind_a_blocking_call_is_not_withdrawn(client, monkeypatch):
    effects, runner, withdrawals = [], semel.AsyncClient(client), []
    pay, claim = client.durable("pay")(lambda steps: None), type(runner.records)._claim
    monkeypatch.setattr(claiming, "Withdrawal", lambda *details: withdrawals.append(details))
    is_sent = threading.Event()

    async def time_out(records, body, wait_ms, tries):
        answer = await claim(records, body, wait_ms, tries)
        if body["record"]["operation"] != "ship":
            return answer
        is_sent.set()
        await asyncio.sleep(0.05)
        tries.in_doubt = True
        raise semel.TimedOut(1)

    monkeypatch.setattr(type(runner.records), "_claim", time_out)

    @runner.durable("checkout")
    async def checkout(steps):
        task = asyncio.create_task(steps.once("ship", lambda: effects.append("ship")))
        while not is_sent.is_set():
            await asyncio.sleep(0)
        pay(**ANN)
        await task

    asyncio.run(checkout(**ANN))
    assert (effects, withdrawals) == (["ship"], [])


def test_the_refusal_of_a_blocking_inner_call_starts_no_undo_beside_a_step(client):
    effects, runner = [], semel.AsyncClient(client)
    pay = client.durable("pay")(lambda steps: raising(Declined())())

    @runner.durable("checkout")
    async def checkout(steps):
        async def reserve():
            await asyncio.sleep(0.3)
            effects.append("reserve")

        task = asyncio.create_task(steps.once("reserve", reserve))
        await asyncio.sleep(0)
        try:
            pay(**ANN)
        except Declined:
            await asyncio.gather(steps.once("release", lambda: effects.append("release")), task, return_exceptions=True)

    async def run():
        with pytest.raises(Pending):
            await checkout(**ANN)
        await checkout(**ANN)

    asyncio.run(run())
    assert effects == ["reserve", "release"]
