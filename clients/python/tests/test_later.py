"""Outcomes that arrive later: checks, `Later`, `wake`, `start` and `result`."""

import asyncio
import contextlib
import json
import pickle
import time
from datetime import timedelta
from decimal import Decimal

import pytest
import semel
from semel import ConfigurationError, Declined, Found, Later, NoEffect, NotFound, Pending, Refused
from semel._attempt.driver import Driver
from semel._transport.bridge import resolved

from .effects import Effects
from .node import until
from .support import must_not_run, raising
from .test_call_rules import finish
from .test_durable import ANN, fails
from .test_side_by_side import call

DAY = timedelta(days=1)


def waiting_for(paid):
    return lambda *_: paid[0] if paid else raising(Later(DAY, {"redirect": "/3ds"}))()


@pytest.mark.parametrize("way", ["label", "key", "retry"])
def test_a_waiting_call_shows_its_data_and_goes_on_when_it_is_woken(form, way):
    effects, paid = Effects(), []

    @form.durable("checkout")
    async def checkout(steps):
        steps.label("intent", "pi_1")
        await resolved(steps.once("charge", effects("charge")))
        amount = await resolved(steps.retry("paid", waiting_for(paid)))
        await resolved(steps.once("ship", effects("ship")))
        return amount

    error = pickle.loads(pickle.dumps(fails(Pending, checkout)))
    assert (error.accepted, error.held, error.data) == (True, None, {"redirect": "/3ds"})
    assert json.loads(semel.http_answer(error).body)["data"] == fails(Pending, checkout.result).data == error.data
    status = form.status("checkout", **ANN)
    assert (status.activity, status.held, status.data) == ("waiting", None, error.data)
    assert (status.waits_until, status.steps[0]) == (error.waits_until, ("charge", "completed"))
    assert (form.finish_due(), form.wake(intent="pi_2"), form.wake(intent=None)) == (0, 0, 0)
    assert checkout.start(**ANN) is None
    paid.append("1.50")
    if way == "retry":

        def retry():
            with contextlib.suppress(Pending):
                return checkout(**ANN)

        until("a retry has finished it", retry)
    else:
        assert (form.wake(intent="pi_1") if way == "label" else form.wake("checkout", "k", principal="ann")) == 1
        assert form.finish_due() == 1
    assert (checkout.result(**ANN), effects) == ("1.50", ["charge", "ship"])


def test_a_waiting_call_without_effects_is_not_cancelled_and_another_user_learns_nothing(form):
    paid = []
    checkout = form.durable("checkout")(lambda steps: steps.retry("paid", waiting_for(paid)))
    fails(Pending, checkout)
    assert form.cancel("checkout", **ANN).state != "cancelled"
    for _ in ("while it waits", "when it has ended"):
        unknown = fails(Refused, checkout.result, principal="bob")
        assert (unknown.code, semel.http_answer(unknown).status, semel.grpc_status(unknown).code) == (
            "not_found",
            404,
            5,
        )
        assert semel.http_answer(unknown).headers["semel-error"] == "not_found"
        assert semel.grpc_status(unknown).message.startswith("not_found: ")
        assert form.wake("checkout", "k", principal="bob") == 0
        assert form.status("checkout", "k", principal="bob").data is None
        paid.append("yes")
        form.wake("checkout", "k", principal="ann")
        finish(form, "checkout")


def test_a_wait_ends_by_itself(form):
    looks = []

    def paid():
        looks.append(time.monotonic())
        if len(looks) == 1:
            raise Later(1.5)

    fails(Pending, form.durable("checkout")(lambda steps: steps.retry("paid", paid)))
    finish(form, "checkout")
    assert len(looks) == 2 and looks[1] >= looks[0] + 1.5


def test_a_wake_during_the_attempt_is_not_lost(form, client):
    woken = []

    def paid():
        if not woken:
            woken.append(client.wake("checkout", "k", principal="ann"))
            raise Later(DAY)

    fails(Pending, form.durable("checkout")(lambda steps: steps.retry("paid", paid)))
    assert (woken, form.finish_due()) == ([1], 1)


