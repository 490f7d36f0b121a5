"""The driver for conformance/handlers.md: `semel.Client`, or `semel.AsyncClient` with --async.

Both use the same coroutines. With the blocking client they never suspend, and each runs on its own thread.
"""

from __future__ import annotations

import asyncio
import json
import os
import sys
import threading
import uuid
from collections.abc import Coroutine
from concurrent.futures import Future, ThreadPoolExecutor
from pathlib import Path
from typing import Any

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "src"))

import semel
from psycopg_pool import AsyncConnectionPool, ConnectionPool
from semel._transport.bridge import resolved, run_blocking
from semel.receipts import AsyncPsycopg, AsyncReceipts, Psycopg, Receipts

Message = dict[str, Any]
IS_ASYNC = "--async" in sys.argv
output = threading.Lock()
questions: dict[str, Future[Message]] = {}


def emit(event: Message) -> None:
    with output:
        print(json.dumps(event), flush=True)


async def ask(lane: str, event: Message) -> Message:
    order = questions[lane] = Future()
    emit({"id": lane, **event})
    return await asyncio.wrap_future(order) if IS_ASYNC else order.result()


def adapt(work: Coroutine[Any, Any, Any]) -> Any:
    return work if IS_ASYNC else run_blocking(work)


def obey(order: Message) -> Any:
    if order["do"] == "return":
        return order["value"]
    raise {"decline": semel.Declined, "no_effect": semel.NoEffect, "throw": RuntimeError}[order["do"]](order["value"])


def failure(error: BaseException) -> Message:
    if isinstance(error, semel.Declined):
        return {"result": "declined", "value": error.data}
    return {"result": "pending" if isinstance(error, semel.Pending) else "error", "value": str(error)}


class Driver:
    def __init__(self, client: Any, receipts: Any) -> None:
        self._client, self._receipts = client, receipts
        self._durable = self._register()
        self._tasks: dict[str, asyncio.Task[None]] = {}
        emit({"event": "ready", "hang_up": IS_ASYNC})

    def receive(self, message: Message) -> None:
        if "do" in message:
            if not (order := questions.pop(message["id"])).cancelled():
                order.set_result(message)
        elif IS_ASYNC:
            self._tasks[message["id"]] = asyncio.create_task(self._report(message))
        else:
            threading.Thread(target=run_blocking, args=(self._report(message),), daemon=True).start()

    def _register(self) -> Any:
        def blocking(steps: semel.Steps, argument: str) -> str:
            return run_blocking(self._function(steps, argument))

        return self._client.durable("durable")(self._function if IS_ASYNC else blocking)

    async def _report(self, command: Message) -> None:
        try:
            outcome = {"result": "ok", "value": await self._run(command)}
        except (Exception, asyncio.CancelledError) as error:
            outcome = failure(error)
        emit({"event": "done", "id": command["id"], **outcome})

    async def _run(self, command: Message) -> Any:
        op, key, argument = command["op"], command.get("key"), command.get("argument", "")
        if op == "durable":
            return await resolved(self._durable(argument, key=key, principal=command["principal"]))
        if op == "steps":
            call = self._client.run(op, key, lambda s: adapt(self._function(s, argument)), request=argument, steps=True)
            return (await resolved(call)).value
        if op == "hang_up":
            self._tasks[command["call"]].cancel()
        elif op == "work":
            self._client.start_worker()
        elif op == "pass":
            await resolved(self._client.finish_due())
        else:
            self._register()
        return None

    async def _function(self, steps: Any, argument: str) -> str:
        return await self._follow(steps, str(uuid.uuid4()), {"event": "enter", "argument": argument})

    async def _follow(self, steps: Any, lane: str, event: Message) -> str:
        while (order := await ask(lane, event))["do"] in ("step", "fork", "label"):
            try:
                event = {"event": "next", "result": "ok", "value": await self._perform(steps, lane, order)}
            except Exception as error:
                last_error, event = error, {"event": "next", **failure(error)}
        if order["do"] == "rethrow":
            raise last_error
        return str(obey(order))

    async def _perform(self, steps: Any, lane: str, order: Message) -> Any:
        if order["do"] == "label":
            return steps.label(order["name"], order["value"])
        if order["do"] == "fork":
            return await self._fork(steps, order["lanes"])
        kind, name, item = order["kind"], order["name"], order["item"] or None

        async def act(key: str | None = None, db: Any = None) -> Any:
            order = await ask(lane, {"event": "act", "key": key})
            if db is not None:
                await resolved(db.execute("INSERT INTO effects (value) VALUES (%s)", [order["value"]]))
            return obey(order)

        if kind == "transaction":
            return await resolved(steps.transaction(name, self._receipts, lambda db: adapt(act(db=db)), id=item))
        options = {"id": item, "optional": order["optional"], **({"within": 3600} if kind == "resend" else {})}
        return await resolved(getattr(steps, kind)(name, lambda key=None: adapt(act(key)), **options))

    async def _fork(self, steps: Any, lanes: list[str]) -> None:
        work = [self._follow(steps, lane, {"event": "next"}) for lane in lanes]
        if IS_ASYNC:
            for result in await asyncio.gather(*work, return_exceptions=True):
                if isinstance(result, BaseException):
                    raise result
        else:
            with ThreadPoolExecutor(len(work)) as threads:
                futures = [threads.submit(run_blocking, one) for one in work]
            for future in futures:
                future.result()


def serve(url: str) -> None:
    client = semel.Client(deadline_s=30, report_s=30, drain_timeout_s=0)
    pool = ConnectionPool(url, min_size=1, max_size=8, open=True)
    driver = Driver(client, Receipts(client, Psycopg(pool.connection)))
    for line in sys.stdin.buffer:
        driver.receive(json.loads(line))
    os._exit(0)  # Threads may still wait for orders.


async def serve_async(url: str) -> None:
    client = semel.AsyncClient(deadline_s=30, report_s=30, drain_timeout_s=0)
    lines = asyncio.StreamReader(limit=1 << 20)
    await asyncio.get_running_loop().connect_read_pipe(lambda: asyncio.StreamReaderProtocol(lines), sys.stdin)
    async with AsyncConnectionPool(url, min_size=1, max_size=8, open=False) as pool:
        driver = Driver(client, AsyncReceipts(client, AsyncPsycopg(pool.connection)))
        async for line in lines:
            driver.receive(json.loads(line))


if __name__ == "__main__":
    if IS_ASYNC:
        asyncio.run(serve_async(os.environ["SEMEL_TEST_POSTGRES"]))
    else:
        serve(os.environ["SEMEL_TEST_POSTGRES"])
