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
from collections.abc import Callable, Coroutine, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import contextmanager
from contextvars import ContextVar
from pathlib import Path
from typing import Any, NoReturn

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "src"))

import handlers_lanes
import handlers_types
import semel
from psycopg_pool import AsyncConnectionPool, ConnectionPool
from semel._transport.bridge import resolved, run_blocking
from semel.receipts import AsyncPsycopg, AsyncReceipts, Psycopg, Receipts

Message = dict[str, Any]
IS_ASYNC = "--async" in sys.argv
SUPPORTS = ["calls", "types", "later", "endings", "record", "context", "map", "added", "holds", "each"]
SUPPORTS += [*handlers_lanes.ASYNCIO_WAYS, "forget"] if IS_ASYNC else []
PERFORMED = ("step", "fork", "label", "block", "spawn", "forget", "added", "each")
LINE_BYTES_MAX = 2 << 20
output = threading.Lock()
questions: dict[str, Future[Message]] = {}
spawned: list[asyncio.Task[Any]] = []
sent_context: ContextVar[str | None] = ContextVar("sent_context", default=None)
restored_context: ContextVar[str | None] = ContextVar("restored_context", default=None)


class Context:
    """An attempt reports only what has come through `restore`, and not what it inherits from its caller."""

    def capture(self) -> str | None:
        return sent_context.get()

    @contextmanager
    def restore(self, value: str) -> Iterator[None]:
        token = restored_context.set(value)
        try:
            yield
        finally:
            restored_context.reset(token)


def emit(event: Message) -> None:
    with output:
        print(json.dumps(event), flush=True)


async def ask(lane: str, event: Message) -> Message:
    order = questions[lane] = Future()
    emit({"id": lane, **event})
    return await asyncio.wrap_future(order) if IS_ASYNC else order.result()


def adapt(work: Coroutine[Any, Any, Any]) -> Any:
    return work if IS_ASYNC else run_blocking(work)


def obey(order: Message, declared: Message | None = None) -> Any:
    if order["do"] == "return":
        return handlers_types.build(order["typed"], declared) if declared else order["value"]
    if order["do"] in ("found", "not_found"):
        return semel.Found(order["value"]) if order["do"] == "found" else semel.NotFound()
    if order["do"] == "later":
        data = order["value"]
        for _ in range(order.get("depth", 0)):
            data = [data]
        raise semel.Later(order["ms"] / 1000, data)
    if order["do"] == "needs_person":
        raise semel.NeedsPerson(order["value"])
    if order["do"] == "no_effect" and "ms" in order:
        raise semel.NoEffect(order["value"], retry_after=order["ms"] / 1000)
    errors = {"decline": semel.Declined, "no_effect": semel.NoEffect, "throw": RuntimeError, "panic": AssertionError}
    fail(errors[order["do"]](order["value"]), order)


def fail(error: Exception, order: Message) -> NoReturn:
    if order.get("wrap") == "cause":
        raise RuntimeError("the shop has failed") from error
    if order.get("wrap") == "group":
        raise ExceptionGroup("unhandled errors in a TaskGroup", [error])
    raise error


def success(value: Any) -> Message:
    if value is None or isinstance(value, str):
        return {"result": "ok", "value": value}
    return {"result": "ok", "value": value.id, "typed": handlers_types.describe(value)}


def failure(error: BaseException) -> Message:
    if isinstance(error, semel.Declined):
        return {"result": "declined", "value": error.data}
    outcome: Message = {"result": "error", "value": str(error)}
    if isinstance(error, semel.SemelError):
        outcome["headers"] = semel.http_answer(error).headers
    if isinstance(error, semel.Pending):
        outcome.update(result="pending", accepted=error.accepted, data=error.data)
    return outcome


