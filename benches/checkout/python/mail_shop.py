"""One mail through each way into Semel, and behind a table of keys. features.py describes the routes."""

import hashlib
from collections.abc import Awaitable, Callable, Coroutine
from typing import Any

import semel
import shop
from fastapi import Depends, FastAPI, HTTPException
from semel.fastapi import idempotent, install
from semel.imports import import_rows
from shop import FromHeader, Order, Purchase

CREATE_KEYS = "CREATE TABLE IF NOT EXISTS keys (key text PRIMARY KEY, request bytea NOT NULL, mail integer)"
CLAIM_KEY = "INSERT INTO keys (key, request) VALUES (%s, %s) ON CONFLICT DO NOTHING"
COMPLETE_KEY = "UPDATE keys SET mail = %s WHERE key = %s"
READ_KEY = "SELECT mail FROM keys WHERE key = %s AND request = %s AND mail IS NOT NULL"

app = FastAPI()


async def current_user() -> str:
    return "anonymous"


protect = idempotent(principal=Depends(current_user), required=True)


def digest(order: Order) -> bytes:
    return hashlib.sha256(order.model_dump_json().encode()).digest()


def replay(row: tuple[int] | None) -> int:
    if not row:
        raise HTTPException(409)
    return row[0]


def set_up() -> None:
    shop.pool.open(wait=True)
    with shop.pool.connection() as db:
        db.execute(CREATE_KEYS)
    client = semel.Client()

    def send(order: Order) -> int:
        return shop.post("/mails", order.id)

    def route(name: str, call: Callable[[Order, str], int]) -> None:
        def handle(order: Order, idempotency_key: FromHeader) -> Purchase:
            return {"mail": call(order, idempotency_key)}

        app.post(f"/{name}", response_model=None)(protect(handle) if name == "middleware" else handle)

    def durable(name: str, body: Callable[[semel.Steps, Order], int]) -> None:
        function = client.durable(name)(body)
        route(name, lambda order, key: function(order, key=key, principal="anonymous"))

    def one_step(steps: semel.Steps, order: Order) -> int:
        return steps.once("mail", lambda: send(order))

    def many_steps(steps: semel.Steps, order: Order) -> int:
        for item in order.items:
            steps.once(item.sku, lambda: None)
        return one_step(steps, order)

    def each(steps: semel.Steps, order: Order) -> int:
        steps.each("items", lambda item, key: None, order.items, id=lambda item: item.sku)
        return one_step(steps, order)

    def with_import(order: Order, _: str) -> int:
        report = import_rows(client, "row", order.items, lambda *_: None, key=lambda item: f"{order.id} {item.sku}")
        assert report.imported == len(order.items), report
        return send(order)

    def with_table(order: Order, key: str) -> int:
        with shop.pool.connection() as db:
            if not db.execute(CLAIM_KEY, [key, digest(order)]).rowcount:
                return replay(db.execute(READ_KEY, [key, digest(order)]).fetchone())
            db.execute(COMPLETE_KEY, [mail := send(order), key])
            return mail

    route("plain", lambda order, _: send(order))
    route("middleware", lambda order, _: send(order))
    route("run", lambda order, key: client.run("run", key, lambda _: send(order), request=order).value)
    route("table", with_table)
    route("import", with_import)
    durable("durable", one_step)
    durable("steps", many_steps)
    durable("each", each)
    install(app, client)
    client.start_worker()


async def set_up_async() -> None:
    await shop.async_pool.open(wait=True)
    async with shop.async_pool.connection() as db:
        await db.execute(CREATE_KEYS)
    client = semel.AsyncClient()

    async def send(order: Order) -> int:
        return await shop.post_async("/mails", order.id)

    async def nothing(*_: object) -> None:
        pass

    def route(name: str, call: Callable[[Order, str], Awaitable[int]]) -> None:
        async def handle(order: Order, idempotency_key: FromHeader) -> Purchase:
            return {"mail": await call(order, idempotency_key)}

        app.post(f"/{name}", response_model=None)(protect(handle) if name == "middleware" else handle)

    def durable(name: str, body: Callable[[semel.AsyncSteps, Order], Coroutine[Any, Any, int]]) -> None:
        function = client.durable(name)(body)
        route(name, lambda order, key: function(order, key=key, principal="anonymous"))

    async def one_step(steps: semel.AsyncSteps, order: Order) -> int:
        return int(await steps.once("mail", lambda: send(order)))

    async def many_steps(steps: semel.AsyncSteps, order: Order) -> int:
        for item in order.items:
            await steps.once(item.sku, nothing)
        return await one_step(steps, order)

    async def each(steps: semel.AsyncSteps, order: Order) -> int:
        await steps.each("items", nothing, order.items, id=lambda item: item.sku)
        return await one_step(steps, order)

    async def with_run(order: Order, key: str) -> int:
        return int((await client.run("run", key, lambda _: send(order), request=order)).value)

    async def with_table(order: Order, key: str) -> int:
        async with shop.async_pool.connection() as db:
            if not (await db.execute(CLAIM_KEY, [key, digest(order)])).rowcount:
                return replay(await (await db.execute(READ_KEY, [key, digest(order)])).fetchone())
            await db.execute(COMPLETE_KEY, [mail := await send(order), key])
            return mail

    route("plain", lambda order, _: send(order))
    route("middleware", lambda order, _: send(order))
    route("run", with_run)
    route("table", with_table)
    durable("durable", one_step)
    durable("steps", many_steps)
    durable("each", each)
    install(app, client)
    client.start_worker()


shop.serve({shop.PORT: app}, set_up, set_up_async)
