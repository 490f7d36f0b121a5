"""Calls inside calls and calls that are given up, with the Python SDK and a node whose clock moves on by days."""

import hashlib
import json
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest
import semel
from kit import Sandbox, need, start_dev, until

NESTED_CALLS_MAX = 32
#: More than the 64 that one call wakes, and than one page of its links.
OUTER_CALLS = 70


def record(operation: str, key: str) -> dict[str, str]:
    return {"operation": operation, "key": key, "principal": hashlib.sha256(b"ann").hexdigest()}


class Shop:
    def __init__(self, box: Sandbox) -> None:
        self.box, self.node = box, start_dev(box, confirms_time=True)
        self.client = semel.Client(self.node.url)
        self.effects: Counter[object] = Counter()
        #: The effects whose provider refuses to start.
        self.closed: set[object] = set()

    def act(self, what: object) -> str:
        if what in self.closed:
            raise semel.NoEffect("closed")
        self.effects[what] += 1
        return "done"

    def go_to_day(self, day: int) -> None:
        library = need(next(Path("/usr/lib").glob("*/faketime/libfaketime.so.1"), None), "libfaketime")
        self.node.stop().start(LD_PRELOAD=str(library), FAKETIME=f"+{day}d", DONT_FAKE_MONOTONIC="1").wait_ready()

    def semel(self, *arguments: str, status: int | None = 0) -> Any:
        return self.box.run(*arguments, f"--endpoint={self.node.url}", status=status)

    def get(self, operation: str, key: str) -> Any:
        return self.node.api("get", {"record": record(operation, key)})

    def steer(self, verb: str, operation: str, key: str) -> None:
        assert "code" not in self.node.api(verb, {"record": record(operation, key), "reason": "test"})

    def finish(self, operation: str, *keys: str) -> None:
        def are_done() -> bool:
            self.client.finish_due()
            return all(self.get(operation, key).get("state") == "completed" for key in keys)

        until(are_done, f"the calls of {operation} to finish")


@pytest.fixture
def shop(box: Sandbox) -> Iterator[Shop]:
    shop = Shop(box)
    yield shop
    shop.client.close()


@pytest.mark.parametrize(("day", "orders"), [(2, 1), (31, 1), (31, OUTER_CALLS)])
def test_a_parcel_ships_once_however_long_its_order_is_held(shop: Shop, day: int, orders: int) -> None:
    @shop.client.durable("ship")
    def ship(steps: semel.Steps) -> str:
        steps.once("pack", lambda: shop.act("pack"))
        return steps.once("send", lambda: shop.act("send"))

    @shop.client.durable("fulfil")
    def fulfil(steps: semel.Steps) -> str:
        return ship(key="parcel", principal="ann")

    @shop.client.durable("order")
    def order(steps: semel.Steps, is_deep: bool) -> str:
        return (fulfil if is_deep else ship)(key="parcel", principal="ann")

    shop.closed, keys = {"send"}, [f"order-{number}" for number in range(orders)]
    with pytest.raises(semel.Pending):
        order(True, key=keys[0], principal="ann")

    def is_pending(key: str) -> bool:
        # So many callers can keep a busy node from answering in time, and a caller then tries again.
        with pytest.raises((semel.Pending, semel.TimedOut, semel.Lost)) as raised:
            order(False, key=key, principal="ann")
        return isinstance(raised.value, semel.Pending)

    # Side by side, because each of them waits a few seconds for the inner call.
    with ThreadPoolExecutor(orders) as pool:
        list(pool.map(lambda key: until(lambda: is_pending(key), f"{key} to be pending"), keys[1:]))
    for key in keys:
        shop.steer("stop", "order", key)
    shop.closed.clear()
    shop.steer("continue", "ship", "parcel")
    shop.finish("ship", "parcel")

    # The first order's own inner call ends only after the first jump, and that order goes on last.
    shop.go_to_day(day)
    refusal = shop.node.api("forget", {"record": record("ship", "parcel")})
    shop.steer("continue", "fulfil", "parcel")
    shop.finish("fulfil", "parcel")
    for turn, some in enumerate([keys[1:-1], keys[1:][-1:], keys[:1]], 2):
        shop.go_to_day(turn * day)
        for key in some:
            shop.steer("continue", "order", key)
        shop.finish("order", *some)
    assert shop.effects == {"pack": 1, "send": 1}
    assert "still needs its result" in refusal["detail"]
    assert order(True, key=keys[0], principal="ann") == "done"

    # A stop of up to three days needs no confirmation, and so lengthens the evidence windows.
    unconfirmed_days = 4 * day if day <= 3 else 0
    shop.go_to_day(4 * day + 31 + unconfirmed_days)
    assert [shop.get(name, "parcel").get("code") for name in ("ship", "fulfil")] == ["not_found"] * 2


