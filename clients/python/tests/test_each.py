"""`steps.each` against a real node. The store's scenarios `items-*` have its rules."""

import asyncio
import contextlib
import copy
import dataclasses
import gc
import itertools
import json
import threading
import time
import tracemalloc

import pytest
import semel
from hypothesis import example, given
from hypothesis import strategies as st
from semel import ConfigurationError, Counts, Declined, Later, NeedsPerson, NoEffect, Pending
from semel._attempt.answers import outcome_of_refusal
from semel._durable import item_pass
from semel._durable.attempt import current
from semel._durable.item_writes import ItemWrites
from semel._stored.step_keys import step_key
from semel._transport.bridge import resolved, run_blocking, running_loop
from semel._transport.connections import _parse_head
from semel._values.item_values import digest
from semel.imports import import_rows

from .node import until
from .support import PACKAGE, must_not_run
from .test_call_rules import finish
from .test_durable import ANN, fails

SCENARIOS = json.loads((PACKAGE.parents[1] / "conformance/each.json").read_text())
JSON = st.recursive(
    st.none() | st.integers(-3, 3) | st.text("ab", max_size=2),
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(st.text("ab", max_size=1), inner),
    max_leaves=8,
)


def held(client):
    records = client.records.call("/v1/list", {"tenant": client.tenant, "needs_person": True}).get("records", [])
    return {record["labels"]["id"]: record for record in records if "id" in record.get("labels", {})}


class Provider:
    def __init__(self, client, faults):
        self.client, self.faults = client, {item: list(tries) for item, tries in faults.items()}
        self.ran, self.keys, self.not_before, self.mistakes = [], {}, 0, []
        self.running, self.limit, self.side_by_side = set(), 1, 1

    def __call__(self, item, key):
        return self._in_task(item, key) if running_loop() else run_blocking(self._try(item, key, time.sleep))

    async def _in_task(self, item, key):
        await self._try(item, key, asyncio.sleep)

    async def _try(self, item, key, sleep):
        is_early = time.monotonic() < self.not_before
        self.ran.append(item)
        self.running.add(item)
        if self.keys.setdefault(item, key) != key or is_early or len(self.running) > self.limit:
            self.mistakes.append(item)
        try:
            give_up = time.monotonic() + 10
            while len(self.ran) < self.side_by_side and time.monotonic() < give_up:
                await resolved(sleep(0.005))
            self.mistakes += [item] * (len(self.ran) < self.side_by_side)
            fault, _, ms = (self.faults[item].pop(0) if self.faults.get(item) else "").partition(" ")
            await resolved(sleep(0.2 if fault == "slow" else 0))
            self._fail(fault, int(ms) / 1000 if ms else None)
        finally:
            self.running.discard(item)

    def _fail(self, fault, seconds):
        if fault == "no_effect":
            self.not_before = time.monotonic() + (seconds or 0)
            raise NoEffect("429", retry_after=seconds)
        if fault == "later":
            raise Later(seconds)
        if error := {"declined": Declined("bounced"), "error": TimeoutError(), "needs_person": NeedsPerson("?")}.get(
            fault
        ):
            raise error
        if fault == "stop":
            self.client.records.call("/v1/stop", {"record": call_of(self.client)["record"], "reason": "wrong text"})
        if fault == "frees_a":
            steer(self.client, {"sleep_ms": 50, "resolve": ["a", "no_effect"]})
        if fault == "hand_over":
            current.get()[0].hand_over()


def call_of(client):
    [call] = (one for one in client.records.list(operation="mailing"))
    return client.records.get(call["record"])


def item_of(client, id):
    [step] = (client.records.get(one["record"]) for one in call_of(client)["steps"])
    return client.records.get({**step["record"], "key": step_key(step["downstream_key"], id)})


def source(letters):
    for letter in letters:
        if letter == "|":
            raise Later(3600)
        yield letter


def steer(client, line):
    time.sleep(line.get("sleep_ms", 0) / 1000)
    if "resolve" in line:
        record, is_declined = item_of(client, line["resolve"][0]), line["resolve"][1] == "declined"
        assert record["step_of"]["operation"] == "mailing"
        refusal = {"verdict": "completed", "outcome": outcome_of_refusal(Declined("bounced"))}
        verdict = refusal if is_declined else {"verdict": "no_effect"}
        client.records.resolve(record["record"], version=record["version"], evidence="the log", **verdict)
    if "continue" in line:
        client.records.call("/v1/continue", {"record": call_of(client)["record"], "reason": "one is enough"})
    if "wake" in line:
        client.records.call("/v1/wake", {"record": call_of(client)["record"]})


