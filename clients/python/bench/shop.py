"""The FastAPI application with `def` routes and psycopg that benches/routes/run measures."""

import json
import os
from typing import Annotated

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
from psycopg import RawCursor
from psycopg_pool import ConnectionPool
from semel.fastapi import idempotent, install

User = Annotated[str, Depends(current_user)]

pool = ConnectionPool(
    os.environ["POSTGRES_URL"],
    max_size=POOL_CONNECTIONS,
    kwargs={"autocommit": True, "cursor_factory": RawCursor},
    open=True,
)
without_semel, with_semel = FastAPI(), FastAPI()
install(with_semel, semel.Client())


@without_semel.post("/plain", response_model=None)
def unprotected(cart: Cart, user: User) -> Purchase:
    return checkout(cart)


@without_semel.post("/table", response_model=None)
def with_key_table(cart: Cart, user: User, idempotency_key: FromHeader) -> Purchase:
    row = (user, idempotency_key, cart.fingerprint())
    with pool.connection() as db:
        if not db.execute(INSERT_KEY, row).rowcount:
            if stored := db.execute(READ_RESPONSE, row).fetchone():
                return Purchase(json.loads(stored[0]))
            raise HTTPException(409)
    purchase = checkout(cart)
    with pool.connection() as db:
        db.execute(STORE_RESPONSE, (json.dumps(purchase), user, idempotency_key))
    return purchase


@with_semel.post("/claim", response_model=None)
@idempotent(principal=Depends(current_user))
def with_claim(cart: Cart, user: User) -> Purchase:
    return checkout(cart)


@with_semel.post("/steps", response_model=None)
@idempotent(principal=Depends(current_user), steps=True)
def with_steps(cart: Cart, user: User, steps: semel.Steps) -> Purchase:
    order = steps.resend("order", lambda _: effect(), within=RESEND_WINDOW)
    charge = steps.resend("charge", lambda _: effect(), within=RESEND_WINDOW)
    mail = steps.once("mail", effect)
    return {"item": cart.item, "order": order, "charge": charge, "mail": mail}


if __name__ == "__main__":
    serve(without_semel, with_semel)