def test_a_webhook_that_comes_before_its_label_is_not_lost(form, client):
    woken = []

    @form.durable("checkout")
    async def checkout(steps):
        def paid():
            if not woken:
                woken.append(client.wake(intent="pi_1"))
                raise Later(DAY)

        steps.label("intent", "pi_1")
        await resolved(steps.retry("paid", paid))

    fails(Pending, checkout)
    finish(form, "checkout")
    assert woken == [0]


@pytest.mark.parametrize("is_in_step", [False, True])
def test_a_call_waits_with_the_call_inside_it(form, is_in_step):
    paid = []
    pay = form.durable("pay")(lambda steps: steps.retry("paid", waiting_for(paid)))

    @form.durable("checkout")
    def checkout(steps):
        return steps.retry("pay", lambda: pay.inside(**ANN)) if is_in_step else pay.inside(**ANN)

    assert fails(Pending, checkout).data == {"redirect": "/3ds"}
    assert (form.finish_due(), form.status("checkout", **ANN).activity) == (0, "waiting")
    paid.append("yes")
    form.wake("pay", "k", principal="ann")
    until("the outer call follows", lambda: (form.finish_due(), form.status("checkout", **ANN).outcome)[1], 20)
    assert checkout.result(**ANN) == "yes"


def test_a_started_call_runs_once_in_a_worker(form):
    effects = Effects()
    mail = form.durable("mail")(lambda steps: steps.once("send", effects("mail")))
    outer = form.durable("outer")(lambda steps: mail.inside.start(**ANN))
    assert [outer(**ANN), mail.start(**ANN), effects] == [None, None, []]
    assert fails(Pending, mail.result).accepted
    form.start_worker()
    assert [mail.result(**ANN, wait_s=60)] == effects == ["mail"]
    assert mail.start(**ANN) is None


def test_start_compares_arguments_and_result_has_the_functions_type(client):
    @client.durable("pay")
    def pay(steps, amount: Decimal) -> Decimal:
        return amount or raising(Declined("empty"))()

    pay.start(Decimal("1.50"), **ANN)
    pay.start(Decimal(0), key="empty", principal="ann")
    fails(semel.Conflict, pay.start, Decimal(2))
    assert client.finish_due() == 2
    assert (pay.result(**ANN), fails(Declined, pay.result, key="empty").data) == (Decimal("1.50"), "empty")


def failing_once(sent):
    """A step's function whose first request times out. It notes the time and the key of each."""

    def send(*key):
        sent.append((time.monotonic(), *key))
        if len(sent) == 1:
            raise TimeoutError

    return send


def with_check(form, kind, send, check, settles_after):
    options = {"check": check, "settles_after": settles_after, **({"within": 3600} if kind == "resend" else {})}
    return form.durable("order")(lambda steps: getattr(steps, kind)("ship", send, **options))


@pytest.mark.parametrize("kind", ["once", "resend"])
def test_a_check_finds_an_effect_at_once(form, kind):
    sent = []
    order = with_check(form, kind, failing_once(sent), Found, DAY)
    assert fails(Pending, order).held is None
    finish(form, "order")
    assert [one[1:] for one in sent] == [(order(**ANN),) if kind == "resend" else ()]


@pytest.mark.parametrize(("kind", "is_refused"), [("once", False), ("once", True), ("resend", True)])
def test_a_checks_no_counts_only_once_the_step_has_settled(form, client, kind, is_refused):
    sent, asked = [], []

    def check():
        asked.append(time.monotonic())
        client.wake("order", "k", principal="ann")
        return raising(Declined("lost"))() if is_refused else NotFound()

    order = with_check(form, kind, failing_once(sent), check, 3)
    fails(Pending, order)
    finish(form, "order")
    assert (asked[-1] >= sent[0][0] + 3, len(sent)) == (True, 1 if is_refused else 2)
    assert fails(Declined, order).data == "lost" if is_refused else order(**ANN) is None


