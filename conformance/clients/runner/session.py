"""Scripted scenarios: Python functions that create clients in a driver and watch them through a gateway."""

from __future__ import annotations

import asyncio
import traceback
import uuid
from collections.abc import Awaitable, Callable
from typing import Any

import kit

from .cluster import Json
from .driver import DEADLINE_MS, Driver
from .gateway import Gateway
from .steps import LEASE_MS, expect
from .waiting import Failure, Unsafe, eventually

Play = Callable[["Session"], Awaitable[None]]


class Scenarios(list[Json]):
    def __init__(self, topic: str, needs: tuple[str, ...] = ("connect",)) -> None:
        self._topic, self._needs = topic, needs

    def add(self, *needs: str, **marks: bool) -> Callable[[Play], Play]:
        """Registers a function under its own name. The marks are `slow` and `timing`."""

        def register(play: Play) -> Play:
            name = f"{self._topic}: {play.__name__.replace('_', ' ')}"
            self.append({"name": name, "needs": [*self._needs, *needs], "play": play, **marks})
            return play

        return register


def command(op: str, **members: Any) -> Json:
    return {"op": op, "id": uuid.uuid4().hex, **members}


def about(call: Json, op: str, **members: Any) -> Json:
    """A command for a call that has started."""
    return {"op": op, "id": call["id"], **members}


async def until(what: str, condition: Callable[[], object]) -> None:
    async def check() -> None:
        if not condition():
            raise Failure(f"timed out waiting for {what}")

    await eventually(check)


class Session:
    """One scripted scenario with one driver, under a fresh operation."""

    def __init__(self, driver: Driver, node: kit.Node, slowdown: int) -> None:
        self.driver = driver
        self.box = node.box
        self.slowdown = slowdown
        self.failure: Failure | None = None
        self.gateway = Gateway(node.ports["client"])
        #: A client that does not speak HTTP goes straight to the node.
        self.has_gateway = "connect" in driver.capabilities
        self.operation = f"{driver.name}-{uuid.uuid4().hex}"
        self.token_file = node.box.dir / f"{self.operation}.token"
        self.node = node
        self._client: Json | None = None

    async def perform(self, play: Play) -> None:
        async with self.gateway:
            try:
                await play(self)
                await self.close()
            except Failure as failure:
                frames = traceback.extract_tb(failure.__traceback__)[1:2]
                self.failure = type(failure)(f"{''.join(traceback.format_list(frames))}{failure}")

    # The client.

    async def connect(self, env: Json | None = None, result: str = "connected", **options: Any) -> Json:
        """Closes the client, and creates another whose token is `first`."""
        await self.close()
        self.token_file.write_text("first")
        endpoint = self.gateway.url if self.has_gateway else self.node.url
        settings = {"SEMEL_ENDPOINT": endpoint, "SEMEL_TOKEN": f"@{self.token_file}"}
        settings |= {"SEMEL_SHARE_REQUESTS": "", "SEMEL_FOLLOW_RESTORES": "", **(env or {})}
        limits = {"deadline_ms": DEADLINE_MS, "drain_ms": 0, "reports_max": 10_000, "report_bytes_max": 64 << 20}
        client = command("connect", env=settings, **(limits | options))
        event = await self.done(self.send(client), result)
        self._client = client if result == "connected" else None
        return event

    async def close(self) -> list[str]:
        """Returns the client's unread report events."""
        client, self._client = self._client, None
        if client is None:
            return []
        await self.done(self.send(command("close")), "closed")
        return [event["result"] for event in self.driver.unread(client["id"])]

    async def reports(self, count: int) -> list[str]:
        """Waits for report events."""
        assert self._client is not None
        return [(await self.driver.event(self._client["id"]))["result"] for _ in range(count)]

    # Calls.

    def attempt(self, key: str, verb: str = "get", timeout_ms: int = 600_000, trace: str = "", **body: Any) -> Json:
        body["record"] = {"operation": self.operation, "key": key}
        return command("try", verb=verb, body=body, timeout_ms=timeout_ms, traceparent=trace)

    def run(self, key: str, **options: Any) -> Json:
        defaults = {"operation": self.operation, "key": key, "request": 1, "lease_ms": LEASE_MS, "wait_ms": 0}
        return command("run", **(defaults | options))

    def send(self, call: Json) -> Json:
        self.driver.send(call)
        return call

    def start_together(self, *commands: Json) -> list[Json]:
        """Returns the calls among the commands."""
        self.send(command("together", commands=commands))
        return [one for one in commands if one["op"] in ("try", "run")]

    async def together(self, *commands: Json) -> list[Json]:
        return [await self.done(call) for call in self.start_together(*commands)]

    async def done(self, call: Json, result: str | None = None, **members: Any) -> Json:
        """Waits for the end of a call whose handler must not start now."""
        event = await self.driver.event(call["id"])
        if event["event"] == "handler":
            raise Unsafe(f"the handler of {call['key']!r} ran unexpectedly")
        if result is not None and event["result"] not in result.split("|"):
            raise Failure(f"expected {result}, found {event}")
        expect(f"in {event}", {name: event.get(name) for name in members}, members)
        return event

    async def entered(self, run: Json) -> Json:
        event = await self.driver.event(run["id"])
        if event["event"] != "handler":
            raise Failure(f"expected the handler to run, found {event}")
        return run

    async def end(self, run: Json, op: str = "return", result: str | None = None, value: Any = 7) -> None:
        """Ends a running handler."""
        await self.done(self.send(about(run, op, value=value, evidence="the provider refused the connection")), result)

    async def perform_run(self, key: str, op: str = "return", result: str | None = None, **options: Any) -> None:
        await self.end(await self.entered(self.send(self.run(key, **options))), op, result)

    async def record(self, key: str) -> Json:
        """What the node holds."""
        record = await asyncio.to_thread(self.node.api, "get", {"record": {"operation": self.operation, "key": key}})
        return {"state": "absent"} if record.get("code") == "not_found" else record

    async def states(self, *keys: str) -> list[str]:
        return [(await self.record(key))["state"] for key in keys]
