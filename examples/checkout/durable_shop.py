"""The shop with a durable function. Every instance serves customers, and finishes interrupted checkouts."""

import os
import time
from datetime import timedelta
from pathlib import Path
from typing import Any, cast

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
        self._settles_after_s = float(os.environ["SETTLES_AFTER_S"])
        self._payment_deadline_s = float(os.environ["PAYMENT_DEADLINE_S"])
        self._semel = semel.AsyncClient(service="shop")
        self._receipts = AsyncReceipts(self._semel, AsyncPsycopg(self.pool.connection))
        self._check_out = self._semel.durable("checkout")(self._place_order)
        self.app.add_routes([web.post("/checkout", self._route), web.post("/webhook", self._webhook)])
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
        if charge.get("status") == "pending":
            steps.label("payment", charge["id"])
            await steps.retry("approval", lambda: self._await_approval(charge))
        order = await steps.transaction("order", self._receipts, lambda db: insert_order(db, cart, charge))
        await steps.once(
            "ship",
            lambda: self._send("parcels", cart),
            check=lambda: self._find("parcels", cart),
            settles_after=self._settles_after_s,
        )
        if self._release > 1 and steps.added("invoice"):  # The deploy adds this step.
            await steps.transaction("invoice", self._receipts, lambda db: insert_invoice(db, cart))
        await steps.once(
            "mail",
            lambda: self._send("mails", cart),
            check=lambda: self._find("mails", cart),
            settles_after=self._settles_after_s,
            optional=True,
        )
        return order

    async def _route(self, request: web.Request) -> web.Response:
        cart, key = await request.json(), request.headers.get("Idempotency-Key")
        try:
            return web.json_response(await self._check_out(cart, key=key, principal="anonymous"), status=201)
        except semel.SemelError as error:
            status, headers, body = semel.http_answer(error)
            return web.Response(status=status, headers=headers, body=body)

    async def _webhook(self, request: web.Request) -> web.Response:
        return web.json_response(await self._semel.wake(payment=(await request.json())["payment"]))

    async def _pay(self, cart: Cart, key: str) -> Charge:
        try:
            return await self.charge(cart, key)
        except web.HTTPPaymentRequired:
            raise semel.Declined("card_declined") from None

    async def _await_approval(self, charge: Charge) -> None:
        """At the deadline it cancels the payment. The provider's answer says if the customer was faster."""
        left_s = charge["created"] + self._payment_deadline_s - time.time()
        payment = cast(Charge, await self._call_provider("GET" if left_s > 0 else "DELETE", f"/charges/{charge['id']}"))
        if payment["status"] == "pending":
            raise semel.Later(left_s, {"approve": charge["id"]})
        if payment["status"] != "succeeded":
            raise semel.Declined("card_declined")

    async def _send(self, kind: str, cart: Cart) -> None:
        """For `sent_at`, see `Timers.request_life_s`."""
        try:
            async with self._provider.post(f"/{kind}/{cart['checkout']}", params={"sent_at": time.monotonic()}):
                pass
        except aiohttp.ClientResponseError as error:
            if error.status == 503:  # These services promise that they have then taken nothing, like SMTP's 421.
                raise semel.NoEffect(f"the service for {kind} is down") from error
            raise

    async def _find(self, kind: str, cart: Cart) -> semel.Found | semel.NotFound:
        is_found = await self._call_provider("GET", f"/{kind}/{cart['checkout']}")
        return semel.Found(None) if is_found else semel.NotFound()


async def insert_invoice(connection: AsyncConnection[Any], cart: Cart) -> None:
    await connection.execute("INSERT INTO invoices VALUES (%(checkout)s)", cart)


if __name__ == "__main__":
    serve(DurableShop)
