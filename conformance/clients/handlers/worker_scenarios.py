"""Fixed scenarios for the worker. The first one starts it."""

from __future__ import annotations

import asyncio
import time

from runner.gateway import Handler, Request, Response, refusal
from runner.session import until
from runner.steps import expect
from runner.waiting import eventually

from .fixture import Fixture
from .process import Lane
from .scenarios import BACKLOG, a_started_call_waits_until_it_is_woken, ends

SLOTS = 8
#: The least time between two requests that wait in vain.
REST_S = 0.5
#: A worker that polls would ask several times in this time.
IDLE_S = 4 * REST_S


async def workers_wait(f: Fixture, count: int = 1) -> None:
    async def check() -> None:
        expect("the waiting workers", await f.waiting_workers(), count)

    await eventually(check)


async def start_calls(f: Fixture, count: int) -> asyncio.Queue[Lane]:
    attempts: asyncio.Queue[Lane] = asyncio.Queue()
    for _ in range(count):
        f.functions[key := f.new_key()] = attempts.put_nowait
        await ends(f.call(key, "start"), "ok")
    return attempts


async def runs_a_call(f: Fixture) -> None:
    (await (await start_calls(f, 1)).get()).end("return", "done")


async def an_idle_worker_waits_at_the_store(f: Fixture) -> None:
    async def watch() -> None:
        await workers_wait(f)
        entries, requests = await f.log_index(), f.relay.requests
        await asyncio.sleep(IDLE_S)
        expect("the requests and log entries", (f.relay.requests - requests, await f.log_index() - entries), (0, 0))

    await f.start_worker()
    # Retried, because a background log entry or the end of a long poll can fall into one measurement.
    await eventually(watch)


async def a_worker_waits_again_after_its_connection_is_cut(f: Fixture) -> None:
    await workers_wait(f)
    f.relay.redirect(f.relay.node_port)
    await runs_a_call(f)
    await workers_wait(f)


async def a_worker_without_a_free_slot_does_not_wait(f: Fixture) -> None:
    attempts = await start_calls(f, BACKLOG)
    running = [await attempts.get() for _ in range(SLOTS)]
    await workers_wait(f, 0)
    expect("the further attempts", attempts.qsize(), 0)
    for lane in running:
        lane.end("return", "done")
    for _ in range(BACKLOG - SLOTS):
        (await attempts.get()).end("return", "done")
    await workers_wait(f)


async def a_worker_does_not_spin_if_a_node_does_not_wait(f: Fixture) -> None:
    async def count(without_waiting: Handler) -> None:
        waits: list[float] = []

        async def answer(request: Request) -> Response | None:
            if not request.calls[0].get("wait_ms"):
                return await gateway.forward(request)
            waits.append(time.monotonic())
            return await without_waiting(request)

        gateway.routes["due"], since = answer, time.monotonic()
        await until("five requests that wait", lambda: len(waits) >= 5)
        # The first may have begun before `since`, and a timer may fire a little early.
        expect(f"whether {waits} are spaced", waits[4] - since > 2.9 * REST_S, True)
        await runs_a_call(f)

    async def answer_at_once(request: Request) -> Response:
        request.body = request.body.replace(b'"wait_ms":12000', b'"wait_ms":0')
        return await gateway.forward(request)

    async def refuse(_: Request) -> Response:
        return refusal(400, "invalid_argument")

    async with f.gateway() as gateway:
        await count(answer_at_once)
        await count(refuse)


OVER_HTTP = (a_worker_does_not_spin_if_a_node_does_not_wait,)
#: These start calls.
WITH_LATER = (
    a_started_call_waits_until_it_is_woken,
    a_worker_waits_again_after_its_connection_is_cut,
    a_worker_without_a_free_slot_does_not_wait,
    *OVER_HTTP,
)
SCENARIOS = (an_idle_worker_waits_at_the_store, *WITH_LATER)
