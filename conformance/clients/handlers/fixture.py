"""One driver with its node, its relay and the database."""

from __future__ import annotations

import asyncio
import hashlib
from collections.abc import AsyncIterator, Callable
from contextlib import AsyncExitStack, asynccontextmanager
from typing import Any

import kit
import psycopg
from runner.cluster import Json
from runner.driver import Program
from runner.gateway import Gateway
from runner.steps import expect
from runner.waiting import Failure, bounded, eventually

from .process import Lane, Process
from .relay import Relay

TABLES = """
    CREATE TABLE semel_receipts (
        id varchar(64) PRIMARY KEY, fence bigint NOT NULL, fingerprint bytea, outcome bytea,
        touched_at timestamp with time zone NOT NULL
    );
    CREATE TABLE effects (value text PRIMARY KEY);
"""
PRINCIPAL = "alice"


def start_database(box: kit.Sandbox) -> str:
    with psycopg.connect(url := kit.start_postgres(box)) as db:
        db.execute(TABLES)
    return url


class Fixture(AsyncExitStack):
    def __init__(self, name: str, program: Program, box: kit.Sandbox, database: str) -> None:
        super().__init__()
        self.name, self.sdk = name, program.sdk
        self.relay = Relay()
        self.stderr = box.file(f"{name}.stderr", "")
        #: Who takes the attempts of each argument.
        self.functions: dict[str, Callable[[Lane], None]] = {}
        self._program, self._box, self._database = program, box, database
        self._keys = 0

    async def start(self) -> None:
        self._address = await self.relay.listen()
        self.callback(self.relay.close)
        # The data directory may be a release's fixture.
        flag = f"--advertise={self._address}"
        self._node = await asyncio.to_thread(kit.start_dev, self._box, flag, name=self.name, confirms_time=True)
        self.callback(self._node.kill)
        self.relay.node_port = self._node.ports["client"]
        self._db = self.enter_context(psycopg.connect(self._database, autocommit=True))
        await self._launch()
        self.push_async_callback(lambda: self.process.kill())

    async def restart(self) -> None:
        await self.replace(self._program)
        await self.start_worker()

    async def replace(self, program: Program) -> None:
        """Kills the driver, and starts this one without a worker."""
        await self.process.kill()
        self._program = program
        await self._launch()

    async def start_worker(self) -> None:
        done = await bounded("the worker to start", self.process.command("work"))
        expect(f"in {done}", done["result"], "ok")

    async def _launch(self) -> None:
        process = Process(self._enter)
        settings = {"SEMEL_ENDPOINT": f"http://{self._address}", "SEMEL_TEST_POSTGRES": self._database}
        await process.start(self._program, settings, self.stderr)
        self.process = process

    def _enter(self, lane: Lane, argument: str) -> None:
        if argument in self.functions:
            self.functions[argument](lane)
        else:
            lane.end("throw", "this request's test is over")

    @asynccontextmanager
    async def gateway(self) -> AsyncIterator[Gateway]:
        """Puts a gateway between the relay and the node."""
        async with Gateway(port := self._node.ports["client"]) as gateway:
            self.relay.redirect(int(gateway.url.rpartition(":")[2]))
            try:
                yield gateway
            finally:
                self.relay.redirect(port)

    def new_key(self) -> str:
        self._keys += 1
        return f"{self.name}-{self._keys}"

    def call(self, key: str, op: str = "durable", /, **members: Any) -> asyncio.Future[Json]:
        return self.process.command(op, **{"key": key, "principal": PRINCIPAL, "argument": key, **members})

    async def api(self, verb: str, **body: Any) -> Json:
        """Calls the node, not through the relay."""

        async def post() -> Json:
            response = await asyncio.to_thread(self._node.post, verb, body)
            if response.status >= 500:
                raise Failure(f"{verb}: {response.text}")
            return dict(response.json())

        return await eventually(post)

    async def status(self, key: str, operation: str = "durable") -> Json:
        name = {"operation": operation, "key": key, "principal": PRINCIPAL}
        status = await self.api("key-status", record=name)
        expect(f"the error in {status}", status.get("code"), None)
        return status

    async def record(self, key: str, operation: str = "durable") -> Json:
        return dict((await self.status(key, operation)).get("record") or {"state": "absent"})

    async def poll(self, key: str, operation: str = "durable") -> Json:
        """Like `record`, but cheap for an unused key, whose status makes the node search all operations."""
        for principal in (hashlib.sha256(PRINCIPAL.encode()).hexdigest(), PRINCIPAL):
            record = await self.api("get", record={"operation": operation, "key": key, "principal": principal})
            if record.get("code") != "not_found":
                expect(f"the error in {record}", record.get("code"), None)
                return record
        return {"state": "absent"}

    async def log_index(self) -> float:
        return await asyncio.to_thread(self._node.metric, "semel_last_log_index")

    async def waiting_workers(self) -> float:
        return await asyncio.to_thread(self._node.metric, "semel_waiting_workers")

    def count_receipts(self, fingerprint: bytes) -> int:
        return len(self._db.execute("SELECT id FROM semel_receipts WHERE fingerprint = %s", [fingerprint]).fetchall())

    def committed(self, values: list[str]) -> set[str]:
        return {value for (value,) in self._db.execute("SELECT value FROM effects WHERE value = ANY(%s)", [values])}
