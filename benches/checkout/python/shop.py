"""The effects and the server that the Python variants share.

Their first argument is `blocking` or `async`. With `webhook` after it, the mail must wait until the charge is paid,
which the provider tells with a webhook.
"""

import asyncio
import functools
import os
import sys
from collections.abc import Awaitable, Callable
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
PORT = int(os.environ["PORT"])
WAITS = "webhook" in sys.argv[2:]
#: Longer than the load generator waits, so that a lost webhook fails the run.
WAIT_S = 600
KEEP_ALIVE_S = 3600
INSERT = "INSERT INTO orders (cart) VALUES (%s) RETURNING id"

FromHeader = Annotated[str, Header()]
Purchase = dict[str, int]

pool = ConnectionPool(POSTGRES_URL, min_size=POOL_SIZE, kwargs={"autocommit": True}, open=False)
async_pool = AsyncConnectionPool(POSTGRES_URL, min_size=POOL_SIZE, kwargs={"autocommit": True}, open=False)
provider = urllib3.connection_from_url(PROVIDER_URL, maxsize=POOL_SIZE, retries=False)


class Cart(BaseModel):
    id: str


class Item(BaseModel):
    sku: str
    quantity: int


class Order(Cart):
    items: list[Item] = []


@functools.cache
def async_session(url: str, connections: int = POOL_SIZE) -> aiohttp.ClientSession:
    connector = aiohttp.TCPConnector(limit=connections, keepalive_timeout=KEEP_ALIVE_S)
    return aiohttp.ClientSession(url, connector=connector)


def webhook_url(reference: str) -> str:
    return f"http://127.0.0.1:{PORT}/webhook/{reference}" if WAITS else ""


def provider_headers(key: str, webhook: str) -> dict[str, str]:
    return {"Idempotency-Key": key, "Webhook": webhook} if webhook else {"Idempotency-Key": key}


def post(path: str, cart: str, key: str = "", webhook: str = "") -> int:
    return int(provider.request("POST", path, body=cart, headers=provider_headers(key, webhook)).data)


async def post_async(path: str, cart: str, key: str = "", webhook: str = "") -> int:
    async with async_session(PROVIDER_URL).post(path, data=cart, headers=provider_headers(key, webhook)) as response:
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


def serve(apps: dict[int, Any], set_up: Callable[[], None], set_up_async: Callable[[], Awaitable[None]]) -> None:
    """`apps` are by port."""

    async def main() -> None:
        if sys.argv[1] == "async":
            await set_up_async()
        else:
            set_up()
        options: dict[str, Any] = {"access_log": False, "timeout_keep_alive": KEEP_ALIVE_S}
        servers = (uvicorn.Server(uvicorn.Config(app, "127.0.0.1", port, **options)) for port, app in apps.items())
        await asyncio.gather(*(server.serve() for server in servers))

    uvloop.run(main())
