"""Steps of a durable function that run side by side, or that nobody waits for."""

import asyncio
import contextlib
import itertools
import subprocess
import sys
import threading

import anyio
import pytest
import semel
from semel import ConfigurationError, Declined, Pending

from .databases import database_on
from .effects import Effects
from .node import until
from .support import PACKAGE, must_not_run, raising

ANN = {"key": "k", "principal": "ann"}


def call(client, body, attempts=1):
    """Every attempt but the last must be pending."""

    async def main():
        async with semel.AsyncClient(client) as runner:
            function = runner.durable("order")(body)
            for _ in range(attempts - 1):
                with pytest.raises(Pending):
                    await function(**ANN)
            return await function(**ANN)

    return asyncio.run(asyncio.wait_for(main(), 60))


@pytest.mark.parametrize("kind", ["retry", "once"])
def test_a_replay_gets_results_in_the_order_of_the_first_attempt(client, kind):
    effects, seen = Effects(end=OSError()), []

    async def order(steps):
        seen.append(done := [])
        turns = [asyncio.Event() for _ in range(5)]

        async def pack(item):
            await getattr(steps, kind)("pack", turns[item + 1].wait, id=item)
            done.append(item)
            turns[item].set()

        turns[4].set()
        await asyncio.gather(*map(pack, range(4)))
        await steps.resend("end", effects("end"), within=3600)

    call(client, order, attempts=2)
    assert seen == [[3, 2, 1, 0]] * 2


@pytest.mark.parametrize("how", ["gather", "map", *["group"] * hasattr(asyncio, "TaskGroup")])
def test_a_refund_comes_after_the_effects_beside_its_refusal(client, how):
    effects = Effects(refund=OSError())

    async def order(steps):
        async def send(item):
            if item != "ship":
                await steps.once(item, raising(Declined(item)))
            await steps.once("pack", lambda: asyncio.sleep(0.2))
            await steps.once("ship", effects("ship"))

        items = ["insure", "ship", "wrap"]
        try:
            if how == "group":
                async with asyncio.TaskGroup() as group:
                    for item in items:
                        group.create_task(send(item))
            await (steps.map(send, items, limit=2) if how == "map" else asyncio.gather(*map(send, items)))
        except Exception as error:
            await steps.resend("refund", effects("refund"), within=3600)
            return getattr(error, "exceptions", [error])[0].data

    assert (call(client, order, attempts=2), effects) == ("insure", ["ship", "refund"])


def test_a_read_that_is_awaited_inside_an_effect_is_stored_first(client):
    effects, providers, used = Effects(charge=OSError()), itertools.count(), []

    async def order(steps):
        is_charging = asyncio.Event()

        async def choose():
            await is_charging.wait()
            return next(providers)

        async def charge(_):
            is_charging.set()
            used.append(await provider)
            effects.at("charge")

        provider = asyncio.create_task(steps.retry("provider", choose))
        await steps.resend("charge", charge, within=3600)

    call(client, order, attempts=2)
    assert used == [0, 0]


def test_the_winner_of_a_race_stays_the_winner(client):
    effects, booked = Effects(book=OSError()), []

    async def order(steps):
        delays = {"slow": 0 if booked else 60, "fast": 0.05}
        quotes = [steps.retry(name, lambda name=name: asyncio.sleep(delays[name], name)) for name in delays]
        (winner,), (loser,) = await asyncio.wait(map(asyncio.create_task, quotes), return_when=asyncio.FIRST_COMPLETED)
        loser.cancel()
        booked.append(winner.result())
        await steps.resend("book", effects("book"), within=3600)

    call(client, order, attempts=2)
    assert booked == ["fast", "fast"]


