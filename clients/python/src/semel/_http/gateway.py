"""Reading requests and writing responses in WSGI and ASGI, for the middleware and the resolver handler."""

from __future__ import annotations

import http.client
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Mapping, MutableMapping
from typing import Any, NamedTuple

Message = MutableMapping[str, Any]
Receive = Callable[[], Awaitable[Message]]
Send = Callable[[Message], Awaitable[None]]
Headers = list[tuple[str, str]]

READ_BYTES = 64 << 10


class Response(NamedTuple):
    status: int
    headers: Headers
    body: bytes

    def _framed(self) -> Headers:
        return self.headers if self.status in (204, 304) else [*self.headers, ("content-length", str(len(self.body)))]

    def to_wsgi(self, start_response: Callable[..., Any]) -> list[bytes]:
        start_response(f"{self.status} {http.client.responses.get(self.status, 'Unknown')}", self._framed())
        return [self.body]

    async def to_asgi(self, send: Send) -> None:
        await send({"type": "http.response.start", "status": self.status, "headers": to_asgi_lines(self._framed())})
        await send({"type": "http.response.body", "body": self.body})


def joined(headers: Iterable[tuple[str, str]]) -> dict[str, str]:
    """Headers by lower-case name, with repeated lines joined."""
    lines: dict[str, list[str]] = {}
    for name, value in headers:
        lines.setdefault(name.lower(), []).append(value)
    return {name: ("; " if name == "cookie" else ", ").join(values) for name, values in lines.items()}


def asgi_lines(message: Message) -> Headers:
    return [(name.decode("latin-1"), value.decode("latin-1")) for name, value in message.get("headers", ())]


def to_asgi_lines(headers: Headers) -> list[tuple[bytes, bytes]]:
    return [(name.encode("latin-1"), value.encode("latin-1")) for name, value in headers]


def asgi_headers(message: Message) -> dict[str, str]:
    return joined(asgi_lines(message))


def wsgi_headers(environ: Mapping[str, Any]) -> dict[str, str]:
    return {
        name.removeprefix("HTTP_").replace("_", "-").lower(): str(value)
        for name, value in environ.items()
        if name.startswith("HTTP_") or (name in ("CONTENT_TYPE", "CONTENT_LENGTH", "REMOTE_USER") and value)
    }


def content_length(headers: Mapping[str, str]) -> int | None:
    try:
        return max(0, int(headers["content-length"]))
    except KeyError, ValueError:
        return None


async def asgi_body(receive: Receive) -> AsyncIterator[bytes]:
    """The chunks of a request body. Raises `EOFError` if the client disconnects first."""
    while True:
        message = await receive()
        if message["type"] != "http.request":
            raise EOFError
        yield message.get("body", b"")
        if not message.get("more_body"):
            return


def wsgi_body(environ: Mapping[str, Any]) -> AsyncIterator[bytes]:
    length = content_length(wsgi_headers(environ))
    return stream_body(environ["wsgi.input"], length if environ.get("wsgi.input_terminated") else length or 0)


async def stream_body(stream: Any, length: int | None) -> AsyncIterator[bytes]:
    """The chunks of a blocking stream. Raises `EOFError` if it ends before `length` bytes."""
    while length != 0 and (chunk := stream.read(min(READ_BYTES, length or READ_BYTES))):
        length = None if length is None else length - len(chunk)
        yield chunk
    if length:
        raise EOFError
