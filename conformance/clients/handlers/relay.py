"""A TCP relay that counts requests and loses a share of the store's answers, over HTTP or gRPC."""

from __future__ import annotations

import asyncio
from contextlib import closing, suppress
from random import Random

from runner import wire


class Relay:
    def __init__(self) -> None:
        self.node_port = 0
        self.loss = 0.0
        self.drops_requests = False
        self.has_seen_grpc = False
        self.requests = self.passed = self.lost = 0
        self._random = Random(0)
        self._connections: set[asyncio.Task[None]] = set()

    async def listen(self) -> str:
        self._server = await asyncio.start_server(self._accept, "127.0.0.1", 0, backlog=512)
        return f"127.0.0.1:{self._server.sockets[0].getsockname()[1]}"

    def close(self) -> None:
        self._server.close()
        self._cut()

    def redirect(self, port: int) -> None:
        """Closes every connection, so that the next request goes to this port."""
        self.node_port = port
        self._cut()

    def _cut(self) -> None:
        for connection in self._connections:
            connection.cancel()

    def _accept(self, requests: asyncio.StreamReader, client: asyncio.StreamWriter) -> None:
        self._connections.add(connection := asyncio.create_task(self._serve(requests, client)))
        connection.add_done_callback(self._connections.discard)

    async def _serve(self, requests: asyncio.StreamReader, client: asyncio.StreamWriter) -> None:
        with closing(client), suppress(OSError):
            answers, node = await asyncio.open_connection("127.0.0.1", self.node_port)
            await asyncio.gather(self._requests(requests, node), self._answers(answers, client))

    async def _requests(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with closing(writer), suppress(OSError, asyncio.IncompleteReadError):
            async for data, requests in wire.requests(reader):
                if self.drops_requests:
                    return
                self.requests += len(requests)
                self.has_seen_grpc |= any(request.verb is None for request in requests)
                writer.write(data)
                await writer.drain()

    async def _answers(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with closing(writer), suppress(OSError):
            while data := await reader.read(1 << 16):
                if self._random.random() < self.loss:
                    self.lost += 1
                    return
                self.passed += 1
                writer.write(data)
                await writer.drain()
