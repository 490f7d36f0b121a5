"""The checkout example's shop, and two variants of it. Each can hold a response back after its effect."""

import asyncio
import base64
import os
import sys
from typing import Any

import semel
from aiohttp import web
from checkout.provider import Charge
from checkout.semel_shop import SemelShop
from checkout.shop import insert_order
from psycopg import AsyncConnection


class CardShop(SemelShop):
    def __init__(self) -> None:
        super().__init__()
        self._held: set[int] = set()
        self._released = asyncio.Event()
        self.app.add_routes([web.get("/held", self._list_held), web.delete("/held", self._release)])

    async def _checkout(self, request: web.Request) -> web.Response:
        response = await super()._checkout(request)
        await self._hold(request)
        return response

    async def _hold(self, request: web.Request) -> None:
        if "X-Hold" in request.headers:
            self._held.add((await request.json())["checkout"])
            await self._released.wait()

    async def _list_held(self, _: web.Request) -> web.Response:
        return web.json_response(list(self._held))

    async def _release(self, _: web.Request) -> web.Response:
        self._released.set()
        self._held, self._released = set(), asyncio.Event()
        return web.Response()


class CreditShop(CardShop):
    """Takes store credit, so that the charge and the order are one transaction, as `receipt` requires."""

    async def _checkout(self, request: web.Request) -> web.Response:
        cart = await request.json()

        async def pay(connection: AsyncConnection[Any]) -> semel.Outcome:
            sql = "INSERT INTO debits (checkout, cents) VALUES (%(checkout)s, %(cents)s) RETURNING id"
            ((debit,),) = await (await connection.execute(sql, cart)).fetchall()
            charge = Charge(id=debit, checkout=cart["checkout"], cents=cart["cents"])
            return semel.Outcome.json(201, await insert_order(connection, cart, charge))

        outcome = (await self._receipts.commit(request.headers, pay)).outcome
        await self._hold(request)
        return web.json_response(body=outcome.body, status=outcome.status)


class SdkShop(CardShop):
    """Claims its keys itself. Until the upgrade, it runs on the SDK of the last release."""

    def __init__(self) -> None:
        super().__init__()
        self._client = semel.AsyncClient()

    async def _checkout(self, request: web.Request) -> web.Response:
        cart, headers = await request.json(), request.headers
        # In the form that the proxy keeps, which the example's resolver reads.
        kept = {"body": base64.b64encode(await request.read()).decode()}
        options: dict[str, Any] = {"request": kept}
        if os.environ["UPGRADED"]:
            options |= {"service": "sdk", "keep_request": True, "created_at": headers["Idempotency-First-Sent"]}
        try:
            async with self._client.once("sdk", headers["Idempotency-Key"], **options) as once:
                if claim := once.claim:
                    attempt = {
                        "Semel-Downstream-Key": claim.downstream_key,
                        "Semel-Fence": str(claim.fence),
                        "Semel-Fingerprint": semel.Fingerprint.json(kept).hex,
                    }
                    charge = await self.charge(cart, claim.downstream_key, float(headers["X-Sent-At"]))
                    outcome = await self._place_order(attempt, cart, charge)
                    await self._hold(request)
                    await claim.complete(outcome)
        except semel.SemelError as error:
            return web.Response(status=422 if isinstance(error, semel.Conflict) else 503, text=str(error))
        return web.json_response(body=once.outcome.body, status=once.outcome.status)


async def application(name: str) -> web.Application:
    shop = {"receipt": CreditShop, "sdk": SdkShop}.get(name, CardShop)()
    await shop.open()
    return shop.app


if __name__ == "__main__":
    web.run_app(application(sys.argv[1]), host="127.0.0.1", port=int(sys.argv[2]), access_log=None)