@pytest.mark.parametrize("scenario", SCENARIOS, ids=lambda scenario: scenario["name"])
def test_a_shared_scenario(form, client, scenario):
    client.records.set_policy({"effect_ms_max": 1})
    send, now, attempts = Provider(client, scenario.get("faults", {})), {"limit": 1, "side_by_side": 1, **scenario}, []

    @form.durable("mailing")
    async def call(steps):
        attempts.append(1)
        options = {"id": str.lower, "within": now.get("within_s"), "limit": now["limit"]}
        return list(await resolved(steps.each("mail", send, source(now["items"]), **options)))

    for line in scenario["script"]:
        now.update(line)
        send.ran, send.limit, send.side_by_side, attempts[:] = [], now["limit"], now["side_by_side"], []
        steer(client, line)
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
        if "progress" in line:
            assert fails(Pending, call.result).counts == {"mail": Counts(*line["progress"])}
        assert "".join(sorted(held(client))) == line.get("held", "")
        if line.get("is_due") is False:
            count = len(attempts)
            form.finish_due()
            assert len(attempts) == count
        assert ("".join(sorted(send.ran) if send.limit > 1 else send.ran), send.mistakes) == (line["ran"], [])
    assert len(set(send.keys.values())) == len(send.keys)


def reused_rows():
    row = {}
    for number in range(10):
        row["id"] = number
        yield row


def rows_that_share_a_buffer():
    buffer = []
    for number in range(10):
        buffer[:] = [number]
        yield number, buffer


LAZY_SOURCES = [
    (reused_rows, lambda row: row["id"], lambda row: [row["id"]]),
    (rows_that_share_a_buffer, lambda row: row[0], lambda row: list(row[1])),
    (lambda: itertools.groupby(range(10)), lambda group: group[0], lambda group: list(group[1])),
]


@pytest.mark.parametrize(("items", "id", "content"), LAZY_SOURCES)
@pytest.mark.parametrize("limit", [1, 16])
def test_an_item_that_the_next_read_changes_gets_its_own_values_or_is_refused(form, items, id, content, limit):
    sent = []
    call = form.durable("mailing")(
        lambda steps: steps.each("mail", lambda row, key: sent.append(content(row)), items(), id=id, limit=limit)
    )
    if limit == 1:
        call(**ANN)
        assert sent == [[number] for number in range(10)]
    else:
        assert ("use limit=1" in str(fails(Pending, call)), sent) == (True, [])


@pytest.mark.parametrize(("items", "id", "content"), LAZY_SOURCES)
def test_an_import_refuses_such_rows_unless_it_takes_one_at_a_time(client, items, id, content):
    sent, options = [], {"key": id, "request": id}
    if items is rows_that_share_a_buffer:
        del options["request"]
    with pytest.raises(ConfigurationError, match="batch_size=1"):
        import_rows(client, "rows", items(), lambda row, key: sent.append(content(row)), **options)
    assert sent == []
    import_rows(client, "rows", items(), lambda row, key: sent.append(content(row)), batch_size=1, **options)
    assert sent == [[number] for number in range(10)]


@dataclasses.dataclass
class Payout:
    id: int
    lines: object


class Opaque:
    __slots__ = ("_value",)

    def __init__(self, value):
        self._value = value


@given(JSON, JSON, st.sampled_from([lambda value: value, Opaque, lambda value: Payout(1, {"all": [value]})]))
@example([], 0, Opaque)
@example([[1], 1], [1, [1]], Opaque)
@example([None, Payout(1, 2)], [Payout(1, 2), None], list)
@example({}, set(), Opaque)
def test_items_are_told_apart_by_their_values(one, other, wrap):
    assert digest(wrap(one)) == digest(wrap(copy.deepcopy(one)))
    assert one == other or digest(wrap(one)) != digest(wrap(other))


def test_items_that_are_too_large_to_compare_are_not_taken_for_equal(client):
    payouts = [[*range(300), amount] for amount in (5, 7)]
    call = client.durable("mailing")(lambda steps: steps.each("pay", lambda item, key: None, payouts, id=len))
    assert fails(Pending, call).held == "step"


def test_a_resumed_pass_claims_no_finished_item(client, monkeypatch):
    sent, claimed, claim = [], [], ItemWrites.claim

    def numbers():
        yield from range(4200)
        if not claimed:
            raise Later(3600)
        yield 4200

    call = client.durable("mailing")(
        lambda steps: steps.each("mail", lambda item, key: sent.append(item), numbers(), id=str, limit=128).done
    )
    assert fails(Pending, call).state == "waiting"
    claimed.append("resumed")
    monkeypatch.setattr(ItemWrites, "claim", lambda self, claims: (claimed.extend(claims), claim(self, claims))[1])
    assert (call(**ANN), sorted(sent), len(claimed)) == (4201, list(range(4201)), 2)


