"""The fault proxy. Faults and counts are per key, so that all drivers can share it."""

from __future__ import annotations

import asyncio
from collections import defaultdict
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial

from . import wire


@dataclass(eq=False)
class Connection:
    client: asyncio.StreamWriter
    node: asyncio.StreamWriter
    #: Whether the node's bytes are discarded.
    muted: bool = False
    used: bool = False

    def cut(self) -> None:
        self.client.transport.abort()
        self.node.transport.abort()


@dataclass
class Traffic:
    """The calls that named one key, and the faults that are set for it."""

    calls: list[str] = field(default_factory=list)
    connections: set[Connection] = field(default_factory=set)
    #: Calls that were the first on their connection. A pool may spread the others over any number of idle connections.
    new_connections: int = 0
    lose_requests: set[str] = field(default_factory=set)
    #: Whether the other calls of a gRPC session get through when one is lost.
    keep_session: bool = False
    lose_answers: set[str] = field(default_factory=set)

    def heal(self) -> None:
        """Ends the faults. A client that still waits for a lost answer sees its connection close."""
        self.lose_requests.clear()
        self.lose_answers.clear()
        for connection in self.connections:
            if connection.muted:
                connection.cut()


class FaultProxy:
    def __init__(self) -> None:
        self.traffic: defaultdict[str, Traffic] = defaultdict(Traffic)
        self._servers: list[asyncio.Server] = []

    async def listen(self, node_port: int) -> int:
        """Opens a port that leads to a node."""
        server = await asyncio.start_server(partial(self._serve, node_port), "127.0.0.1", 0)
        self._servers.append(server)
        return int(server.sockets[0].getsockname()[1])

    def close(self) -> None:
        for server in self._servers:
            server.close()

    async def _serve(self, node_port: int, requests: asyncio.StreamReader, client: asyncio.StreamWriter) -> None:
        try:
            answers, node = await asyncio.open_connection("127.0.0.1", node_port)
        except OSError:
            client.transport.abort()
            return
        connection = Connection(client, node)
        await asyncio.gather(self._requests(requests, connection), self._answers(answers, connection))

    async def _requests(self, reader: asyncio.StreamReader, connection: Connection) -> None:
        with suppress(OSError, asyncio.IncompleteReadError):
            async for data, calls in wire.pieces(reader):
                rest = self._drop([call for call in calls if not self._admit(call, connection)], data)
                if rest is None:
                    break
                connection.node.write(rest)
                await connection.node.drain()
        connection.cut()

    def _drop(self, lost: list[wire.Call], data: bytes) -> bytes | None:
        """What to forward, or None to cut the connection."""
        for call in lost:
            if not self.traffic[call.key].keep_session or (rest := wire.without(call, data)) is None:
                return None
            data = rest
        return data

    def _admit(self, call: wire.Call, connection: Connection) -> bool:
        traffic = self.traffic[call.key]
        traffic.calls.append(call.verb)
        traffic.connections.add(connection)
        traffic.new_connections += not connection.used
        connection.used = True
        connection.muted |= call.verb in traffic.lose_answers
        return call.verb not in traffic.lose_requests

    async def _answers(self, reader: asyncio.StreamReader, connection: Connection) -> None:
        with suppress(OSError):
            while data := await reader.read(1 << 16):
                if not connection.muted:
                    connection.client.write(data)
                    await connection.client.drain()
        connection.client.close()
