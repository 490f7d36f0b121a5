"""The FastAPI application with `async def` routes and asyncpg that benches/routes/run measures."""

import json
import os
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Annotated

import asyncpg
import semel
from checkout import (
    INSERT_KEY,
    POOL_CONNECTIONS,
    READ_RESPONSE,
    RESEND_WINDOW,
    STORE_RESPONSE,
    Cart,
    FromHeader,
    Purchase,
    checkout,
    current_user,
    effect,
    serve,
)
from fastapi import Depends, FastAPI, HTTPException
from semel.fastapi import idempotent, install


async def async_user(authorization: FromHeader = "") -> str:
    return current_user(authorization)


async def async_effect() -> int:
    return effect()


@asynccontextmanager
async def with_pool(app: FastAPI) -> AsyncIterator[None]:
    async with asyncpg.create_pool(os.environ["POSTGRES_URL"], max_size=POOL_CONNECTIONS) as app.state.pool:
        yield


User = Annotated[str, Depends(async_user)]

without_semel, with_semel = FastAPI(lifespan=with_pool), FastAPI()
install(with_semel, semel.AsyncClient())


@without_semel.post("/plain", response_model=None)
async def unprotected(cart: Cart, user: User) -> Purchase:
    return checkout(cart)


@without_semel.post("/table", response_model=None)
async def with_key_table(cart: Cart, user: User, idempotency_key: FromHeader) -> Purchase:
    pool, row = without_semel.state.pool, (user, idempotency_key, cart.fingerprint())
    if await pool.execute(INSERT_KEY, *row) == "INSERT 0 0":
        if stored := await pool.fetchval(READ_RESPONSE, *row):
            return Purchase(json.loads(stored))
        raise HTTPException(409)
    purchase = checkout(cart)
    await pool.execute(STORE_RESPONSE, json.dumps(purchase), user, idempotency_key)
    return purchase


@with_semel.post("/claim", response_model=None)
@idempotent(principal=Depends(async_user))
async def with_claim(cart: Cart, user: User) -> Purchase:
    return checkout(cart)


@with_semel.post("/steps", response_model=None)
@idempotent(principal=Depends(async_user), steps=True)
async def with_steps(cart: Cart, user: User, steps: semel.AsyncSteps) -> Purchase:
    order = await steps.resend("order", lambda _: async_effect(), within=RESEND_WINDOW)
    charge = await steps.resend("charge", lambda _: async_effect(), within=RESEND_WINDOW)
    mail = await steps.once("mail", async_effect)
    return {"item": cart.item, "order": order, "charge": charge, "mail": mail}


if __name__ == "__main__":
    serve(without_semel, with_semel)
