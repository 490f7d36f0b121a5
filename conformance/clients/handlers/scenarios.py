"""Fixed scenarios for durable functions. They run in order on an empty node."""

from __future__ import annotations

import asyncio
import math
import re
import time
from collections.abc import Awaitable, Callable
from itertools import pairwise
from typing import Any

from runner.cluster import Json
from runner.steps import expect
from runner.waiting import Failure, eventually

from .fixture import Fixture
from .later import LONG_WAIT_MS
from .process import Lane

#: More than a worker takes at once.
BACKLOG = 10
#: Sooner than the first renewal of a lease. One call of many must meet it, so a busy machine does no harm.
PROMPT_S = 1.0
#: After this, an SDK sends a step's completion alone.
HOLD_S = 0.02
LATE_CALLS_MIN = 5


async def enter(f: Fixture, key: str, /, **members: Any) -> tuple[asyncio.Future[Json], Lane]:
    entered: asyncio.Future[Any] = asyncio.Future()
    f.functions[key] = entered.set_result
    await asyncio.wait([entered, call := f.call(key, **members)], return_when=asyncio.FIRST_COMPLETED)
    del f.functions[key]
    if not entered.done():
        raise Failure(f"the function did not run: {call.result()}")
    return call, entered.result()


async def start(lane: Lane, kind: str, item: str = "") -> None:
    event = await lane.order("step", kind=kind, name=kind, item=item, optional=False)
    expect(f"in {event}", event["event"], "act")


async def step(lane: Lane, kind: str, do: str = "return") -> None:
    await start(lane, kind)
    await lane.order(do, value=lane.id)


async def without_running(lane: Lane, kind: str, result: str) -> str:
    event = await lane.order("step", kind=kind, name=kind, item="", optional=False)
    expect(f"in {event}", event.get("result"), result)
    return event.get("value") or ""


async def ends(call: asyncio.Future[Json], result: str) -> str:
    done = await call
    expect(f"in {done}", done["result"], result)
    return done.get("value") or ""


async def mistakes_are_refused_before_the_function_runs(f: Fixture) -> None:
    mistakes = {"key": {"key": ""}, "principal": {"principal": ""}, "64 KiB|65,?536": {"argument": "x" * 66_000}}
    calls = {word: f.call(f.new_key(), **members) for word, members in mistakes.items()}
    for word, call in (calls | {"name": f.process.command("register")}).items():
        if not re.search(word, message := await ends(call, "error"), re.IGNORECASE):
            raise Failure(f"the error does not mention {word!r}: {message}")
    expect("the records", (await f.api("list"))["records"], [])


async def an_error_before_any_effect_frees_the_key(f: Fixture) -> None:
    call, lane = await enter(f, key := f.new_key())
    await step(lane, "retry")
    await step(lane, "once", "no_effect")
    lane.end("rethrow")
    await ends(call, "error")
    expect("the state", (await f.record(key))["state"], "absent")


async def an_outage_before_any_effect_asks_for_a_retry(f: Fixture) -> None:
    """The lease lapses while the function runs. It then begins a step, or is already in one that only reads."""

    async def has_lapsed(key: str) -> None:
        record = await f.poll(key)
        expect(f"whether the lease has lapsed, in {record}", record["state"] != "in_progress", True)

    async def go_on(call: asyncio.Future[Json], lane: Lane, key: str) -> None:
        if key == reading:
            await lane.order("return", value="read")
        await without_running(lane, "once", "error")
        lane.end("rethrow")
        done = await call
        if headers := done.get("headers"):
            expect(f"whether to retry, in {done}", headers.get("x-should-retry"), "true")
        call, lane = await eventually(lambda: enter(f, key))
        await step(lane, "once")
        await finish(call, lane)

    reading = f.new_key()
    calls = {key: await enter(f, key) for key in (f.new_key(), reading)}
    await start(calls[reading][1], "retry")
    f.relay.drops_requests = True
    try:
        await eventually(lambda: asyncio.gather(*map(has_lapsed, calls)))
    finally:
        f.relay.drops_requests = False
    await asyncio.gather(*(go_on(call, lane, key) for key, (call, lane) in calls.items()))


class Meter:
    """Counts the round trips and log entries of each part of one call."""

    def __init__(self, f: Fixture) -> None:
        self._f = f
        self.totals: list[tuple[int, float]] = []
        #: For each part, how long a step's result has waited for its last order.
        self.delays: list[float] = []
        self._held_at = math.inf

    async def mark(self) -> None:
        self.totals.append((self._f.relay.requests, await self._f.log_index()))

    async def part[T](self, last_order: Awaitable[T]) -> T:
        self.delays.append(time.monotonic() - self._held_at)
        self._held_at, result = math.inf, await last_order
        await self.mark()
        return result

    async def step(self, lane: Lane, kind: str, item: str = "") -> None:
        """The start of an effect ends a part."""
        if kind == "retry":
            await start(lane, kind, item)
        else:
            await self.part(start(lane, kind, item))
            self._held_at = time.monotonic()
        await lane.order("return", value=lane.id)