def test_a_time_out_around_an_effect_starts_no_fallback(client):
    effects = Effects()

    async def order(steps):
        is_sent = asyncio.Event()
        charge = asyncio.create_task(steps.once("charge", lambda: is_sent.set() or asyncio.sleep(60)))
        await is_sent.wait()
        with contextlib.suppress(asyncio.TimeoutError):
            return await asyncio.wait_for(charge, 0.01)
        return await steps.once("backup", effects("backup"))

    with pytest.raises(Pending) as raised:
        call(client, order)
    assert (raised.value.held, effects) == ("step", [])


@pytest.mark.filterwarnings("ignore:coroutine .* was never awaited")
def test_a_step_that_nobody_awaits_runs_or_is_an_error(client):
    effects, tasks = Effects(), []

    async def forgets(steps):
        steps.once("mail", must_not_run)

    async def starts(steps):
        tasks.append(asyncio.create_task(steps.once("mail", effects("mail"))))

    with pytest.raises(ConfigurationError, match="'mail' was never awaited"):
        call(client, forgets)
    call(client, starts)
    assert effects == ["mail"]


@pytest.mark.parametrize("has_ended", [True, False])
def test_a_refusal_that_nobody_awaits_holds_the_call(client, has_ended):
    async def forgets(steps):
        await steps.once("charge", lambda: 1)
        tasks.append(asyncio.create_task(steps.once("ship", raising(Declined("sold out")))))
        await asyncio.wait(tasks) if has_ended else None

    tasks = []
    with pytest.raises(Pending, match="'ship' was declined in a task") as caught:
        call(client, forgets)
    assert caught.value.held == "code"


def test_a_refusal_that_is_gathered_as_a_value_is_handled(client):
    async def gathers(steps):
        found = await asyncio.gather(steps.once("ship", raising(Declined("sold out"))), return_exceptions=True)
        return found[0].data

    assert call(client, gathers) == "sold out"


def test_a_step_after_the_end_is_an_error_that_is_logged(client, caplog):
    kept = []
    client.durable("order")(lambda steps: kept.append(steps))(**ANN)
    with pytest.raises(ConfigurationError, match="after its function has ended"):
        kept[0].once("mail", must_not_run)
    assert "a step has not run" in caplog.text


def test_map_keeps_its_limit_runs_every_item_and_raises_the_first_refusal(client):
    effects, threads = Effects(m5=Declined(5), m2=Declined(2), undo=OSError()), set()

    @client.durable("order")
    def order(steps):
        def mail(item):
            threads.add(threading.current_thread())
            until("three run at once", lambda: len(threads) == 3)
            return steps.once("mail", effects(f"m{item}"), id=item)

        threads.clear()
        squares = steps.map(lambda item: steps.retry("square", lambda: item**2, id=item), range(4))
        try:
            steps.map(mail, range(9), limit=3)
        except Declined as refusal:
            steps.resend("undo", effects("undo"), within=3600)
            return squares, refusal.data

    with pytest.raises(Pending):
        order(**ANN)
    assert order(**ANN) == [[0, 1, 4, 9], 2]
    assert (len(effects), len(set(effects)), effects[-1]) == (8, 8, "undo")


def test_a_coroutine_that_a_step_returns_is_part_of_it(client):
    effects = Effects()

    async def book():
        return effects("ship")()

    async def forgets():
        return book()

    async def order(steps):
        await steps.once("ship", forgets)

    call(client, order)
    assert effects == ["ship"]


def test_a_refusal_that_stays_in_its_group_holds_the_call_and_names_the_fix(client):
    async def order(steps):
        async with anyio.create_task_group() as group:
            group.start_soon(steps.once, "ship", raising(Declined()))

    with pytest.raises(Pending, match=r"steps\.map") as raised:
        call(client, order)
    assert raised.value.held == "code"


def test_threads_that_wait_in_map_leave_djangos_pool_to_the_others(client):
    command = [sys.executable, "-m", "tests.pooled_site", database_on("SEMEL_TEST_POSTGRES")]
    subprocess.run(command, cwd=PACKAGE, check=True, timeout=180)
