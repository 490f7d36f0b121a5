"""One checkout for the last release and main, blocking or async. Prints each effect and answer as a line of JSON.

    rolling.py FORM ACTION KEY...      ACTION is `start`, `retry` or `work`.

A key is `FINISHER-PARCEL-FAULT-POINT`. With `start`, its call fails at that point, or stays there until it is killed.
"""

import asyncio
import dataclasses
import datetime
import functools
import inspect
import json
import os
import sys
import threading
import uuid
from concurrent.futures import ThreadPoolExecutor
from decimal import Decimal

import pydantic
import semel
from semel.receipts import AsyncPsycopg, AsyncReceipts, Psycopg, Receipts

FORM, ACTION, *KEYS = sys.argv[1:]
IS_ASYNC, URL = FORM == "async", os.environ["DATABASE_URL"]
blocking = semel.Client()
client = semel.AsyncClient(blocking) if IS_ASYNC else blocking
receipts = AsyncReceipts(client, AsyncPsycopg(URL)) if IS_ASYNC else Receipts(client, Psycopg(URL))


class Cart(pydantic.BaseModel):
    items: set[str]
    day: datetime.date
    provider: str = "a"


@dataclasses.dataclass
class Quote:
    id: uuid.UUID
    price: Decimal


def say(*parts):
    os.write(1, f"{json.dumps(parts)}\n".encode())


async def done(value):
    return await value if inspect.isawaitable(value) else value


def in_form(function):
    """For the blocking client, a plain function: nothing that it awaits suspends it."""

    def plain(*args, **kwargs):
        try:
            function(*args, **kwargs).send(None)
        except StopIteration as end:
            return end.value
        raise AssertionError("it was suspended")

    plain.__annotations__, plain.__signature__ = function.__annotations__, inspect.signature(function)
    return function if IS_ASYNC else plain


async def side_by_side(function, items):
    if IS_ASYNC:
        return await asyncio.gather(*map(function, items))
    with ThreadPoolExecutor(len(items)) as pool:
        return list(pool.map(function, items))


async def reach(case, point, error=OSError):
    if ACTION == "start" and case.endswith(f"-fail-{point}"):
        raise error("a fault of the test")
    if ACTION == "start" and case.endswith(f"-kill-{point}"):
        say(case, "answer", "stuck")
        await done((asyncio if IS_ASYNC else threading).Event().wait())


@in_form
async def get_quote(case, point) -> Quote:
    await reach(case, point)
    return Quote(uuid.uuid4(), Decimal("1.10"))


@in_form
async def save(case, point, quote, db) -> Quote:
    await done(db.execute("INSERT INTO saved VALUES (%s, %s, %s)", (case, point, str(quote.id))))
    await reach(case, point)
    return quote


@in_form
async def send(case, point, data, key):
    say(case, point, [str(data), key])
    await reach(case, point)
    return point


@in_form
async def act(case, point, data):
    await reach(case, point, semel.NoEffect)
    say(case, point, [str(data)])
    if point == "ship" and "-declined-" in case:
        raise semel.Declined({"left": 0})
    return point


@client.durable("pay")
@in_form
async def pay(steps, case: str, quote: Quote) -> Decimal:
    await done(steps.resend("charge", functools.partial(send, case, "charge", quote.id), within=3600))
    await done(steps.once("invoice", functools.partial(act, case, "invoice", quote.id)))
    return quote.price * 2


@client.durable("checkout")
@in_form
async def checkout(steps, case: str, cart: Cart) -> tuple[Decimal, datetime.date, list[str]]:
    def at(function, point):
        return functools.partial(function, case, point, quote if function is save else quote.id)

    quote = await done(steps.retry("quote", functools.partial(get_quote, case, "quote")))
    await done(steps.resend("reserve", at(send, "reserve"), within=3600))
    assert await done(steps.transaction("order", receipts, at(save, "order"))) == quote
    total = await done(pay(case, quote, key=case, principal="ann"))
    await done(steps.retry("rate", functools.partial(get_quote, case, "rate")))
    items = await side_by_side(lambda one: steps.resend("pack", at(send, one), id=one, within=3600), sorted(cart.items))
    try:
        await done(steps.once("ship", at(act, "ship")))
    except semel.Declined:
        await done(steps.transaction("undo", receipts, at(save, "undo")))
        raise
    await done(steps.once("mail", at(act, "mail"), optional=True))
    await reach(case, "end")
    return total, cart.day, [cart.provider, *items]


@in_form
async def call(case):
    cart = Cart(items={"tea", "cup", "pot"}, day=datetime.date(2026, 1, 2))
    while True:
        try:
            return say(case, "answer", repr(await done(checkout(case, cart, key=case, principal="ann"))))
        except semel.Declined as refusal:
            return say(case, "answer", refusal.data)
        except semel.Pending as error:
            if ACTION == "start" or error.held:
                return say(case, "answer", f"held: {error}" if error.held else "pending")
        await done(asyncio.sleep(0.2) if IS_ASYNC else threading.Event().wait(0.2))


@in_form
async def main():
    if ACTION == "start":
        await done(receipts.create_table())
    if ACTION == "work":
        client.start_worker()
    else:
        await side_by_side(call, KEYS)
    await done((asyncio if IS_ASYNC else threading).Event().wait())


asyncio.run(main()) if IS_ASYNC else main()