async def finish(call: asyncio.Future[Json], lane: Lane, do: str = "return", result: str = "ok") -> None:
    lane.end(do, "done")
    await ends(call, result)


async def expect_writes(f: Fixture, parts: int, play: Callable[[Meter], Awaitable[None]]) -> None:
    """Each part of a call costs one round trip and one log entry.

    On a busy machine, a timer may send a completion alone or renew a lease. So each part may pass in another call.
    If most calls outlast that timer just in getting a part's orders to the driver, the part may have its one write too.
    """
    passed: set[int] = set()
    #: For each part, the calls in which its orders came too late, less those in which they did not.
    late = [0] * parts

    async def count() -> None:
        await (meter := Meter(f)).mark()
        await play(meter)
        costs = [(after[0] - before[0], after[1] - before[1]) for before, after in pairwise(meter.totals)]
        for part, cost in enumerate(costs):
            late[part] += 1 if meter.delays[part] > HOLD_S else -1
            if cost == (1, 1) or (late[part] >= LATE_CALLS_MIN and max(cost) == 2):
                passed.add(part)
        expect(f"the parts with one round trip and log entry (the last call had {costs})", len(passed), parts)

    await eventually(count)


async def expect_five_writes(f: Fixture, *kinds: str) -> None:
    """One comes before the function's start, each of its three effects, and its answer."""

    async def play(meter: Meter) -> None:
        call, lane = await meter.part(enter(f, f.new_key()))
        for number, kind in enumerate(kinds):
            await meter.step(lane, kind, str(number))
        await meter.part(finish(call, lane))

    await expect_writes(f, 5, play)


async def a_checkout_takes_five_round_trips_and_writes(f: Fixture) -> None:
    await expect_five_writes(f, "transaction", "resend", "once")


async def retry_steps_add_no_round_trip_or_write(f: Fixture) -> None:
    await expect_five_writes(f, "retry", "transaction", "retry", "resend", "once", "retry")


async def a_checkout_with_a_webhook_takes_eight_round_trips_and_writes(f: Fixture) -> None:
    """The wait, the wake and the second attempt's claim add one each."""

    async def play(meter: Meter) -> None:
        call, lane = await meter.part(enter(f, key := f.new_key()))
        await meter.step(lane, "transaction")
        await meter.step(lane, "resend")
        await start(lane, "retry")
        await lane.order("later", value="a redirect", ms=LONG_WAIT_MS)
        await meter.part(finish(call, lane, "rethrow", "pending"))
        expect("the calls that are woken", await meter.part(wake(key)), "1")

        call, lane = await meter.part(enter(f, key))
        await without_running(lane, "transaction", "ok")
        await without_running(lane, "resend", "ok")
        await meter.step(lane, "retry")
        await meter.step(lane, "once")
        await meter.part(finish(call, lane))

    async def wake(key: str) -> str:
        return await ends(f.call(key, "wake"), "ok")

    await expect_writes(f, 8, play)


async def a_replay_takes_no_round_trip_for_a_finished_step(f: Fixture) -> None:
    steps = {"transaction": "return", "retry": "return", "once": "decline", "resend": "return"}

    async def count() -> None:
        call, lane = await enter(f, key := f.new_key())
        for kind, do in steps.items():
            await step(lane, kind, do)
        value = lane.id
        await finish(call, lane, "throw", "pending")

        call, lane = await eventually(lambda: enter(f, key))
        before = f.relay.requests
        replays = [await without_running(lane, kind, "ok" if steps[kind] == "return" else "declined") for kind in steps]
        requests = f.relay.requests - before
        # The store would hold the call if it did not hear that these steps were reached.
        await finish(call, lane)
        expect("the replays and their round trips", (replays, requests), ([value] * len(steps), 0))

    # On a busy machine, a timer may renew the lease meanwhile.
    await eventually(count)


async def a_finished_step_is_recorded_while_the_function_waits(f: Fixture) -> None:
    async def wait(in_a_read: bool) -> None:
        async def is_recorded() -> None:
            records = (await f.api("list", operation=key, state="completed"))["records"]
            expect("the recorded steps", len(records), 1)

        call, lane = await enter(f, key := f.new_key())
        await lane.order("step", kind="once", name=key, item="", optional=False)
        await ends(lane.order("return", value="sent"), "ok")
        if in_a_read:
            await start(lane, "retry")
        try:
            await asyncio.wait_for(eventually(is_recorded), PROMPT_S)
        except TimeoutError:
            raise Failure(f"in no call was the step recorded within {PROMPT_S} s") from None
        finally:
            if in_a_read:
                await lane.order("return", value="read")
            lane.end("return", "done")
            await ends(call, "ok")

    await eventually(lambda: wait(False))
    await eventually(lambda: wait(True))


