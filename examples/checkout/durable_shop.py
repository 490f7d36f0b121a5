"""The shop with a durable function. Every instance serves customers, and finishes interrupted checkouts."""

import os
from datetime import timedelta
from pathlib import Path
from typing import Any

import aiohttp
import semel
from aiohttp import web
from psycopg import AsyncConnection
from semel.receipts import AsyncPsycopg, AsyncReceipts

from .provider import Charge
from .shop import Cart, Shop, insert_order, serve


class DurableShop(Shop):
    def __init__(self) -> None:
        super().__init__()
        self._release = int(Path(os.environ["RELEASE_FILE"]).read_text())
        self._mailer = aiohttp.ClientSession(os.environ["PROVIDER_URL"])
        self._semel = semel.AsyncClient(service="shop")
        self._receipts = AsyncReceipts(self._semel, AsyncPsycopg(self.pool.connection))
        self._check_out = self._semel.durable("checkout")(self._place_order)
        self.app.add_routes([web.post("/checkout", self._route)])
        self.app.on_cleanup.append(self._close)

    async def open(self) -> None:
        await super().open()
        await self._receipts.create_table()
        self._semel.start_worker()

    async def _close(self, _: web.Application) -> None:
        await self._semel.aclose()
        await self.pool.close()

    async def _place_order(self, steps: semel.AsyncSteps, cart: Cart) -> dict[str, int]:
        steps.label("checkout", cart["checkout"])
        charge = await steps.resend("charge", lambda key: self._pay(cart, key), within=timedelta(hours=23))
        order = await steps.transaction("order", self._receipts, lambda db: insert_order(db, cart, charge))
        await steps.once("mail", lambda: self._mail(cart), optional=True)
        if self._release > 1:  # The deploy adds this step.
            await steps.transaction("invoice", self._receipts, lambda db: insert_invoice(db, cart))
        return order

    async def _route(self, request: web.Request) -> web.Response:
        cart, key = await request.json(), request.headers.get("Idempotency-Key")
        try:
            return web.json_response(await self._check_out(cart, key=key, principal="anonymous"), status=201)
        except semel.SemelError as error:
            status, headers, body = semel.http_answer(error)
            return web.Response(status=status, headers=headers, body=body)

    async def _pay(self, cart: Cart, key: str) -> Charge:
        try:
            return await self.charge(cart, key)
        except web.HTTPPaymentRequired:
            raise semel.Declined("card_declined") from None

    async def _mail(self, cart: Cart) -> None:
        async with self._mailer.post("/mails", json={"checkout": cart["checkout"]}) as response:
            if response.status == 503:  # This server promises that it has not taken the mail, like SMTP's 421.
                raise semel.NoEffect("the mail server has refused the mail")
            response.raise_for_status()


async def insert_invoice(connection: AsyncConnection[Any], cart: Cart) -> None:
    await connection.execute("INSERT INTO invoices VALUES (%(checkout)s)", cart)


if __name__ == "__main__":
    serve(DurableShop)
