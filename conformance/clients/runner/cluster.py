"""Three real nodes. They advertise the fault proxy's ports, so a client that follows the leader stays behind it."""

from __future__ import annotations

import asyncio
import os
from typing import Any

import kit

from .proxy import FaultProxy
from .waiting import Failure

Json = dict[str, Any]

#: The caller's environment, without the settings that would point a node or a client elsewhere.
ENVIRONMENT = {name: value for name, value in os.environ.items() if not name.startswith("SEMEL_")}

TENANT = "conformance"


class Cluster:
    def __init__(self, box: kit.Sandbox) -> None:
        self.proxy = FaultProxy()
        self.token = kit.token(TENANT)
        self._nodes = [kit.Node(box, node_id, wal_segment_bytes=8 << 20) for node_id in (1, 2, 3)]
        kit.write_tokens(box, TENANT)

    @property
    def endpoints(self) -> str:
        return ",".join(f"http://{node.advertise}" for node in self._nodes)

    async def listen(self) -> None:
        for node in self._nodes:
            node.advertise = f"127.0.0.1:{await self.proxy.listen(node.ports['client'])}"

    async def start(self) -> None:
        await asyncio.to_thread(kit.form, [node.start() for node in self._nodes])

    async def recover(self) -> None:
        """Starts the nodes that were killed, and waits until all three are ready."""
        for node in self._nodes:
            if node.process.poll() is not None:
                node.launch()
        for node in self._nodes:
            await asyncio.to_thread(node.wait_ready)

    async def kill_leader(self) -> None:
        (await asyncio.to_thread(kit.leader_of, self._nodes)).kill()

    async def kill_followers(self) -> None:
        leader = await asyncio.to_thread(kit.leader_of, self._nodes)
        for node in self._nodes:
            if node is not leader:
                node.kill()

    async def kill_all(self) -> None:
        for node in self._nodes:
            node.kill()

    async def call(self, verb: str, body: Json) -> Json:
        """Calls the HTTP API, not through the proxy. Returns the answer, or the problem document of a 4xx."""
        node = next(node for node in self._nodes if node.process.poll() is None)
        try:
            return dict(await asyncio.to_thread(node.api, verb, body, TENANT))
        except AssertionError as error:
            raise Failure(str(error)) from error