async def reads_before_an_effect_are_replayed(f: Fixture) -> None:
    """One is too large to wait for the next write, and the rest are too many."""
    reads = [("return", "x" * 17_000), ("decline", "sold out"), *(("return", str(number)) for number in range(17))]
    call, lane = await enter(f, key := f.new_key())
    for number, (do, value) in enumerate(reads):
        await start(lane, "retry", str(number))
        await lane.order(do, value=value)
    await step(lane, "resend", "throw")
    lane.end("rethrow")
    await ends(call, "pending")

    call, lane = await eventually(lambda: enter(f, key))
    for number, (do, value) in enumerate(reads):
        event = await lane.order("step", kind="retry", name="retry", item=str(number), optional=False)
        result = "ok" if do == "return" else "declined"
        expect(f"the replay of read {number}", (event.get("result"), event.get("value")), (result, value))
    await step(lane, "resend")
    lane.end("return", "done")
    await ends(call, "ok")


async def a_caller_that_hangs_up_does_not_stop_the_function(f: Fixture) -> None:
    call, lane = await enter(f, key := f.new_key(), id="impatient")
    await start(lane, "once")
    await ends(f.process.command("hang_up", call="impatient"), "ok")
    await call
    expect("the step's result", await ends(lane.order("return", value="sent"), "ok"), "sent")
    await step(lane, "transaction")
    lane.end("return", "done")
    expect("the replay", await eventually(lambda: ends(f.call(key), "ok")), "done")


async def a_held_request_has_its_labels(f: Fixture) -> None:
    call, lane = await enter(f, key := f.new_key())
    await lane.order("label", name="order", value="A-1042")
    await step(lane, "retry")
    await start(lane, "once")
    expect("the labels during the step", (await f.record(key)).get("labels"), {"order": "A-1042"})
    await lane.order("throw", value="timed out")
    await lane.order("label", name="mail", value="M-7")
    lane.end("rethrow")
    await ends(call, "pending")
    record = await f.record(key)
    expect("the request", (record.get("held"), record.get("labels")), ("step", {"order": "A-1042", "mail": "M-7"}))
    found = (await f.api("find", text="A-1042"))["records"]
    expect("whether a label finds it", key in [one["record"]["key"] for one in found], True)


async def one_pass_tries_each_request_once(f: Fixture) -> None:
    tried: list[str] = []
    last: asyncio.Future[Lane] = asyncio.Future()

    async def interrupt(key: str) -> None:
        def fail(lane: Lane) -> None:
            tried.append(key)
            last.set_result(lane) if len(tried) == BACKLOG else lane.end("throw", "the provider is down")

        call, lane = await enter(f, key)
        await step(lane, "resend", "throw")
        lane.end("rethrow")
        await ends(call, "pending")
        f.functions[key] = fail

    async def are_due(count: int) -> None:
        due = await f.api("due", operations=["durable"], limit=32)
        expect(f"whether {count} requests are due", len(due["records"]) >= count, True)

    await asyncio.gather(*map(interrupt, keys := [f.new_key() for _ in range(BACKLOG)]))
    await eventually(lambda: are_due(BACKLOG))
    done, lane = f.process.command("pass"), await last
    # The pass lasts until a request that it has tried is due again.
    await eventually(lambda: are_due(1))
    lane.end("throw", "the provider is down")
    await ends(done, "ok")
    expect("the attempts", sorted(tried), sorted(keys))
    for key in keys:
        await f.api("stop", record=(await f.record(key))["record"], reason="the provider stays down")
        expect("why it is held", (await f.record(key)).get("held"), "stopped")


async def a_started_call_waits_until_it_is_woken(f: Fixture) -> None:
    attempts: asyncio.Queue[Lane] = asyncio.Queue()
    f.functions[key := f.new_key()] = attempts.put_nowait

    async def is_waiting() -> None:
        expect("the activity", await ends(f.call(key, "status"), "ok"), "waiting")

    await ends(f.call(key, "start"), "ok")
    await start(lane := await attempts.get(), "retry")
    expect("the activity", await ends(f.call(key, "status"), "ok"), "running")
    await lane.order("later", value="a redirect", ms=LONG_WAIT_MS)
    lane.end("rethrow")
    await eventually(is_waiting)
    done = await f.call(key, "result")
    expect(f"in {done}", (done["result"], done.get("data")), ("pending", "a redirect"))
    await ends(f.call(key, "result", principal="bob"), "error")
    result = f.call(key, "result", wait_ms=20_000)
    expect("the calls that are woken", await ends(f.call(key, "wake"), "ok"), "1")
    await step(lane := await attempts.get(), "retry")
    lane.end("return", "paid")
    expect("the result", await ends(result, "ok"), "paid")


WITH_LATER = (a_checkout_with_a_webhook_takes_eight_round_trips_and_writes,)
WITHOUT_A_WORKER = (
    mistakes_are_refused_before_the_function_runs,
    an_error_before_any_effect_frees_the_key,
    an_outage_before_any_effect_asks_for_a_retry,
    a_checkout_takes_five_round_trips_and_writes,
    retry_steps_add_no_round_trip_or_write,
    *WITH_LATER,
    a_replay_takes_no_round_trip_for_a_finished_step,
    a_finished_step_is_recorded_while_the_function_waits,
    reads_before_an_effect_are_replayed,
    a_caller_that_hangs_up_does_not_stop_the_function,
    a_held_request_has_its_labels,
    one_pass_tries_each_request_once,
)
