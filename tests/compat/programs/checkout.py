"""A checkout in Python, as durable functions and without steps: `checkout.py PORT`. See ../README.md."""

import contextlib
import os
import sys
import uuid
from collections.abc import Callable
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


def place(steps: semel.Steps, cart: Cart) -> list[str]:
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
        results = place(steps, cart)
    except semel.Declined:
        steps.transaction("undo", receipts, lambda _: call(cart, "undo"))
        raise
    steps.resend("notify", lambda key: call(cart, "notify", key), within=timedelta(days=90), optional=True)
    return [cart.note, price, *results]


@client.durable("mailing")
def mailing(steps: semel.Steps, cart: Cart) -> list[str]:
    def each(name: str, within: timedelta | None = None) -> semel.Counts:
        points = (f"{name}-{number}" for number in range(1, 6))
        return steps.each(name, lambda point, key: call(cart, point, key), points, id="é/{}".format, within=within)

    steps.resend("notify", lambda key: call(cart, "notify", key), within=timedelta(days=90), optional=True)
    counts = [each("letter"), each("text", timedelta(days=90))]
    return [f"{one.done}/{one.declined}" for one in counts]


@client.durable("careless")
def careless(steps: semel.Steps, cart: Cart) -> str:
    with contextlib.suppress(Exception):
        steps.transaction("order", receipts, lambda _: call(cart, "order"))
    return steps.once("ship", lambda: call(cart, "parcel"))


def place_without_steps(cart: Cart) -> list[str]:
    return [call(cart, point) for point in ("order", "charge", "parcel", "pallet", "mail")]


def current_user(x_user: str = Header()) -> str:
    return x_user


def calling(function: Callable[..., object]) -> Callable[..., object]:
    def handler(cart: Cart, idempotency_key: str = Header(), x_user: str = Header()) -> object:
        return function(cart, key=idempotency_key, principal=x_user)

    return handler


def serve_without_steps() -> None:
    @app.post("/route")
    @app.post("/carts/{name}/checkout")
    @idempotent(principal=Depends(current_user), keep_request=True)
    def route(cart: Cart) -> list[str]:
        return place_without_steps(cart)

    @app.post("/run")
    def run(cart: Cart, idempotency_key: str = Header(), x_user: str = Header()) -> object:
        def handler(_: semel.Claim) -> list[str]:
            return place_without_steps(cart)

        return client.run("checkout", idempotency_key, handler, principal=x_user, request=cart, keep_request=True).value

    @app.post("/decorator")
    def decorator(cart: Cart, idempotency_key: str = Header(), x_user: str = Header()) -> object:
        @client.idempotent("buy", key=lambda *_, **__: idempotency_key, principal=x_user)
        def buy(cart: Cart, coupon: str = "", currency: str = "EUR") -> list[str]:
            return place_without_steps(cart)

        return buy(cart)


def serve_durably() -> None:
    moved = client.durable("checkout", formerly=["checkout", "POST /route", "buy"])(place)
    for path in ("/route", "/run", "/decorator"):
        app.post(path)(calling(moved))
    in_front = idempotent(principal=Depends(current_user), on_failure="retry")
    app.post("/carts/{name}/checkout")(in_front(calling(placing)))


placing = client.durable("place")(place)
app.post("/place")(calling(placing))
app.post("/call")(calling(purchase))
app.post("/mailing")(calling(mailing))
app.post("/careless")(calling(careless))
if os.environ.get("UPGRADE") == "plain":
    serve_without_steps()
else:
    serve_durably()


@app.post("/resolve")
async def resolve(request: Request) -> Response:
    status, body = await Resolver(receipts.resolve, secret=None).handle_async(await request.body(), request.headers)
    return Response(body, status)


@app.post("/finish-due")
def finish_due() -> int:
    return client.finish_due()


@app.post("/start-worker")
def start_worker() -> None:
    client.start_worker()


if __name__ == "__main__":
    receipts.create_table()
    uvicorn.run(app, port=int(sys.argv[1]), access_log=False)
