"""The same shop on Redis: a lock with a TTL that the response replaces, and a list of pending carts for the sweeper."""

import json
import os
import uuid

from aiohttp import web
from redis.asyncio import BlockingConnectionPool, Redis
from redis.asyncio.retry import Retry
from redis.backoff import ConstantBackoff

from .provider import Charge
from .shop import Cart, Shop, insert_order, serve

RESPONSE_TTL_S = 24 * 3600
#: A hash of the carts of unfinished checkouts, by idempotency key.
PENDING = "pending"
LOCK = """
local earlier = redis.call('SET', KEYS[1], ARGV[1], 'NX', 'GET', 'EX', ARGV[2])
if earlier and earlier ~= ARGV[1] then return earlier end
return redis.call('HSETNX', KEYS[2], KEYS[1], ARGV[3]) == 1 and 'first' or 'again'
"""
EXPIRE = "if redis.call('GET', KEYS[1]) == ARGV[1] then redis.call('EXPIRE', KEYS[1], ARGV[2]) end"
FINISH = "redis.call('SET', KEYS[1], ARGV[1], 'EX', ARGV[2]) redis.call('HDEL', KEYS[2], KEYS[1])"
KEEP_FIRST_ORDER = "ON CONFLICT (checkout) DO UPDATE SET checkout = excluded.checkout"


class RedisShop(Shop):
    def __init__(self) -> None:
        super().__init__()
        retry = Retry(ConstantBackoff(0.2), retries=100)  # Outlasts a restart of Redis.
        pool = BlockingConnectionPool.from_url(os.environ["REDIS_URL"], retry=retry, decode_responses=True)
        self.redis = Redis(connection_pool=pool)
        self._lock, self._expire, self._finish = map(self.redis.register_script, [LOCK, EXPIRE, FINISH])
        # Without provider keys, a failed attempt stays locked until its charge would show in the lookup.
        self._cool_off_s = 0 if self.provider_has_keys else int(os.environ["EFFECT_MAX_S"])
        self._lock_ttl_s = int(os.environ["LEASE_S"]) + self._cool_off_s
        self.app.add_routes([web.post("/checkout", self._checkout)])

    async def open(self) -> None:
        await super().open()
        async with self.pool.connection() as connection:
            await connection.execute("CREATE UNIQUE INDEX IF NOT EXISTS one_order ON orders (checkout)")

    async def attempt(self, key: str, cart: Cart, sent_at: float | None = None) -> str:
        token = f"lock {uuid.uuid4()}"
        state: str = await self._lock([key, PENDING], [token, self._lock_ttl_s, json.dumps(cart)])
        if state.startswith("lock "):
            raise web.HTTPConflict()
        if state not in ("first", "again"):
            return state
        try:
            charge = await self.find_charge(key) if state == "again" and not self.provider_has_keys else None
            return await self.place_order(key, cart, charge or await self.charge(cart, key, sent_at))
        except Exception:
            await self._expire([key], [token, self._cool_off_s])
            raise

    async def place_order(self, key: str, cart: Cart, charge: Charge) -> str:
        async with self.pool.connection() as connection:
            body = json.dumps(await insert_order(connection, cart, charge, KEEP_FIRST_ORDER))
        await self._finish([key, PENDING], [body, RESPONSE_TTL_S])
        return body

    async def _checkout(self, request: web.Request) -> web.Response:
        key, sent_at = request.headers["Idempotency-Key"], float(request.headers["X-Sent-At"])
        return web.json_response(text=await self.attempt(key, await request.json(), sent_at), status=201)


if __name__ == "__main__":
    serve(RedisShop)
