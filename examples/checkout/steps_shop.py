"""The shop with steps. One function places an order, for a customer's request and for one that was abandoned."""

import asyncio
import os
import sys
from collections.abc import AsyncIterator
from contextlib import suppress
from datetime import timedelta

import semel
from aiohttp import web
from semel.receipts import AsyncPsycopg, AsyncReceipts

from .shop import Cart, Shop, insert_order, serve

FINISH_EVERY_S = 1


class StepsShop(Shop):
    def __init__(self) -> None:
        super().__init__()
        self._semel = semel.AsyncClient(service="shop")
        self._receipts = AsyncReceipts(self._semel, AsyncPsycopg(self.pool.connection))
        self.app.add_routes([web.post("/checkout", self._checkout)])
        if os.environ.get("FINISH_AFTER_S"):
            self.app.cleanup_ctx.append(self._finishing)

    async def open(self) -> None:
        await super().open()
        await self._receipts.create_table()

    async def _place_order(self, cart: Cart, steps: semel.AsyncSteps) -> dict[str, int]:
        charge = await steps.resend("charge", lambda key: self.charge(cart, key), within=timedelta(hours=23))
        order = await steps.transaction("order", self._receipts, lambda db: insert_order(db, cart, charge))
        await steps.once("mail", lambda: self.mail(cart), optional=True)
        return order

    async def _checkout(self, request: web.Request) -> web.Response:
        cart, key = await request.json(), request.headers["Idempotency-Key"]
        try:
            done = await self._semel.run(
                "checkout",
                key,
                lambda steps: self._place_order(cart, steps),
                request=cart,
                steps=True,
                keep_request=True,
            )
        except semel.SemelError as error:
            raise (web.HTTPUnprocessableEntity if isinstance(error, semel.Conflict) else web.HTTPConflict)() from error
        return web.json_response(done.value, status=201)

    async def _finishing(self, _: web.Application) -> AsyncIterator[None]:
        task = asyncio.create_task(self._finish_abandoned(float(os.environ["FINISH_AFTER_S"])))
        yield
        task.cancel()
        with suppress(asyncio.CancelledError):
            await task

    async def _finish_abandoned(self, after_s: float) -> None:
        while True:
            try:
                await self._semel.finish(
                    "checkout", lambda left, steps: self._place_order(left.request, steps), older_than_s=after_s
                )
            except semel.SemelError as error:
                print(f"could not list the abandoned checkouts: {error}", file=sys.stderr)
            await asyncio.sleep(FINISH_EVERY_S)


if __name__ == "__main__":
    serve(StepsShop)
