"""When the store runs a call again: labels and wakes, pauses, and a queue that is fair to every call."""

import contextlib
import random
import time
from collections import Counter
from datetime import timedelta

import pytest
import semel
from semel import Later, NoEffect, Pending
from semel._durable.labels import VALUES_MAX
from semel._transport.bridge import resolved

from .node import until
from .support import raising
from .test_durable import ANN, fails

HOUR = timedelta(hours=1)


@pytest.mark.parametrize("seed", range(4))
def test_every_value_of_a_label_wakes_its_call_and_none_makes_it_poll(form, seed):
    rng, looks = random.Random(seed), []
    plan = [
        (rng.choice(["payment", "stage"]), f"value-{rng.randrange(5)}", rng.choice([None, "once", "retry"]))
        for _ in range(8)
    ]

    @form.durable("checkout")
    async def checkout(steps):
        for number, (name, value, kind) in enumerate(plan):
            steps.label(name, value)
            if kind:
                await resolved(getattr(steps, kind)("book", str, id=number))
        await resolved(steps.retry("paid", lambda *_: looks.append(1) or raising(Later(HOUR))()))

    fails(Pending, checkout)
    until("it has looked once more", lambda: form.finish_due() or len(looks) == 2)
    assert (form.finish_due(), len(looks)) == (0, 2)
    for name, value in {(name, value) for name, value, _ in plan}:
        before = len(looks)
        assert fails(Pending, checkout.result).retry_after_ms > 600_000
        assert form.wake(**{name: value}) == 1
        until("it has looked", lambda before=before: form.finish_due() or len(looks) == before + 1)
    assert form.wake(other=plan[0][1]) == 0


def test_a_call_with_too_many_label_values_warns_and_does_not_poll(client, caplog):
    @client.durable("checkout")
    def checkout(steps):
        for number in range(VALUES_MAX + 2):
            steps.label("payment", number)
        steps.retry("paid", raising(Later(HOUR)))

    fails(Pending, checkout)
    until("it sleeps", lambda: fails(Pending, checkout).retry_after_ms > 600_000)
    assert "a wake may miss" in caplog.text
    assert [client.wake(payment=number) for number in (0, VALUES_MAX - 1, VALUES_MAX)] == [1, 1, 0]


def test_finished_records_hide_no_call_from_a_wake(client):
    def batch(verb, bodies):
        return [one[verb] for one in client.records.call("/v1/batch", {"items": [{verb: b} for b in bodies]})["items"]]

    for first in range(0, 2100, 210):
        records = [{"tenant": client.tenant, "operation": "buy", "key": f"k{first + n}"} for n in range(210)]
        grants = batch("claim", [{"record": one, "request": 1, "labels": {"quantity": "1"}} for one in records])
        owners = [{"record": one, "fence": grant["fence"]} for one, grant in zip(records, grants, strict=True)]
        batch("complete", [{**owner, "outcome": {"status": 200}} for owner in owners])
    paid = []

    @client.durable("checkout")
    def checkout(steps):
        steps.label("order", 1)
        steps.retry("paid", lambda: paid or raising(Later(HOUR))())

    fails(Pending, checkout)
    assert (client.wake(order=1), client.wake(quantity=1)) == (1, 0)
    paid.append(1)
    until("it has finished", client.finish_due)
    assert client.wake(order=1) == 0


@pytest.mark.parametrize("delay_s", [600, 1_800_000_000])
@pytest.mark.parametrize("has_acted", [False, True])
@pytest.mark.parametrize("kind", ["once", "retry"])
def test_no_retry_reaches_a_provider_before_its_pause_is_over_or_a_wake_ends_it(client, kind, has_acted, delay_s):
    requests = []

    def send():
        requests.append(1)
        return raising(NoEffect("rate limited", retry_after=delay_s))() if len(requests) < 3 else "sent"

    @client.durable("checkout")
    def checkout(steps):
        if has_acted:
            steps.once("reserve", str)
        return getattr(steps, kind)("send", send)

    for count in (1, 2):
        for error in (fails(Pending, checkout), fails(Pending, checkout), fails(Pending, checkout.result)):
            told_s = int(semel.http_answer(error).headers["retry-after"])
            assert error.accepted and 500 < told_s <= delay_s
        assert (client.finish_due(), len(requests), client.status("checkout", **ANN).activity) == (0, count, "queued")
        assert client.wake("checkout", ANN["key"], principal=ANN["principal"]) == 1
    assert checkout(**ANN) == "sent"


