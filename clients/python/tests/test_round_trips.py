"""How many requests the later attempts of a call take."""

import asyncio
from datetime import timedelta

import pytest
from semel import AsyncClient, Declined, Later, Outcome, Pending
from semel._attempt import protocol

from .effects import Effects
from .support import raising
from .test_durable import ANN, fails

DAY = timedelta(days=1)


@pytest.fixture(autouse=True)
def no_timers(client, monkeypatch):
    monkeypatch.setattr(protocol, "HOLD_MS", 60_000)
    client.records.set_policy({"lease_ms_default": 60_000})


def take_requests(events):
    names = [one.name for one in events if one.kind == "call" and one.name not in ("policy/set", "due", "list")]
    events.clear()
    return names


def test_a_checkout_with_a_webhook_takes_eight_requests(client, receipts, events):
    effects, paid = Effects(), []

    @client.durable("checkout")
    def checkout(steps):
        steps.transaction("order", receipts, effects("order"))
        charge = steps.resend("charge", effects("charge"), within=3600)
        steps.label("cart", "7")
        steps.retry("paid", lambda: paid[0] if paid else raising(Later(DAY))())
        steps.once("mail", effects("mail"))
        return charge

    assert fails(Pending, checkout).waits_until
    assert take_requests(events) == ["claim", "claim", "claim", "suspend"]
    paid.append(True)
    assert (client.wake(cart="7"), client.finish_due()) == (1, 1)
    replayed = [one.operation for one in events if one.kind == "run" and one.result == "replayed"]
    assert (take_requests(events), replayed) == (["wake", "claim", "claim", "complete"], ["order", "charge"])
    assert (checkout(**ANN), effects) == ("charge", ["order", "charge", "mail"])


def test_each_round_of_a_loop_takes_two_requests(client, events):
    arrived = []

    def look(number):
        return lambda: arrived[number] if number < len(arrived) else raising(Later(DAY))()

    @client.durable("loop")
    def loop(steps):
        return [steps.retry("wait", look(number), id=number) for number in range(20)]

    for number in range(20):
        fails(Pending, loop)
        assert take_requests(events) == ["claim", "suspend"]
        arrived.append(number * 2)
        client.wake("loop", "k", principal="ann")
        events.clear()
    assert loop(**ANN) == arrived
    assert take_requests(events) == ["claim", "complete"]


@pytest.mark.parametrize("is_gathered", [False, True])
def test_a_replayed_result_does_not_overtake_the_code_beside_its_step(client, is_gathered):
    attempts = []

    async def checkout(steps):
        async def effect():
            await task

        async def order():
            await steps.once("order", effect)
            seen.append("order")

        async def beside():
            if is_gathered:
                await asyncio.gather(asyncio.sleep(0))
            seen.append("beside")

        attempts.append(seen := [])
        task = asyncio.create_task(beside())
        await (asyncio.gather(order()) if is_gathered else order())
        await task
        await steps.retry("paid", lambda: attempts[1:] or raising(Later(DAY))())

    async def main():
        async with AsyncClient(client) as own:
            call = own.durable("checkout")(checkout)
            with pytest.raises(Pending):
                await call(**ANN)
            await own.wake("checkout", "k", principal="ann")
            await call(**ANN)

    asyncio.run(main())
    assert attempts == [["beside", "order"]] * 2


def test_a_read_that_a_person_declines_while_it_runs_is_not_used(client):
    effects, looks = Effects(), []

    def look():
        looks.append("look")
        if len(looks) == 1:
            raise Later(DAY)
        (step,) = client.records.list(operation="paid")
        no = Outcome.json(422, "lost", {"semel-declined": "true"})
        client.records.resolve(step["record"], version=step["version"], verdict="completed", evidence="x", outcome=no)
        return "paid"

    @client.durable("checkout")
    def checkout(steps):
        steps.once("charge", effects("charge"))
        return steps.retry("paid", look)

    fails(Pending, checkout)
    assert "was not recorded" in str(fails(Pending, checkout))
    fails(Declined, checkout)
    assert (len(looks), effects) == (2, ["charge"])
