"""`steps.each` against a real node. The store's scenarios `items-*` have its rules."""

import asyncio
import contextlib
import gc
import json
import time
import tracemalloc

import pytest
import semel
from semel import ConfigurationError, Counts, Declined, NoEffect, Pending
from semel._attempt.answers import outcome_of_refusal
from semel._durable import each
from semel._durable.attempt import current
from semel._transport.bridge import resolved
from semel._transport.connections import _parse_head

from .node import until
from .support import PACKAGE, must_not_run
from .test_call_rules import finish
from .test_durable import ANN, fails

SCENARIOS = json.loads((PACKAGE.parents[1] / "conformance/each.json").read_text())


def held(client):
    records = client.records.call("/v1/list", {"tenant": client.tenant, "needs_person": True}).get("records", [])
    return {record["labels"]["id"]: record for record in records if "id" in record.get("labels", {})}


class Provider:
    def __init__(self, client, faults):
        self.client, self.faults = client, {item: list(tries) for item, tries in faults.items()}
        self.ran, self.keys, self.not_before, self.mistakes = "", {}, 0, []

    def __call__(self, item, key):
        self.ran += item
        if self.keys.setdefault(item, key) != key or time.monotonic() < self.not_before:
            self.mistakes.append(item)
        fault, _, ms = (self.faults[item].pop(0) if self.faults.get(item) else "").partition(" ")
        if fault == "no_effect":
            self.not_before = time.monotonic() + int(ms or 0) / 1000
            raise NoEffect("429", retry_after=int(ms) / 1000 if ms else None)
        if fault in ("declined", "error"):
            raise Declined("bounced") if fault == "declined" else TimeoutError()
        if fault == "stop":
            [call] = (one for one in self.client.records.list(state="in_progress") if one.get("durable"))
            self.client.records.call("/v1/stop", {"record": call["record"], "reason": "wrong text"})
        if fault == "hand_over":
            current.get()[0].hand_over()


@pytest.mark.parametrize("scenario", SCENARIOS, ids=lambda scenario: scenario["name"])
def test_a_shared_scenario(form, client, scenario):
    client.records.set_policy({"effect_ms_max": 1})
    send, items, attempts = Provider(client, scenario.get("faults", {})), scenario["items"], []

    @form.durable("mailing")
    async def call(steps):
        attempts.append(items)
        return list(await resolved(steps.each("mail", send, items, id=str, within=scenario.get("within_s"))))

    for line in scenario["script"]:
        items, send.ran, attempts[:] = line.get("items", items), "", []
        if "resolve" in line:
            record, is_declined = held(client)[line["resolve"][0]], line["resolve"][1] == "declined"
            assert record["step_of"]["operation"] == "mailing"
            refusal = {"verdict": "completed", "outcome": outcome_of_refusal(Declined("bounced"))}
            verdict = refusal if is_declined else {"verdict": "no_effect"}
            client.records.resolve(record["record"], version=record["version"], evidence="the log", **verdict)
        if "call" in line:
            with contextlib.suppress(Pending):
                call(**ANN)
        else:
            until("a worker has taken it", lambda: (form.finish_due(), attempts)[1])
        activity = form.status("mailing", **ANN).activity or "done"
        assert (activity if activity in ("done", "waiting", "held") else "pending") == line.get(
            "call", line.get("work")
        )
        if "counts" in line:
            assert call.result(**ANN) == line["counts"]
        assert "".join(sorted(held(client))) == line.get("held", "")
        if line.get("is_due") is False:
            count = len(attempts)
            form.finish_due()
            assert len(attempts) == count
        assert (send.ran, send.mistakes) == (line["ran"], [])
    assert len(set(send.keys.values())) == len(send.keys)


def test_an_id_is_known_beyond_its_batch(form):
    items, sent = [*range(300), 7], []

    @form.durable("mailing")
    async def call(steps):
        counts = await resolved(steps.each("mail", lambda item, key: sent.append(item), items, id=str))
        return counts == Counts(done=300, declined=0)

    assert (call(**ANN), sent) == (True, items[:-1])


def test_a_call_inside_an_item_does_not_make_a_replay_diverge(client):
    mailer = Provider(client, {"b": ["no_effect"]})
    inner = client.durable("one")(lambda steps, item: steps.retry("read", lambda: item))

    def send(item, key):
        inner(item, key=key, principal="ann")
        mailer(item, key)

    call = client.durable("mailing")(lambda steps: steps.each("mail", send, "abc", id=str).done)
    fails(Pending, call)
    finish(client, "mailing")
    assert (call.result(**ANN), mailer.ran) == (3, "abbc")


@pytest.mark.parametrize(
    ("send", "items", "id", "text"),
    [
        (must_not_run, ["a", None], lambda item: item, "has the id None"),
        (must_not_run, ["a", ""], str, "has the id ''"),
        (must_not_run, [1.5], lambda item: item, "expected a string"),
        (must_not_run, 5, str, "expected an iterable"),
        (must_not_run, "a", "email", "pass two functions"),
        (lambda item: None, "a", str, "takes an item and its key"),
    ],
)
def test_wrong_arguments_are_explained_before_any_effect(form, send, items, id, text):
    call = form.durable("mailing")(lambda steps: steps.each("mail", send, items, id=id))
    error = fails((Pending, ConfigurationError), call)
    assert text in str(error)
    assert not isinstance(error, Pending) or error.held == "code"


def test_an_async_function_reads_async_items_on_its_own_loop_and_can_be_cancelled(client):
    sent = []

    async def main():
        loop, reached = asyncio.get_running_loop(), asyncio.Event()

        async def items():
            for number in range(300):
                yield number

        async def send(item, key):
            assert asyncio.get_running_loop() is loop
            sent.append(item)
            if item == 260:
                reached.set()
                await asyncio.Event().wait()

        async with semel.AsyncClient(client) as aio:

            @aio.durable("mailing")
            async def call(steps):
                task = asyncio.ensure_future(steps.each("mail", send, items(), id=str))
                await reached.wait()
                task.cancel()
                await asyncio.wait([task])

            with pytest.raises(Pending):
                await call(**ANN)
            await asyncio.to_thread(until, "the item is held", lambda: held(client))

    asyncio.run(main())
    assert (sent, list(held(client))) == (list(range(261)), ["260"])


def test_memory_does_not_grow_with_the_items_that_are_done(client, events, monkeypatch):
    monkeypatch.setattr(each, "BATCH_ROWS_MAX", 10)
    sizes, early, late = {}, (80, 90, 100), (380, 390, 400)

    def send(item, key):
        if item in early + late:
            events.clear()
            _parse_head.cache_clear()
            gc.collect()
            sizes[item], _ = tracemalloc.get_traced_memory()

    tracemalloc.start()
    try:
        client.durable("mailing")(lambda steps: steps.each("mail", send, range(401), id=str).done)(**ANN)
    finally:
        tracemalloc.stop()
    # A sample may include the buffers of a renewal that is in flight.
    assert min(map(sizes.get, late)) - min(map(sizes.get, early)) < 300 * 100


@pytest.mark.parametrize(("before", "count"), [(0, 257), (1, 256)])
def test_map_refuses_more_items_than_it_can_finish_before_the_first(form, before, count):
    @form.durable("mailing")
    async def call(steps):
        for number in range(before):
            await resolved(steps.retry("read", int, id=number))
        await resolved(steps.map(must_not_run, range(count)))

    assert "use steps.each" in str(fails(ConfigurationError, call))