def test_a_function_that_calls_itself_ends_at_the_limit(shop: Shop) -> None:
    @shop.client.durable("page")
    def page(steps: semel.Steps, number: int, last: int) -> str:
        if number < last:
            page(number + 1, last, key=f"{last}-{number + 1}", principal="ann")
        return steps.once("import", lambda: shop.act(number))

    with pytest.raises(Exception, match=f"nested at most {NESTED_CALLS_MAX} deep"):
        page(1, NESTED_CALLS_MAX + 1, key="too-deep", principal="ann")
    assert not shop.effects
    assert page(1, NESTED_CALLS_MAX, key="deep", principal="ann") == "done"
    assert list(shop.effects.values()) == [1] * NESTED_CALLS_MAX


def test_a_wide_call_shows_each_of_its_waiting_and_held_inner_calls(shop: Shop) -> None:
    def wait() -> None:
        raise semel.Later(3600)

    @shop.client.durable("item")
    def item(steps: semel.Steps) -> None:
        steps.retry("wait", wait)

    @shop.client.durable("batch")
    def batch(steps: semel.Steps) -> None:
        steps.map(lambda number: item(key=f"item-{number}", principal="ann"), range(20), limit=20)

    def held() -> set[str]:
        return {one["record"]["key"] for one in shop.node.api("list", {"needs_person": True})["records"]}

    with pytest.raises(semel.Pending):
        batch(key="wide", principal="ann")
    call = shop.get("batch", "wide")
    assert ({step["call"]["key"] for step in call["steps"]}, held()) == ({f"item-{n}" for n in range(20)}, set())
    assert len(call["waiting"]["steps"]) == 20
    shop.steer("stop", "item", "item-7")
    assert (shop.get("batch", "wide")["held"], held()) == ("inner_call", {"wide", "item-7"})
    shop.steer("continue", "item", "item-7")
    assert (shop.get("batch", "wide").get("held"), held()) == (None, set())


@pytest.mark.parametrize(("kind", "day"), [("once", 0), ("retry", 0), ("once", 31)])
def test_a_step_without_effect_can_be_declined_so_that_the_refund_runs(shop: Shop, kind: str, day: int) -> None:
    @shop.client.durable("checkout")
    def checkout(steps: semel.Steps) -> str:
        steps.label("order", 7)
        steps.once("charge", lambda: shop.act("charge"))
        try:
            return str(getattr(steps, kind)("ship", lambda: shop.act("ship")))
        except semel.Declined:
            steps.once("refund", lambda: shop.act("refund"))
            raise

    shop.closed = {"ship"}
    with pytest.raises(semel.Pending):
        checkout(key="cart", principal="ann")
    # A `retry` step has a record only from the second attempt on.
    with suppress(semel.Pending):
        checkout(key="cart", principal="ann")
    assert [step["record"]["operation"] for step in shop.get("checkout", "cart")["steps"]] == ["charge"]
    shop.semel("stop", "order=7", "--reason=the carrier has closed")
    if day:
        shop.go_to_day(day)
    [step] = [step for step in shop.get("checkout", "cart")["steps"] if step["record"]["operation"] == "ship"]
    assert step["actions"] == ["completed", "declined"]
    shop.semel("resolve", "order=7", "--step=ship", f"--declined={json.dumps('closed')}", "--evidence=it never left")
    shop.semel("continue", "order=7", "--reason=refund it")
    shop.closed.clear()
    shop.finish("checkout", "cart")
    assert shop.effects == {"charge": 1, "refund": 1}
    with pytest.raises(semel.Declined):
        checkout(key="cart", principal="ann")
