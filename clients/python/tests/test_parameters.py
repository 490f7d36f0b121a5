"""A function's parameters are checked before its claim, and its annotations need not exist at run time."""

import asyncio
import functools
from typing import TYPE_CHECKING

import pytest
import semel
from semel.consumer import consume, consume_async
from semel.imports import import_rows

if TYPE_CHECKING:
    from shop import User


def none() -> User:
    return 1


def one(_: User) -> User:
    return 1


def two(_: User, __: User) -> User:
    return 1


def in_step(step):
    def call(client, receipts, function):
        def body(steps: semel.Steps) -> User:
            step(steps, receipts, function)

        return client.durable(function.__name__)(body)(key="k", principal="ann")

    return call


def in_loop(call):
    async def main(client, function):
        async with semel.AsyncClient(client) as runner:
            return await call(runner, function)

    return lambda client, _, function: asyncio.run(main(client, function))


#: How each entry point is called, and the function that fits it.
ENTRIES = {
    "run": (lambda client, _, f: client.run("op", "k", f, request=1), one),
    "async run": (in_loop(lambda client, f: client.run("op", "k", f, request=1)), one),
    "consume": (lambda client, _, f: consume(client, "op", "k", f, request=1), one),
    "async consume": (in_loop(lambda client, f: consume_async(client, "op", "k", f, request=1)), one),
    "consume with a receipt": (lambda _, receipts, f: consume(receipts, "op", "k", f, request=1), two),
    "receipt": (lambda _, receipts, f: receipts.run("op", "k", f, request=1), two),
    "import": (lambda client, _, f: import_rows(client, "op", ["k"], f, key=str), two),
    "import with receipts": (lambda _, receipts, f: receipts.import_batches("op", ["k"], f, key=str), two),
    "once": (in_step(lambda steps, _, f: steps.once("a", f)), none),
    "retry": (in_step(lambda steps, _, f: steps.retry("a", f)), none),
    "resend": (in_step(lambda steps, _, f: steps.resend("a", f, within=3600)), one),
    "transaction": (in_step(lambda steps, receipts, f: steps.transaction("a", receipts, f)), one),
    "each": (in_step(lambda steps, _, f: steps.each("a", f, ["k"], id=str)), two),
    "check": (in_step(lambda steps, _, f: steps.once("a", none, check=f, settles_after=1)), one),
}


@pytest.mark.parametrize("entry", ENTRIES)
def test_only_a_function_that_fits_is_claimed(client, receipts, entry):
    call, fitting = ENTRIES[entry]
    for wrong in {none, one, two} - {fitting, *[none] * (entry == "check")}:
        pytest.raises(semel.ConfigurationError, call, client, receipts, wrong)
    assert not list(client.records.list())
    call(client, receipts, fitting)
    assert {record["state"] for record in client.records.list()} == {"completed"}


def test_a_decorator_may_supply_a_parameter(client):
    assert client.run("op", "k", functools.wraps(two)(lambda claim: two(claim, "db")), request=1).value == 1
