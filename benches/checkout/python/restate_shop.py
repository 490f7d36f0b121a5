"""The checkout as a Restate service. Its handlers are always async, and it runs blocking effects in threads."""

import asyncio
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import restate
import shop
from shop import Cart, Purchase

service = restate.Service("Shop")


def add_handler(commit_order: Callable[..., Any], post: Callable[..., Any]) -> None:
    @service.handler()
    async def checkout(ctx: restate.Context, cart: Cart) -> Purchase:
        return {
            "order": await ctx.run_typed("order", commit_order, cart=cart.id),
            "charge": await ctx.run_typed("charge", post, path="/charges", cart=cart.id, key=str(ctx.uuid())),
            "mail": await ctx.run_typed("mail", post, path="/mails", cart=cart.id),
        }


def set_up() -> None:
    shop.pool.open(wait=True)
    asyncio.get_running_loop().set_default_executor(ThreadPoolExecutor(shop.POOL_SIZE))
    add_handler(shop.commit_order, shop.post)


async def set_up_async() -> None:
    await shop.async_pool.open(wait=True)
    add_handler(shop.commit_order_async, shop.post_async)


# Without `bidi`, Restate would suspend and replay the handler after each step, because Uvicorn has no HTTP/2.
shop.serve(restate.app([service], protocol="bidi"), set_up, set_up_async)
