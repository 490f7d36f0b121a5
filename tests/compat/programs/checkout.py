"""Steps, typed requests and a durable function in the Python SDK: `checkout.py PORT`. See ../README.md."""

import contextlib
import os
import sys
import uuid
from dataclasses import dataclass, field
from datetime import timedelta
from urllib.error import HTTPError
from urllib.request import urlopen

import semel
import uvicorn
from fastapi import Depends, FastAPI, Header, Request, Response
from semel.fastapi import idempotent, install
from semel.receipts import Psycopg, Receipts
from semel.resolver import Resolver

client = semel.Client()
receipts = Receipts(client, Psycopg(os.environ["DATABASE_URL"]))
app = FastAPI()
install(app, client)


@dataclass
class Cart:
    name: str
    note: str = ""
    count: int = 0
    tags: list[str] = field(default_factory=list)


def call(cart: Cart, point: str, argument: object = "") -> str:
    try:
        with urlopen(f"{os.environ['PROVIDER_URL']}/{cart.name}/{point}/{argument}") as response:
            return str(response.read().decode())
    except HTTPError as error:
        if error.code == 402:
            raise semel.Declined(error.read().decode()) from error
        raise


def place(cart: Cart, steps: semel.Steps) -> list[str]:
    results = [
        steps.transaction("order", receipts, lambda _: call(cart, "order")),
        steps.resend("charge", lambda key: call(cart, "charge", key), within=timedelta(days=90)),
        steps.once("ship", lambda: call(cart, "parcel"), id=7),
        steps.once("ship", lambda: call(cart, "pallet"), id=("é/😀", uuid.UUID(int=0xAB))),
        steps.once("mail", lambda: call(cart, "mail"), optional=True) or "",
    ]
    steps.label("order", results[0])
    call(cart, "end")
    return results


@client.durable("purchase")
def purchase(steps: semel.Steps, cart: Cart, currency: str = "EUR") -> list[str]:
    price = steps.retry("price", lambda: call(cart, "price"))
    try:
        results = place(cart, steps)
    except semel.Declined:
        steps.transaction("undo", receipts, lambda _: call(cart, "undo"))
        raise
    steps.resend("notify", lambda key: call(cart, "notify", key), within=timedelta(days=90), optional=True)
    return [cart.note, price, *results]


def current_user(x_user: str = Header()) -> str:
    return x_user


@app.post("/route")
@idempotent(principal=Depends(current_user), steps=True, keep_request=True)
def route(cart: Cart, steps: semel.Steps) -> list[str]:
    return place(cart, steps)


@app.post("/carts/{name}/checkout")
@idempotent(principal=Depends(current_user), steps=True, keep_request=True)
def route_with_parameter(name: str, cart: Cart, steps: semel.Steps) -> list[str]:
    return place(cart, steps)


@app.post("/refuse", status_code=410)
@idempotent(principal=Depends(current_user), steps=True)
def refuse(cart: Cart, steps: semel.Steps) -> None:
    with contextlib.suppress(Exception):
        steps.transaction("order", receipts, lambda _: call(cart, "order"))


@app.post("/careless")
@idempotent(principal=Depends(current_user), steps=True)
def careless(cart: Cart, steps: semel.Steps) -> str:
    with contextlib.suppress(Exception):
        steps.transaction("order", receipts, lambda _: call(cart, "order"))
    return steps.once("ship", lambda: call(cart, "parcel"))


@app.post("/resolve")
async def resolve(request: Request) -> Response:
    status, body = await Resolver(receipts.resolve, secret=None).handle_async(await request.body(), request.headers)
    return Response(body, status)


@app.post("/run")
def run(cart: Cart, idempotency_key: str = Header(), x_user: str = Header()) -> object:
    def handler(steps: semel.Steps) -> list[str]:
        return place(cart, steps)

    key = idempotency_key
    return client.run("checkout", key, handler, principal=x_user, request=cart, steps=True, keep_request=True).value


@app.post("/decorator")
def decorator(cart: Cart, idempotency_key: str = Header(), x_user: str = Header()) -> object:
    @client.idempotent("buy", key=lambda *_, **__: idempotency_key, principal=x_user, steps=True)
    def buy(cart: Cart, steps: semel.Steps, coupon: str = "", currency: str = "EUR") -> list[str]:
        return place(cart, steps)

    return buy(cart)


@app.post("/finish")
def finish() -> int:
    def resume(cart: Cart, left: semel.Abandoned, steps: semel.Steps) -> list[str]:
        call(cart, "user", left.principal or left.record["principal"])
        return place(cart, steps)

    calls = client.finish("checkout", lambda left, steps: resume(Cart(**left.request), left, steps))
    return calls + client.finish("POST /route", lambda left, steps: resume(Cart(**left.json()), left, steps))


@app.post("/call")
def call_purchase(cart: Cart, idempotency_key: str = Header(), x_user: str = Header()) -> object:
    return purchase(cart, key=idempotency_key, principal=x_user)


@app.post("/finish-due")
def finish_due() -> int:
    return client.finish_due()


@app.post("/start-worker")
def start_worker() -> None:
    client.start_worker()


if __name__ == "__main__":
    receipts.create_table()
    uvicorn.run(app, port=int(sys.argv[1]), access_log=False)
