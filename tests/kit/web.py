"""An HTTP client, a mock server and the effect ledger."""

from __future__ import annotations

import json
import threading
from collections import Counter
from collections.abc import Callable
from contextlib import closing
from http.client import HTTPConnection, HTTPMessage
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any, NamedTuple

from .sandbox import Sandbox
from .waiting import WAIT_S


class Response(NamedTuple):
    status: int
    text: str
    headers: HTTPMessage

    def json(self) -> Any:
        return json.loads(self.text)


def request(
    url: str, body: Any = None, token: str = "", *, method: str = "", headers: dict[str, str] | None = None
) -> Response:
    """A GET, or a POST of bytes or JSON. The path is sent as written, and nothing is retried or redirected."""
    address, _, path = url.removeprefix("http://").partition("/")
    sent = {"authorization": f"Bearer {token}"} if token else {}
    if body is not None and not isinstance(body, bytes):
        body, sent["content-type"] = json.dumps(body), "application/json"
    sent |= {name.lower(): value for name, value in (headers or {}).items()}
    with closing(HTTPConnection(address, timeout=WAIT_S / 2)) as connection:
        connection.request(method or ("GET" if body is None else "POST"), f"/{path}", body, sent)
        response = connection.getresponse()
        return Response(response.status, response.read().decode(errors="replace"), response.headers)


def start_mock(box: Sandbox, respond: Callable[[str], tuple[Any, ...] | None]) -> tuple[str, list[str]]:
    """Serves `respond(path)`: (status, body, headers...), or None to hang up. Returns the address and the paths."""
    paths = []

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            self.rfile.read(int(self.headers.get("content-length", 0)))
            paths.append(self.path)
            if response := respond(self.path):
                status, body, *headers = response
                self.send_response_only(status)
                for header in [("content-length", str(len(body.encode()))), *headers]:
                    self.send_header(*header)
                self.end_headers()
                self.wfile.write(body.encode())

        do_POST = do_PUT = do_PATCH = do_DELETE = do_GET

    server = box.enter_context(ThreadingHTTPServer(("127.0.0.1", 0), Handler))
    server.socket.listen(128)
    threading.Thread(target=server.serve_forever, args=[0.05], daemon=True).start()
    box.callback(server.shutdown)
    return f"127.0.0.1:{server.server_port}", paths


class Ledger:
    """A service in which every request is an effect, named by its path. It outlives the processes that a test kills."""

    def __init__(self, box: Sandbox) -> None:
        #: While this is clear, effects happen but their responses are held back.
        self.answering = threading.Event()
        self.answering.set()
        address, self.effects = start_mock(box, self._respond)
        self.url = f"http://{address}"
        box.callback(self.answering.set)

    def counts(self) -> Counter[str]:
        return Counter(self.effects)

    def _respond(self, path: str) -> tuple[Any, ...]:
        receipt = json.dumps({"effect": path, "count": self.effects.count(path)})
        self.answering.wait()
        return 201, receipt, ("content-type", "application/json")