@pytest.mark.parametrize("settles_after", [0.001, DAY])
def test_within_its_window_a_step_that_is_not_found_is_sent_again_with_its_key(form, settles_after):
    sent, asked = [], []
    order = with_check(form, "resend", failing_once(sent), lambda key: asked.append(key) or NotFound(), settles_after)
    fails(Pending, order)
    finish(form, "order")
    assert [key for _, key in sent] == asked * 2


@pytest.mark.parametrize("check", [lambda: None, lambda: NotFound, raising(NoEffect()), raising(OSError())])
def test_any_other_answer_of_a_check_settles_nothing(form, check):
    sent, asked = [], []
    order = with_check(form, "once", failing_once(sent), lambda: asked.append(1) or check(), 0.001)
    until("it has asked twice", lambda: fails(Pending, order) and len(asked) >= 2)
    assert len(sent) == 1


def test_later_in_a_once_step_leads_to_its_check_which_may_wait_too(form):
    sent, paid = [], []
    order = with_check(form, "once", lambda: sent.append(1) or raising(Later(DAY, "sent"))(), waiting_for(paid), DAY)
    assert fails(Pending, order).data == "sent"
    form.wake("order", "k", principal="ann")
    assert (form.finish_due(), fails(Pending, order.result).data) == (0, {"redirect": "/3ds"})
    paid.append(Found("parcel"))
    form.wake("order", "k", principal="ann")
    assert (form.finish_due(), order.result(**ANN), sent) == (1, "parcel", [1])


def test_a_late_success_that_contradicts_a_check_holds_the_call(form, client, monkeypatch):
    async def never_renew(*_):
        raise Refused({"code": "unavailable", "detail": "the network is cut", "retryable": True})

    def paused():
        until("a check has denied it", lambda: (other.finish_due(), other.status("order", **ANN).data)[1])
        return "first"

    client.records.set_policy({"lease_ms_default": 2000})
    monkeypatch.setattr(Driver, "_send_renewal", never_renew)
    with semel.Client() as other:

        @other.durable("order")
        def take_over(steps):
            steps.once("ship", lambda: "second", check=NotFound, settles_after=0.001)
            steps.retry("paid", waiting_for([]))

        fails(Pending, with_check(form, "once", paused, NotFound, 0.001))
        assert other.wake("order", "k", principal="ann") == 0
        status = other.status("order", **ANN)
        assert (status.activity, status.held, fails(Pending, take_over).held) == ("held", *["contradicted"] * 2)


def test_no_worker_tries_again_before_a_providers_pause_is_over(form):
    tries = []

    def send():
        tries.append(time.monotonic())
        if len(tries) == 1:
            raise NoEffect("rate limited", retry_after="3")

    form.durable("mail")(lambda steps: steps.once("send", send)).start(**ANN)
    finish(form, "mail")
    assert tries[1] >= tries[0] + 3


MISTAKES = {
    "needs settles_after": lambda steps: steps.once("a", must_not_run, check=NotFound),
    "more than 0 seconds": lambda steps: steps.once("a", must_not_run, check=NotFound, settles_after=0),
    "settles_after: .* 28 days": lambda steps: steps.once("a", must_not_run, check=NotFound, settles_after=29 * DAY),
    "only the step's key": lambda steps: steps.once("a", must_not_run, check=lambda a, b: 1, settles_after=1),
    "Later: .* 28 days": lambda steps: steps.retry("a", lambda: Later(28 * DAY + timedelta(seconds=1))),
    "pass an id": lambda steps: steps.retry("a", lambda: Later(1, "x" * 20_000)),
    "must be a JSON value": lambda steps: steps.retry("a", lambda: Later(1, object())),
    "outside a step": raising(Later(1)),
}


