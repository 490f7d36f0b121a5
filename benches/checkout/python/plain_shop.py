"""The unprotected checkout."""

import shop
from fastapi import FastAPI
from shop import Cart, FromHeader, Purchase

app = FastAPI()


def set_up() -> None:
    shop.pool.open(wait=True)

    @app.post("/checkout", response_model=None)
    def route(cart: Cart, idempotency_key: FromHeader) -> Purchase:
        return {
            "order": shop.commit_order(cart.id),
            "charge": shop.post("/charges", cart.id, idempotency_key),
            "mail": shop.post("/mails", cart.id),
        }


async def set_up_async() -> None:
    await shop.async_pool.open(wait=True)

    @app.post("/checkout", response_model=None)
    async def route(cart: Cart, idempotency_key: FromHeader) -> Purchase:
        return {
            "order": await shop.commit_order_async(cart.id),
            "charge": await shop.post_async("/charges", cart.id, idempotency_key),
            "mail": await shop.post_async("/mails", cart.id),
        }


shop.serve({shop.PORT: app}, set_up, set_up_async)
