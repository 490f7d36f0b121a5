"""The unprotected checkout. It waits for a webhook in memory."""

import asyncio
import threading

import shop
from fastapi import FastAPI
from shop import Cart, FromHeader, Purchase

app = FastAPI()
#: By cart.
payments: dict[str, threading.Event | asyncio.Event] = {}


@app.post("/webhook/{cart}")
async def webhook(cart: str) -> None:
    payments.pop(cart).set()


def set_up() -> None:
    shop.pool.open(wait=True)

    @app.post("/checkout", response_model=None)
    def route(cart: Cart, idempotency_key: FromHeader) -> Purchase:
        order = shop.commit_order(cart.id)
        if shop.WAITS:
            paid = payments[cart.id] = threading.Event()
        charge = shop.post("/charges", cart.id, idempotency_key, shop.webhook_url(cart.id))
        if shop.WAITS:
            paid.wait()
        return {"order": order, "charge": charge, "mail": shop.post("/mails", cart.id)}


async def set_up_async() -> None:
    await shop.async_pool.open(wait=True)

    @app.post("/checkout", response_model=None)
    async def route(cart: Cart, idempotency_key: FromHeader) -> Purchase:
        order = await shop.commit_order_async(cart.id)
        if shop.WAITS:
            paid = payments[cart.id] = asyncio.Event()
        charge = await shop.post_async("/charges", cart.id, idempotency_key, shop.webhook_url(cart.id))
        if shop.WAITS:
            await paid.wait()
        return {"order": order, "charge": charge, "mail": await shop.post_async("/mails", cart.id)}


shop.serve({shop.PORT: app}, set_up, set_up_async)
