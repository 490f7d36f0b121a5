"""A TCP relay that loses a share of the store's answers, over HTTP or gRPC."""

from __future__ import annotations

import asyncio
from contextlib import closing, suppress
from random import Random


class Relay:
    def __init__(self) -> None:
        self.node_port = 0
        self.loss = 0.0
        self.passed = self.lost = 0
        self._random = Random(0)
        self._connections: set[asyncio.Task[None]] = set()

    async def listen(self) -> str:
        self._server = await asyncio.start_server(self._accept, "127.0.0.1", 0, backlog=512)
        return f"127.0.0.1:{self._server.sockets[0].getsockname()[1]}"

    def close(self) -> None:
        self._server.close()
        for connection in self._connections:
            connection.cancel()

    def _accept(self, requests: asyncio.StreamReader, client: asyncio.StreamWriter) -> None:
        self._connections.add(connection := asyncio.create_task(self._serve(requests, client)))
        connection.add_done_callback(self._connections.discard)

    async def _serve(self, requests: asyncio.StreamReader, client: asyncio.StreamWriter) -> None:
        with closing(client), suppress(OSError):
            answers, node = await asyncio.open_connection("127.0.0.1", self.node_port)
            await asyncio.gather(self._copy(requests, node, False), self._copy(answers, client, True))

    async def _copy(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, is_answer: bool) -> None:
        with closing(writer), suppress(OSError):
            while data := await reader.read(1 << 16):
                if is_answer and self._random.random() < self.loss:
                    self.lost += 1
                    return
                self.passed += is_answer
                writer.write(data)
                await writer.drain()
