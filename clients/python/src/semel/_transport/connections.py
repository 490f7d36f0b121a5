"""`http.client` without its two largest costs. Tracing libraries that patch that module still see each request."""

from __future__ import annotations

import http.client
import re
from typing import Any

_SUCCESS = re.compile(rb"HTTP/1\.1 200 OK\r\n((?:[a-z0-9-]+: [!-~][ -~]*\r\n){1,32})\r\n")
_FIELD = re.compile(r"([^:]+): (.*)\r\n")


class Response(http.client.HTTPResponse):
    """Reads the head of a node's usual response itself, because the base class uses the parser of `email`."""

    def begin(self) -> None:
        head = _SUCCESS.match(self.fp.peek())
        lines = _FIELD.findall(head[1].decode()) if head else []
        fields = dict(lines)
        length = fields.get("content-length", "")
        is_plain = len(fields) == len(lines) and "transfer-encoding" not in fields and "connection" not in fields
        if not (head and is_plain and length.isdecimal() and len(length) < 10):
            return super().begin()
        self.fp.read(head.end())
        self.code = self.status = 200
        self.version, self.reason, self.length, self.chunked, self.will_close = 11, "OK", int(length), False, False
        self.headers = self.msg = http.client.HTTPMessage()
        for name, value in fields.items():
            self.headers.set_raw(name, value)


class Connection(http.client.HTTPConnection):
    """Sends a request's head and body in one write, so that the node wakes once."""

    response_class = Response
    _unsent_body = b""

    def endheaders(self, message_body: Any = None, *, encode_chunked: bool = False) -> None:
        self._unsent_body = message_body or b""
        super().endheaders()

    def send(self, data: Any) -> None:
        body, self._unsent_body = self._unsent_body, b""
        super().send(data + body)


class TlsConnection(Connection, http.client.HTTPSConnection):
    pass