def test_a_result_is_reported_while_the_source_is_slow(form, client):
    def numbers():
        yield 1
        until("it is recorded", lambda: item_of(client, 1)["state"] == "completed")

    call = form.durable("mailing")(lambda steps: steps.each("mail", lambda item, key: None, numbers(), id=str))
    call(**ANN)


def test_the_leases_of_running_items_are_renewed(client, monkeypatch):
    monkeypatch.setattr(item_pass, "LEASE_MS", 1000)

    def send(item, key):
        first = item_of(client, item)["lease_deadline"]
        until("it is renewed", lambda: item_of(client, item)["lease_deadline"] != first)

    assert client.durable("mailing")(lambda steps: steps.each("mail", send, "ab", id=str, limit=2).done)(**ANN) == 2


def test_mailings_leave_their_slots_to_other_calls(client):
    running, go_on = set(), threading.Event()

    def send(item, key):
        running.add(key)
        go_on.wait(30)

    mailing = client.durable("mailing")(lambda steps: steps.each("mail", send, "a", id=str).done)
    checkout = client.durable("checkout")(lambda steps: 7)
    for number in range(9):
        mailing.start(key=str(number), principal="ann")
    client.start_worker()
    try:
        until("all of them run", lambda: len(running) == 9)
        checkout.start(**ANN)
        assert checkout.result(**ANN, wait_s=10) == 7
    finally:
        go_on.set()


def test_an_item_whose_inner_call_waits_is_sent_again(client):
    is_paid = []

    @client.durable("order")
    def order(steps):
        def look():
            if not is_paid:
                raise Later(3600)

        steps.retry("paid", look)

    def send(item, key):
        order(key=key, principal="ann")

    call = client.durable("mailing")(lambda steps: steps.each("mail", send, "abcde", id=str, within=3600).done)
    assert (fails(Pending, call).state, held(client)) == ("waiting", {})
    is_paid.append(True)
    assert call(**ANN) == 5


def test_a_call_inside_an_item_does_not_make_a_replay_diverge(client):
    mailer = Provider(client, {"b": ["no_effect"]})
    inner = client.durable("one")(lambda steps, item: steps.retry("read", lambda: item))

    def send(item, key):
        inner(item, key=key, principal="ann")
        mailer(item, key)

    call = client.durable("mailing")(lambda steps: steps.each("mail", send, "abc", id=str).done)
    fails(Pending, call)
    finish(client, "mailing")
    assert (call.result(**ANN), mailer.ran) == (3, list("abcb"))


@pytest.mark.parametrize(
    ("send", "items", "id", "text"),
    [
        (must_not_run, [None], lambda item: item, "has the id None"),
        (must_not_run, [""], str, "has the id ''"),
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


@pytest.mark.parametrize("limit", [1, 4])
def test_an_async_function_reads_async_items_on_its_own_loop_and_can_be_cancelled(client, limit):
    sent = []

    async def main():
        loop, reached = asyncio.get_running_loop(), asyncio.Event()

        async def items():
            for number in range(21):
                yield number

        async def send(item, key):
            assert asyncio.get_running_loop() is loop
            sent.append(item)
            if item == 20:
                reached.set()
                await asyncio.Event().wait()

        async with semel.AsyncClient(client) as aio:

            @aio.durable("mailing")
            async def call(steps):
                task = asyncio.ensure_future(steps.each("mail", send, items(), id=str, limit=limit))
                await reached.wait()
                task.cancel()
                await asyncio.wait([task])

            with pytest.raises(Pending):
                await call(**ANN)
            await asyncio.to_thread(until, "the item is held", lambda: held(client))

    asyncio.run(main())
    assert (sorted(sent), list(held(client))) == (list(range(21)), ["20"])


def test_a_pass_keeps_only_two_hashes_of_an_item_that_is_done(client, events):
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
    assert min(map(sizes.get, late)) - min(map(sizes.get, early)) < 300 * 200


@pytest.mark.parametrize(("before", "count"), [(0, 257), (1, 256)])
def test_map_refuses_more_items_than_it_can_finish_before_the_first(form, before, count):
    @form.durable("mailing")
    async def call(steps):
        for number in range(before):
            await resolved(steps.retry("read", int, id=number))
        await resolved(steps.map(must_not_run, range(count)))

    assert "use steps.each" in str(fails(ConfigurationError, call))
