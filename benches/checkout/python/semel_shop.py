"""The checkout as a durable function of Semel."""

from datetime import timedelta

import semel
import shop
from fastapi import FastAPI
from semel.fastapi import install
from semel.receipts import AsyncPsycopg, AsyncReceipts, Psycopg, Receipts
from shop import Cart, FromHeader, Purchase

WINDOW = timedelta(hours=23)

app = FastAPI()


def set_up() -> None:
    shop.pool.open(wait=True)
    client = semel.Client()
    receipts = Receipts(client, Psycopg(shop.pool.connection))
    receipts.create_table()

    @client.durable("checkout")
    def checkout(steps: semel.Steps, cart: str) -> Purchase:
        return {
            "order": steps.transaction("order", receipts, lambda db: shop.insert(db, cart)),
            "charge": steps.resend("charge", lambda key: shop.post("/charges", cart, key), within=WINDOW),
            "mail": steps.once("mail", lambda: shop.post("/mails", cart)),
        }

    @app.post("/checkout", response_model=None)
    def route(cart: Cart, idempotency_key: FromHeader) -> Purchase:
        return checkout(cart.id, key=idempotency_key, principal="anonymous")

    install(app, client)
    client.start_worker()


async def set_up_async() -> None:
    await shop.async_pool.open(wait=True)
    client = semel.AsyncClient()
    receipts = AsyncReceipts(client, AsyncPsycopg(shop.async_pool.connection))
    await receipts.create_table()

    @client.durable("checkout")
    async def checkout(steps: semel.AsyncSteps, cart: str) -> Purchase:
        return {
            "order": await steps.transaction("order", receipts, lambda db: shop.insert_async(db, cart)),
            "charge": await steps.resend("charge", lambda key: shop.post_async("/charges", cart, key), within=WINDOW),
            "mail": await steps.once("mail", lambda: shop.post_async("/mails", cart)),
        }

    @app.post("/checkout", response_model=None)
    async def route(cart: Cart, idempotency_key: FromHeader) -> Purchase:
        return await checkout(cart.id, key=idempotency_key, principal="anonymous")

    install(app, client)
    client.start_worker()


shop.serve({shop.PORT: app}, set_up, set_up_async)