class Driver:
    def __init__(self, connect: Callable[[], tuple[Any, Any]]) -> None:
        self._connect = connect
        self._client, self._receipts = connect()
        self._durable = self._register()
        self._typed: dict[tuple[str, int], tuple[Any, Any]] = {}
        self._tasks: dict[str, asyncio.Task[None]] = {}
        emit({"event": "ready", "hang_up": IS_ASYNC, "supports": SUPPORTS})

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

        return self._client.durable("durable", formerly=["earlier"])(self._function if IS_ASYNC else blocking)

    def _deployed(self, function: Message) -> tuple[Any, Any]:
        """One version of a typed function, and the client that has only this function."""

        async def run(steps: Any, **arguments: Any) -> Any:
            bound = signature.bind(steps, **arguments)
            bound.apply_defaults()
            members = {name: handlers_types.describe(one) for name, one in list(bound.arguments.items())[1:]}
            entry = {"argument": arguments["id"], "version": function["version"], "typed": ["record", members]}
            return await Attempt(steps, receipts, self._durable).enter(entry, function["result"])

        if (version := (function["name"], function["version"])) not in self._typed:
            client, receipts = self._connect()
            body = run if IS_ASYNC else lambda steps, **arguments: run_blocking(run(steps, **arguments))
            signature = handlers_types.declare(body, function["parameters"], function["result"])
            self._typed[version] = client, client.durable(function["name"])(body)
        return self._typed[version]

    async def _report(self, command: Message) -> None:
        try:
            outcome = success(await self._run(command))
        except (Exception, asyncio.CancelledError) as error:
            outcome = failure(error)
        emit({"event": "done", "id": command["id"], **outcome})

    async def _run(self, command: Message) -> Any:
        op, key, argument = command["op"], command.get("key"), command.get("argument", "")
        function = command.get("function")
        sent_context.set(command.get("context"))
        client, durable = self._deployed(function) if function else (self._client, self._durable)
        if op == "durable" and function:
            arguments = handlers_types.members(command["typed"], function["parameters"])
            return await resolved(durable(**arguments, key=key, principal=command["principal"]))
        if op == "durable":
            return await resolved(durable(argument, key=key, principal=command["principal"]))
        if op == "start":
            return await resolved(durable.start(argument, key=key, principal=command["principal"]))
        if op == "result":
            wait_s = command.get("wait_ms", 0) / 1000
            return await resolved(durable.result(key=key, principal=command["principal"], wait_s=wait_s))
        if op == "status":
            return (await resolved(client.status("durable", key, principal=command["principal"]))).activity
        if op == "wake" and "labels" in command:
            return str(await resolved(client.wake(**command["labels"])))
        if op == "wake":
            return str(await resolved(client.wake("durable", key, principal=command["principal"])))
        if op == "hang_up":
            self._tasks[command["call"]].cancel()
        elif op == "work":
            self._client.start_worker()
        elif op == "pass":
            await resolved(client.finish_due())
        else:
            self._register()
        return None

    async def _function(self, steps: Any, argument: str) -> str:
        entry = {"argument": argument, "context": restored_context.get()}
        return str(await Attempt(steps, self._receipts, self._durable).enter(entry))


