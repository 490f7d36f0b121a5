"""The checkout as a durable function of Semel."""

from datetime import timedelta

import semel
import shop
from fastapi import FastAPI
from semel.fastapi import install
from semel.receipts import AsyncPsycopg, AsyncReceipts, Psycopg, Receipts
from shop import Cart, FromHeader, Purchase

WINDOW = timedelta(hours=23)
# Under load, the charge would otherwise be paid before the first look, and the call would never wait.
# The webhook then comes right after that look. A wake that comes before its label is stored finds no call, which then
# waits a second. So the label precedes the charge, as Restate's awakeable does.
CHARGES = "/charges?after-look" if shop.WAITS else "/charges"

app = FastAPI()


def require_paid(is_paid: int) -> None:
    if not is_paid:
        raise semel.Later(shop.WAIT_S)


def set_up() -> None:
    shop.pool.open(wait=True)
    client = semel.Client()
    receipts = Receipts(client, Psycopg(shop.pool.connection))
    receipts.create_table()

    @client.durable("checkout")
    def checkout(steps: semel.Steps, cart: str) -> Purchase:
        def look() -> None:
            require_paid(shop.post("/paid", cart))

        if url := shop.webhook_url(cart):
            steps.label("cart", cart)
        order = steps.transaction("order", receipts, lambda db: shop.insert(db, cart))
        charge = steps.resend("charge", lambda key: shop.post(CHARGES, cart, key, url), within=WINDOW)
        if shop.WAITS:
            steps.retry("paid", look)
        mail = steps.once("mail", lambda: shop.post("/mails", cart))
        return {"order": order, "charge": charge, "mail": mail}

    @app.post("/webhook/{cart}")
    def webhook(cart: str) -> None:
        client.wake(cart=cart)

    @app.post("/checkout", response_model=None)
    def route(cart: Cart, idempotency_key: FromHeader) -> Purchase:
        try:
            return checkout(cart.id, key=idempotency_key, principal="anonymous")
        except semel.Pending:
            if not shop.WAITS:
                raise
        return checkout.result(key=idempotency_key, principal="anonymous", wait_s=shop.WAIT_S)

    install(app, client)
    client.start_worker()


async def set_up_async() -> None:
    await shop.async_pool.open(wait=True)
    client = semel.AsyncClient()
    receipts = AsyncReceipts(client, AsyncPsycopg(shop.async_pool.connection))
    await receipts.create_table()

    @client.durable("checkout")
    async def checkout(steps: semel.AsyncSteps, cart: str) -> Purchase:
        async def look() -> None:
            require_paid(await shop.post_async("/paid", cart))

        if url := shop.webhook_url(cart):
            steps.label("cart", cart)
        order = await steps.transaction("order", receipts, lambda db: shop.insert_async(db, cart))
        charge = await steps.resend("charge", lambda key: shop.post_async(CHARGES, cart, key, url), within=WINDOW)
        if shop.WAITS:
            await steps.retry("paid", look)
        mail = await steps.once("mail", lambda: shop.post_async("/mails", cart))
        return {"order": order, "charge": charge, "mail": mail}

    @app.post("/webhook/{cart}")
    async def webhook(cart: str) -> None:
        await client.wake(cart=cart)

    @app.post("/checkout", response_model=None)
    async def route(cart: Cart, idempotency_key: FromHeader) -> Purchase:
        try:
            return await checkout(cart.id, key=idempotency_key, principal="anonymous")
        except semel.Pending:
            if not shop.WAITS:
                raise
        return await checkout.result(key=idempotency_key, principal="anonymous", wait_s=shop.WAIT_S)

    install(app, client)
    client.start_worker()


shop.serve({shop.PORT: app}, set_up, set_up_async)