def test_later_attempts_go_past_an_optional_step_whose_provider_has_asked_for_a_pause(client):
    mails, errors = [], [OSError()]

    @client.durable("checkout")
    def checkout(steps):
        steps.once("mail", lambda: mails.append(1) or raising(NoEffect("429", retry_after=600))(), optional=True)
        return raising(errors.pop())() if errors else "done"

    fails(Pending, checkout)
    assert (checkout(**ANN), client.finish_due(), mails) == ("done", 0, [1])
    client.wake("checkout", ANN["key"], principal=ANN["principal"])
    until("it is tried again", lambda: client.finish_due() or len(mails) == 2)


def test_data_that_the_store_cannot_take_holds_its_call_and_says_why(client):
    data = []
    for _ in range(65):
        data = [data]
    checkout = client.durable("checkout")(lambda steps: steps.retry("paid", lambda: raising(Later(HOUR, data))()))
    assert fails(Pending, checkout).held == "code"
    [call] = client.records.list(operation="checkout")
    assert "Later" in call["reason"] and "64" in call["reason"]


def test_a_call_whose_only_worker_lacks_the_context_hook_is_held_until_one_has_it(client):
    class Hook:
        def capture(self):
            return "de"

        def restore(self, language):
            return contextlib.nullcontext()

    client.durable("checkout")(lambda steps: "wrong")
    client.start_worker()
    with semel.Client(context=Hook()) as other:
        checkout = other.durable("checkout")(lambda steps: "done")
        checkout.start(**ANN)
        assert client.status("checkout", **ANN).activity == "queued"
        until("it is held", lambda: client.status("checkout", **ANN).held == "unsupported")
        query = {"tenant": client.tenant, "needs_person": True}
        assert [one["held"] for one in client.records.call("/v1/list", query)["records"]] == ["unsupported"]
        assert (other.finish_due(), checkout.result(**ANN)) == (1, "done")


@pytest.mark.slow
def test_calls_that_always_fail_do_not_starve_those_that_have_failed_once(client):
    tries, finished = Counter(), set()

    @client.durable("checkout")
    def checkout(steps, number: int):
        tries[number] += 1
        steps.retry("read", lambda: raising(OSError())() if number % 31 or tries[number] == 1 else None)
        finished.add(number)

    for number in range(310):
        checkout.start(number, key=f"k{number}", principal="ann")
    client.start_worker()
    until("all have been tried", lambda: len(tries) == 310)
    began = time.monotonic()
    until("the ten have finished", lambda: len(finished) == 10)
    print(f"the ten have waited {time.monotonic() - began:.0f} s, and there were {tries.total()} attempts")
    assert tries.total() < 3 * 310, "the others are still paced"


@pytest.mark.slow
@pytest.mark.parametrize("lapsed", [["slow"], ["slow", "healthy"]])
def test_lapsed_calls_of_a_slow_function_do_not_hold_up_another(client, lapsed):
    done = Counter()

    def define(name, takes_s):
        return client.durable(name)(
            lambda steps: steps.retry("work", lambda: time.sleep(takes_s) or done.update([name]))
        )

    for function, count in [(define("slow", 2.4), 300), (define("healthy", 0), 100)]:
        for number in range(count):
            function.start(key=f"k{number}", principal="ann")
    # Workers take them and die.
    for name in lapsed:
        claims = [
            {"record": call["record"], "fingerprints": call["fingerprints"], "lease_ms": 1000}
            | {"steps": True, "durable": True, "resumes": True}
            for call in client.records.list(operation=name)
        ]
        assert {client.records.call("/v1/claim", claim)["answer"] for claim in claims} == {"new"}
    until("the leases have ended", lambda: not list(client.records.list(state="in_progress")))
    began = time.monotonic()
    client.start_worker()
    until("the healthy ones have finished", lambda: done["healthy"] == 100)
    print(f"they have taken {time.monotonic() - began:.0f} s, beside {done['slow']} slow ones")