class Attempt:
    def __init__(self, steps: Any, receipts: Any, durable: Any) -> None:
        self._steps, self._receipts, self._durable = steps, receipts, durable

    async def enter(self, entry: Message, declared: Message | None = None) -> Any:
        return await self._follow(str(uuid.uuid4()), {"event": "enter", **entry}, declared)

    async def _follow(self, lane: str, event: Message, declared: Message | None = None) -> Any:
        while (order := await ask(lane, event))["do"] in PERFORMED:
            try:
                event = {"event": "next", **success(await self._perform(order))}
            except Exception as error:
                last_error, event = error, {"event": "next", **failure(error)}
        if order["do"] == "rethrow":
            fail(last_error, order)
        return obey(order, declared)

    async def _block(self, orders: list[Message]) -> None:
        """Tells the runner what happens, and waits for it only inside a step's function."""
        for order in orders:
            emit({"id": order["id"], "event": "begin"})
            try:
                outcome = success(await self._perform({**order, "is_in_block": True}))
            except (Exception, asyncio.CancelledError) as error:
                outcome = failure(error) if isinstance(error, Exception) else {"result": "cancelled"}
                emit({"id": order["id"], "event": "next", **outcome})
                raise
            emit({"id": order["id"], "event": "next", **outcome})

    async def _perform(self, order: Message) -> Any:
        do = order["do"]
        if do == "step" and "shape" in order:
            return handlers_types.as_json(await resolved(self._step(order)))
        if do == "step":
            return await resolved(self._step(order))
        if do == "forget":
            self._step({**order, "id": order["lane"]})
            return None
        if do == "spawn":
            return self._spawn(self._follow(order["lane"], {"event": "next"}))
        if do == "label":
            return self._steps.label(order["name"], order["value"])
        if do == "added":
            return "yes" if self._steps.added(order["name"], order["item"] or None) else "no"
        if do == "each":
            return await self._each(order)
        if do == "fork":
            return await self._fork(order["lanes"])
        if do == "call":
            return await resolved(self._durable(order["key"], key=order["key"], principal=order["principal"]))
        if do == "together":
            return await self._together(order)
        try:
            return await self._block(order["orders"])
        except semel.Declined:
            if "undo" not in order:
                raise
            return await self._block(order["undo"])

    def _spawn(self, work: Coroutine[Any, Any, Any]) -> None:
        if IS_ASYNC:
            spawned.append(asyncio.create_task(work))
        else:
            threading.Thread(target=run_blocking, args=(work,), daemon=True).start()

    def _step(self, order: Message) -> Any:
        """Returns what the SDK's method does, which is a coroutine with `AsyncClient`."""
        kind, name, item, declared = order["kind"], order["name"], order["item"] or None, order.get("type")
        shape = handlers_types.SHAPES[order["shape"]] if "shape" in order else None

        async def ask_provider(event: Message) -> Message:
            if order.get("is_in_block"):
                return await ask(str(uuid.uuid4()), {**event, "order": order["id"]})
            return await ask(order["id"], event)

        async def act(given: Any) -> Any:
            await self._block(order.get("inside", []))
            answer = await ask_provider({"event": "act", "key": given if kind == "resend" else None})
            if kind == "transaction":
                await resolved(given.execute("INSERT INTO effects (value) VALUES (%s)", [answer["value"]]))
            return shape(**json.loads(obey(answer))) if shape else obey(answer, declared)

        async def check(key: str) -> Any:
            return obey(await ask_provider({"event": "check", "key": key}))

        def function(given: Any = None) -> Any:
            return adapt(act(given))

        result_type = handlers_types.annotation(declared) if declared else shape
        function.__annotations__ = {"return": result_type} if result_type else {}
        if kind == "transaction":
            return self._steps.transaction(name, self._receipts, function, id=item)
        options = {"id": item, "optional": order["optional"], **({"within": 3600} if kind == "resend" else {})}
        if "settles_after_ms" in order:
            options.update(check=lambda key: adapt(check(key)), settles_after=order["settles_after_ms"] / 1000)
        return getattr(self._steps, kind)(name, function, **options)

    async def _each(self, order: Message) -> str:
        def source() -> Iterator[str]:
            yield from order["items"]
            if order["pause_ms"]:
                raise semel.Later(order["pause_ms"] / 1000)

        async def act(item: str, key: str) -> None:
            obey(await ask(str(uuid.uuid4()), {"event": "act", "order": order["id"], "item": item, "key": key}))

        options = {"id": str.lower, "limit": order["limit"], "within": 3600 if order["resend"] else None}
        step = self._steps.each(order["name"], lambda item, key: adapt(act(item, key)), source(), **options)
        counts = await resolved(step)
        return f"{counts.done}/{counts.declined}"

    async def _together(self, order: Message) -> None:
        numbers, then = range(len(order["lanes"])), iter(order["then"])
        limit = order["limit"] or len(numbers)

        async def lane(number: int) -> int:
            await self._block(order["lanes"][number])
            return number

        async def take(number: int) -> None:
            emit({"id": order["id"], "event": "result", "lane": number})
            await self._block(next(then))

        if order["how"] == "map":
            for number in await resolved(self._steps.map(lambda one: adapt(lane(one)), numbers, limit=limit)):
                await take(number)
        else:
            await handlers_lanes.run(order["how"], lane, numbers, limit, take)

    async def _fork(self, lanes: list[str]) -> None:
        work = [self._follow(lane, {"event": "next"}) for lane in lanes]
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
    def connect() -> tuple[Any, Any]:
        client = semel.Client(deadline_s=30, report_s=30, drain_timeout_s=0, context=Context())
        return client, Receipts(client, Psycopg(pool.connection))

    pool = ConnectionPool(url, min_size=1, max_size=8, open=True)
    driver = Driver(connect)
    for line in sys.stdin.buffer:
        driver.receive(json.loads(line))
    os._exit(0)  # Threads may still wait for orders.


async def serve_async(url: str) -> None:
    def connect() -> tuple[Any, Any]:
        client = semel.AsyncClient(deadline_s=30, report_s=30, drain_timeout_s=0, context=Context())
        return client, AsyncReceipts(client, AsyncPsycopg(pool.connection))

    lines = asyncio.StreamReader(limit=LINE_BYTES_MAX)
    await asyncio.get_running_loop().connect_read_pipe(lambda: asyncio.StreamReaderProtocol(lines), sys.stdin)
    async with AsyncConnectionPool(url, min_size=1, max_size=8, open=False) as pool:
        driver = Driver(connect)
        async for line in lines:
            driver.receive(json.loads(line))


if __name__ == "__main__":
    if IS_ASYNC:
        asyncio.run(serve_async(os.environ["SEMEL_TEST_POSTGRES"]))
    else:
        serve(os.environ["SEMEL_TEST_POSTGRES"])
