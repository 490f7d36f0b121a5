"""Finishes the Redis shop's pending checkouts. It has the role of `semel reconcile` and the resolver."""

import asyncio
import json
import os
import uuid
from contextlib import suppress

from aiohttp import web
from redis import RedisError

from .redis_shop import PENDING, RedisShop
from .shop import Cart, serve

INTERVAL_S = 1
FORGET = """
if redis.call('GET', KEYS[1]) == ARGV[1] then redis.call('DEL', KEYS[1]) redis.call('HDEL', KEYS[2], KEYS[1]) end
"""


class Sweeper(RedisShop):
    async def open(self) -> None:
        await super().open()
        self._forget = self.redis.register_script(FORGET)
        self._task = asyncio.create_task(self._sweep())

    async def _sweep(self) -> None:
        while True:
            await asyncio.sleep(INTERVAL_S)
            with suppress(RedisError):
                pending = await self.redis.hgetall(PENDING)
                await asyncio.gather(*(self._settle(str(key), json.loads(cart)) for key, cart in pending.items()))

    async def _settle(self, key: str, cart: Cart) -> None:
        with suppress(web.HTTPError):
            if self.provider_has_keys:
                await self.attempt(key, cart)
                return
            # "No charge" is final only if the attempt's lock had expired before the lookup.
            token = f"lock {uuid.uuid4()}"
            await self.redis.set(key, token, nx=True, ex=int(os.environ["LEASE_S"]))
            if charge := await self.find_charge(key):
                await self.place_order(key, cart, charge)
            else:
                await self._forget([key, PENDING], [token])


if __name__ == "__main__":
    serve(Sweeper)
