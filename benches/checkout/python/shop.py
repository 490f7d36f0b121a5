"""The effects and the server that the Python variants share. Their argument is `blocking` or `async`."""

import functools
import os
import sys
from collections.abc import Callable, Coroutine
from typing import Annotated, Any

import aiohttp
import urllib3
import uvicorn
import uvloop  # type: ignore[import-not-found, unused-ignore]
from fastapi import Header
from psycopg import AsyncConnection, Connection
from psycopg_pool import AsyncConnectionPool, ConnectionPool
from pydantic import BaseModel

POSTGRES_URL = os.environ["POSTGRES_URL"]
PROVIDER_URL = os.environ["PROVIDER_URL"]
POOL_SIZE = int(os.environ["POOL_SIZE"])
KEEP_ALIVE_S = 3600
INSERT = "INSERT INTO orders (cart) VALUES (%s) RETURNING id"

FromHeader = Annotated[str, Header()]
Purchase = dict[str, int]

pool = ConnectionPool(POSTGRES_URL, min_size=POOL_SIZE, kwargs={"autocommit": True}, open=False)
async_pool = AsyncConnectionPool(POSTGRES_URL, min_size=POOL_SIZE, kwargs={"autocommit": True}, open=False)
provider = urllib3.connection_from_url(PROVIDER_URL, maxsize=POOL_SIZE, retries=False)


class Cart(BaseModel):
    id: str


@functools.cache
def async_provider() -> aiohttp.ClientSession:
    connector = aiohttp.TCPConnector(limit=POOL_SIZE, keepalive_timeout=KEEP_ALIVE_S)
    return aiohttp.ClientSession(PROVIDER_URL, connector=connector)


def post(path: str, cart: str, key: str = "") -> int:
    return int(provider.request("POST", path, body=cart, headers={"Idempotency-Key": key}).data)


async def post_async(path: str, cart: str, key: str = "") -> int:
    async with async_provider().post(path, data=cart, headers={"Idempotency-Key": key}) as response:
        return int(await response.read())


def insert(db: Connection[Any], cart: str) -> int:
    return int(db.execute(INSERT, [cart]).fetchall()[0][0])


async def insert_async(db: AsyncConnection[Any], cart: str) -> int:
    cursor = await db.execute(INSERT, [cart])
    return int((await cursor.fetchall())[0][0])


def commit_order(cart: str) -> int:
    with pool.connection() as db, db.transaction():
        return insert(db, cart)


async def commit_order_async(cart: str) -> int:
    async with async_pool.connection() as db, db.transaction():
        return await insert_async(db, cart)


def serve(app: Any, set_up: Callable[[], None], set_up_async: Callable[[], Coroutine[None, None, None]]) -> None:
    async def main() -> None:
        if sys.argv[1] == "async":
            await set_up_async()
        else:
            set_up()
        port = int(os.environ["PORT"])
        config = uvicorn.Config(app, "127.0.0.1", port, access_log=False, timeout_keep_alive=KEEP_ALIVE_S)
        await uvicorn.Server(config).serve()

    uvloop.run(main())