@pytest.mark.parametrize("advice", MISTAKES)
def test_a_mistake_names_its_fix_and_loses_no_effect(form, advice):
    effects, rest = Effects(), [MISTAKES[advice]]
    with pytest.raises(ConfigurationError, match=advice):
        form.durable("first")(MISTAKES[advice])(**ANN)

    @form.durable("order")
    async def order(steps):
        await resolved(steps.once("charge", effects("charge")))
        await resolved(rest[0](steps))

    with pytest.raises(Pending, match=advice) as raised:
        order(**ANN)
    assert raised.value.accepted
    rest[0] = lambda steps: steps.retry("a", effects("a"))
    assert (order(**ANN), effects) == (None, ["charge", "a"])


def test_the_longest_wait_with_the_largest_data_is_stored(form):
    data = "\N{EURO SIGN}" + "x" * (16_384 - len(Later(0, "\N{EURO SIGN}")._text.encode()))
    order = form.durable("order")(lambda steps: steps.retry("paid", raising(Later(28 * DAY, data))))
    assert fails(Pending, order).data == fails(Pending, order.result).data == data


@pytest.mark.parametrize("kind", ["once", "resend"])
def test_later_without_a_way_to_go_on_names_its_fix_and_sends_nothing_twice(form, kind):
    sent, window = [], {"within": 3600} if kind == "resend" else {}

    def send(*_):
        sent.append(1)
        raise Later(DAY)

    error = fails(Pending, form.durable("order")(lambda steps: getattr(steps, kind)("ship", send, **window)))
    assert error.held and "give it a check" in str(error)
    with semel.Client() as mended:
        options = {"check": lambda: Found("parcel"), "settles_after": 1, **window}
        order = mended.durable("order")(lambda steps: getattr(steps, kind)("ship", send, **options))
        # A `once` step that was sent without a check still needs a person.
        assert fails(Pending, order).held == "step" if kind == "once" else order(**ANN) == "parcel"
    assert sent == [1]


def test_later_in_a_transaction_names_its_fix(client, receipts):
    order = client.durable("order")(lambda steps: steps.transaction("a", receipts, raising(Later(1))))
    assert "raised Later; wait in a `retry` step" in str(fails(ConfigurationError, order))


@pytest.mark.parametrize("how", ["map", *["group"] * hasattr(asyncio, "TaskGroup")])
def test_a_refusal_abandons_a_waiting_read_for_good(client, how):
    effects, paid = Effects(undo=OSError()), []

    async def order(steps):
        async def part(name):
            await steps.retry(name, waiting_for(paid) if name == "paid" else raising(Declined("sold out")))
            await steps.once("ship", effects("ship"))

        try:
            if how == "group":
                async with asyncio.TaskGroup() as group:
                    for name in ("paid", "stock"):
                        group.create_task(part(name))
            await steps.map(part, ["paid", "stock"])
        except Exception:
            paid.append(True)
            await steps.resend("undo", effects("undo"), within=3600)

    call(client, order, attempts=2)
    assert effects == ["undo"]


def test_the_test_kit_ends_the_wait_of_a_call_inside_a_call(semel_store):
    client, paid = semel_store.client, []
    pay = client.durable("pay")(lambda steps: steps.retry("paid", waiting_for(paid)))
    checkout = client.durable("checkout")(lambda steps: pay(**ANN))
    assert fails(Pending, checkout).data == {"redirect": "/3ds"}
    paid.append("yes")
    semel_store.make_due()
    assert client.finish_due()
    finish(client, "checkout")
    assert checkout.result(**ANN) == "yes"


def test_the_test_kit_ends_the_pause_after_a_failure(semel_store):
    book, found = failing_once([]), lambda: Found(7)
    ship = semel_store.client.durable("ship")(lambda steps: steps.once("book", book, check=found, settles_after=300))
    fails(Pending, ship)
    assert (semel_store.make_due(), semel_store.client.finish_due(), ship.result(**ANN)) == (1, 1, 7)


def test_the_test_kit_settles_a_step_at_once(semel_store):
    sent = []
    order = with_check(semel_store.client, "once", failing_once(sent), NotFound, DAY)
    fails(Pending, order)
    finish(semel_store.client, "order")
    assert len(sent) == 2
