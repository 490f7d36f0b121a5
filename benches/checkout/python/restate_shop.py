"""The checkout and its mail alone as handlers of a Restate service, and FastAPI routes that call them.

Restate's handlers are always async, and it runs blocking effects in threads.
"""

import asyncio
import os
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import restate
import shop
import urllib3
from fastapi import FastAPI, Response
from shop import Cart, FromHeader, Purchase

RESTATE_URL = os.environ["RESTATE_URL"]
CHECKOUT = "/restate/call/Shop/checkout"
MAIL = "/restate/call/Shop/mail"
RESOLVE = "/restate/awakeables/{}/resolve"

app = FastAPI()
service = restate.Service("Shop")


class Call(Cart):
    #: Whether it came through the application's route. Then its webhook does too.
    is_routed: bool = False


def add_handlers(commit_order: Callable[..., Any], post: Callable[..., Any]) -> None:
    @service.handler()
    async def checkout(ctx: restate.Context, call: Call) -> Purchase:
        order, url = await ctx.run_typed("order", commit_order, cart=call.id), ""
        if shop.WAITS:
            name, paid = ctx.awakeable(serde=restate.serde.BytesSerde())
            url = shop.webhook_url(name) if call.is_routed else RESTATE_URL + RESOLVE.format(name)
        charge = await ctx.run_typed("charge", post, path="/charges", cart=call.id, key=str(ctx.uuid()), webhook=url)
        if shop.WAITS:
            await paid
        mail = await ctx.run_typed("mail", post, path="/mails", cart=call.id)
        return {"order": order, "charge": charge, "mail": mail}

    @service.handler(name="mail")
    async def send_mail(ctx: restate.Context, cart: Cart) -> Purchase:
        return {"mail": await ctx.run_typed("mail", post, path="/mails", cart=cart.id)}


def set_up() -> None:
    shop.pool.open(wait=True)
    asyncio.get_running_loop().set_default_executor(ThreadPoolExecutor(shop.POOL_SIZE))
    add_handlers(shop.commit_order, shop.post)
    # Every caller may have a checkout and a webhook under way.
    ingress = urllib3.connection_from_url(RESTATE_URL, maxsize=2 * shop.POOL_SIZE, retries=False)

    def forward(path: str, body: object, headers: dict[str, str]) -> Response:
        response = ingress.request("POST", path, json=body, headers=headers)
        return Response(response.data, response.status, media_type="application/json")

    @app.post("/checkout")
    def route(cart: Cart, idempotency_key: FromHeader) -> Response:
        return forward(CHECKOUT, {"id": cart.id, "is_routed": True}, {"Idempotency-Key": idempotency_key})

    @app.post("/mail")
    def mail(cart: Cart, idempotency_key: FromHeader) -> Response:
        return forward(MAIL, {"id": cart.id}, {"Idempotency-Key": idempotency_key})

    @app.post("/webhook/{name}")
    def webhook(name: str) -> Response:
        return forward(RESOLVE.format(name), "paid", {})


async def set_up_async() -> None:
    await shop.async_pool.open(wait=True)
    add_handlers(shop.commit_order_async, shop.post_async)
    ingress = shop.async_session(RESTATE_URL, 2 * shop.POOL_SIZE)

    async def forward(path: str, body: object, headers: dict[str, str]) -> Response:
        async with ingress.post(path, json=body, headers=headers) as response:
            return Response(await response.read(), response.status, media_type="application/json")

    @app.post("/checkout")
    async def route(cart: Cart, idempotency_key: FromHeader) -> Response:
        return await forward(CHECKOUT, {"id": cart.id, "is_routed": True}, {"Idempotency-Key": idempotency_key})

    @app.post("/mail")
    async def mail(cart: Cart, idempotency_key: FromHeader) -> Response:
        return await forward(MAIL, {"id": cart.id}, {"Idempotency-Key": idempotency_key})

    @app.post("/webhook/{name}")
    async def webhook(name: str) -> Response:
        return await forward(RESOLVE.format(name), "paid", {})


# Without `bidi`, Restate would suspend and replay the handler after each step, because Uvicorn has no HTTP/2.
handlers = restate.app([service], protocol="bidi")
shop.serve({shop.PORT: app, int(os.environ["SERVICE_PORT"]): handlers}, set_up, set_up_async)
