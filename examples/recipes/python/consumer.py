"""A consumer of the Redis stream `orders`. Each entry has the fields id, user, item and card."""

import logging
import os
import signal
import socket
import threading
from typing import Any

import semel
from orders import checkout, client
from redis import Redis, ResponseError

STREAM, GROUP, DEAD_LETTERS = "orders", "shop", "orders-dead"
#: An entry that is unacknowledged for this long is delivered again. It does no harm if its consumer is still at work.
REDELIVER_MS = 2000
BLOCK_MS = 500

log = logging.getLogger(__name__)
stopping = threading.Event()


def handle(redis: Redis, entry: str, message: dict[Any, Any]) -> None:
    try:
        user = message["user"]
        checkout(user, message["item"], message["card"], key=message["id"], principal=user)
    except semel.Declined, semel.Expired:
        pass  # The message has been handled.
    except Exception as error:
        log.exception("entry %s is not handled", entry)
        if not is_bad_message(error):
            return  # It stays unacknowledged, and is delivered again.
        redis.xadd(DEAD_LETTERS, message)
    redis.xack(STREAM, GROUP, entry)


def is_bad_message(error: Exception) -> bool:
    if isinstance(error, semel.SemelError):
        return semel.http_answer(error).status < 500 and not error.retryable
    return isinstance(error, KeyError)


def consume(redis: Any, name: str) -> None:
    try:
        redis.xgroup_create(STREAM, GROUP, id="0", mkstream=True)
    except ResponseError as error:
        if "BUSYGROUP" not in str(error):
            raise
    cursor = "0"
    while not stopping.is_set():
        cursor, entries, _ = redis.xautoclaim(STREAM, GROUP, name, REDELIVER_MS, cursor, count=1)
        for _, new in redis.xreadgroup(GROUP, name, {STREAM: ">"}, count=1, block=None if entries else BLOCK_MS):
            entries += new
        for entry, message in entries:
            handle(redis, entry, message)


if __name__ == "__main__":
    for number in (signal.SIGTERM, signal.SIGINT):  # An exception from the handler would interrupt a step.
        signal.signal(number, lambda *_: stopping.set())
    client.start_worker()
    url = os.environ["REDIS_URL"]
    consume(Redis.from_url(url, decode_responses=True, encoding_errors="surrogateescape"), socket.gethostname())
    client.close()
