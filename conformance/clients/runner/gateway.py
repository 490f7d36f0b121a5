"""An HTTP gateway in front of a node. It records one client's requests, and answers as a scenario says."""

from __future__ import annotations

import asyncio
import json
from collections.abc import Awaitable, Callable
from contextlib import closing, suppress
from dataclasses import dataclass, field

from . import wire
from .cluster import Json


@dataclass
class Request:
    verb: str
    headers: dict[str, str]
    body: bytes
    #: Returns when the client closes the connection.
    closed: Callable[[], Awaitable[object]]

    @property
    def calls(self) -> list[Json]:
        """The body of each call."""
        texts = [line.split(b" ", 2)[2] for line in self.body.splitlines()] if self.verb == "calls" else [self.body]
        return [json.loads(text) for text in texts]

    @property
    def keys(self) -> list[str]:
        return [call["record"]["key"] for call in self.calls]


@dataclass
class Response:
    status: int
    body: bytes = b""
    headers: dict[str, str] = field(default_factory=dict)
    #: The connection closes one byte before the end of the body.
    cut: bool = False


#: Returns None to close the connection without a response.
Handler = Callable[[Request], Awaitable[Response | None]]


def always(response: Response | None) -> Handler:
    async def handler(_: Request) -> Response | None:
        return response

    return handler


def in_turn(*handlers: Handler) -> Handler:
    """Each handler takes one request, and the last takes the rest."""
    remaining = list(handlers)
    return lambda request: (remaining.pop(0) if len(remaining) > 1 else remaining[0])(request)


def refusal(status: int, code: str, effect: str = "none", **members: object) -> Response:
    """An error as a node sends it."""
    problem = {"code": code, "detail": code, "effect": effect, "retryable": False, **members}
    return Response(status, json.dumps(problem).encode())


async def echo(request: Request) -> Response:
    """Stands in for a node: every call succeeds, and its answer names its key."""
    answers = [json.dumps({"index": "1", "key": key}) for key in request.keys]
    body = "".join(f"200 {answer}\n" for answer in answers) if request.verb == "calls" else answers[0]
    return Response(200, body.encode(), {"semel-calls": "64", "semel-cluster-id": "ours"})


async def stay_silent(request: Request) -> None:
    await request.closed()


def _headers(head: bytes) -> dict[str, str]:
    lines = (line.partition(":") for line in head.decode("latin-1").split("\r\n")[1:-2])
    return {name.lower(): value.strip() for name, _, value in lines}


class Gateway:
    def __init__(self, node_port: int) -> None:
        self.requests: list[Request] = []
        #: The handler of each verb, such as `claim` or `calls`, and of all others.
        self.routes: dict[str, Handler] = {}
        self.default: Handler = self.forward
        #: These replace the headers of every response. An empty value removes one.
        self.headers: dict[str, str] = {}
        self._node_port = node_port
        self._connections: set[asyncio.Task[None]] = set()

    async def __aenter__(self) -> Gateway:
        self._server = await asyncio.start_server(self._accept, "127.0.0.1", 0, backlog=256)
        self.url = f"http://127.0.0.1:{self._server.sockets[0].getsockname()[1]}"
        return self

    async def __aexit__(self, *_: object) -> None:
        self._server.close()
        for connection in self._connections:
            connection.cancel()

    def take(self) -> list[Request]:
        """The requests since the last look."""
        requests, self.requests = self.requests, []
        return requests

    async def forward(self, request: Request) -> Response:
        """Passes a request to the node, which needs no token."""
        expected = request.headers.get("semel-expect-cluster")
        pin = f"semel-expect-cluster: {expected}\r\n" if expected else ""
        head = (
            f"POST /v1/{request.verb} HTTP/1.1\r\nhost: 127.0.0.1\r\n{pin}"
            f"content-type: {request.headers['content-type']}\r\ncontent-length: {len(request.body)}\r\n\r\n"
        )
        reader, writer = await asyncio.open_connection("127.0.0.1", self._node_port)
        try:
            writer.write(head.encode() + request.body)
            answer = await reader.readuntil(b"\r\n\r\n")
            _, body = await wire.http1_body(reader, answer)
        finally:
            writer.close()
        headers = {name: value for name, value in _headers(answer).items() if name.startswith("semel-")}
        return Response(int(answer.split()[1]), body, headers)

    def _accept(self, reader: asyncio.StreamReader, client: asyncio.StreamWriter) -> None:
        self._connections.add(asyncio.create_task(self._serve(reader, client)))

    async def _serve(self, reader: asyncio.StreamReader, client: asyncio.StreamWriter) -> None:
        with closing(client), suppress(OSError, asyncio.IncompleteReadError):
            while response := await self._handle(reader):
                headers = response.headers | self.headers | {"content-length": str(len(response.body) + response.cut)}
                head = "".join(f"{name}: {value}\r\n" for name, value in headers.items() if value)
                client.write(f"HTTP/1.1 {response.status} \r\n{head}\r\n".encode() + response.body)
                if response.cut:
                    break

    async def _handle(self, reader: asyncio.StreamReader) -> Response | None:
        async def closed() -> None:
            with suppress(OSError):
                await reader.read()

        head = await reader.readuntil(b"\r\n\r\n")
        _, body = await wire.http1_body(reader, head)
        request = Request(head.split()[1].decode().removeprefix("/v1/"), _headers(head), body, closed)
        if request.verb == "silent":  # A driver keeps its client busy with these.
            await closed()
            return None
        self.requests.append(request)
        return await self.routes.get(request.verb, self.default)(request)
