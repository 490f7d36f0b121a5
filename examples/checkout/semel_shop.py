"""The shop behind `semel proxy`: a handler, and a resolver that finishes the checkouts that it left halfway."""

import base64
import json
import os
from collections.abc import Mapping
from typing import Any

from aiohttp import web
from psycopg import AsyncConnection
from semel import Outcome
from semel.receipts import AsyncPsycopg, AsyncReceipts
from semel.resolver import Question, Resolver, Verdict

from .provider import Charge
from .shop import Cart, Shop, insert_order, serve


class SemelShop(Shop):
    def __init__(self) -> None:
        super().__init__()
        self._receipts = AsyncReceipts(None, AsyncPsycopg(self.pool.connection))
        self._resolver = Resolver(self._verdict, secret=os.environ["RESOLVER_SECRET"])
        self.app.add_routes([web.post("/checkout", self._checkout), web.post("/resolve", self._resolve)])

    async def open(self) -> None:
        await super().open()
        await self._receipts.create_table()

    async def _checkout(self, request: web.Request) -> web.Response:
        cart = await request.json()
        charge = await self.charge(cart, request.headers["Semel-Downstream-Key"], float(request.headers["X-Sent-At"]))
        outcome = await self._place_order(request.headers, cart, charge)
        return web.json_response(body=outcome.body, status=outcome.status)

    async def _resolve(self, request: web.Request) -> web.Response:
        status, body = await self._resolver.handle_async(await request.read(), request.headers)
        return web.json_response(body=body, status=status)

    async def _verdict(self, question: Question) -> Verdict:
        cart = json.loads(base64.b64decode(question.request["body"]))
        if self.provider_has_keys:
            if not question.resend_ms_left:
                return Verdict.unknown()
            charge = await self.charge(cart, question.downstream_key)
        elif found := await self.find_charge(question.downstream_key):
            charge = found
        else:
            # This provider guarantees a bound on its lookup's lag, and `effect_ms_max` covers it: until that is over,
            # Semel ignores this verdict and asks again. A real provider's search has no such bound, so answer unknown.
            return Verdict.no_effect("the provider has no such charge")
        # The headers that the proxy would send. Of the record's fingerprints, it sends that of the newest scheme.
        attempt = {
            "Semel-Downstream-Key": question.downstream_key,
            "Semel-Fence": str(question.version),
            "Semel-Fingerprint": max(question.fingerprints, key=lambda one: one.scheme).hex,
        }
        outcome = await self._place_order(attempt, cart, charge)
        return Verdict.completed(outcome, f"the provider has charge {charge['id']}")

    async def _place_order(self, attempt: Mapping[str, str], cart: Cart, charge: Charge) -> Outcome:
        """The handler and the resolver may both get here. The receipt gives the second one the first one's order."""

        async def insert(connection: AsyncConnection[Any]) -> Outcome:
            return Outcome.json(201, await insert_order(connection, cart, charge))

        return (await self._receipts.commit(attempt, insert)).outcome


if __name__ == "__main__":
    serve(SemelShop)
