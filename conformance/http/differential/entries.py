"""Builds and starts the entry points, sends requests to them and reads their effects."""

from __future__ import annotations

import json
import os
import select
import socket
import subprocess
import sys
import threading
import time
from collections import defaultdict
from contextlib import suppress
from dataclasses import dataclass
from functools import cache, partial
from http.client import HTTPConnection, HTTPException
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

from kit import ROOT, SEMEL, WAIT_S, Node, Sandbox, start_proxy
from kit.nodes import with_statements

from .messages import Answer, Effect, Request

HERE = Path(__file__).resolve().parent
PROFILES: dict[str, dict[str, Any]] = json.loads((HERE.parent / "profiles.json").read_bytes())
#: Keys of `[proxy]`. All others belong to a route.
PROXY_WIDE = "tenant principal credential_headers ignore_cookies outcome_bytes_max problem_base upgrade".split()
METHODS = ["POST", "PATCH"]
#: Unless `methods` is given, only a key header counts in these.
OTHER_METHODS = ["PUT", "DELETE"]
#: Below the shortest keep-alive time-out of the servers.
IDLE_S = 1


class Effects:
    """Follows a program's stdout."""

    def __init__(self, box: Sandbox, path: Path) -> None:
        self._file, self._rest, self._lock = box.enter_context(path.open("rb", buffering=0)), b"", threading.Lock()
        self._by_id: defaultdict[str, list[Effect]] = defaultdict(list)

    def of(self, effect_id: str) -> list[Effect]:
        with self._lock:
            *lines, self._rest = (self._rest + self._file.read()).split(b"\n")
            for words in (line.decode().split() for line in lines if line.startswith(b"effect ")):
                self._by_id[words[1]].append(Effect(*words[2:]))
            return list(self._by_id.get(effect_id, []))


class Entry:
    is_proxy = False
    #: Nothing between the client and the handler is newer than the last release.
    is_old = False

    def __init__(self, name: str, url: str, effects: Effects, profiles: list[str]) -> None:
        self.name, self.url, self.effects, self.profiles = name, url, effects, profiles
        self._idle: defaultdict[str, list[tuple[HTTPConnection, float]]] = defaultdict(list)

    def url_for(self, profile: str) -> str:
        return self.url

    def _connection(self, url: str) -> HTTPConnection:
        with suppress(IndexError):
            while True:
                connection, used = self._idle[url].pop()
                if time.monotonic() - used < IDLE_S and not select.select([connection.sock], [], [], 0)[0]:
                    return connection
                connection.close()
        return HTTPConnection(url.removeprefix("http://"), timeout=WAIT_S / 2)

    def send(self, profile: str, request: Request, effect_id: str) -> Answer:
        """Sends a prepared request as it is written, once."""
        connection = self._connection(url := self.url_for(profile))
        connection.putrequest(request.method, request.target, skip_host=True, skip_accept_encoding=True)
        framing = ("Transfer-Encoding", "chunked") if request.chunked else ("Content-Length", str(len(request.body)))
        for line in (*request.headers, framing, ("X-Profile", profile), ("X-Script", request.script.encode(effect_id))):
            connection.putheader(*line)
        try:
            # A server may answer and close before it has read the body.
            with suppress(BrokenPipeError, ConnectionResetError):
                connection.endheaders(request.body, encode_chunked=request.chunked)
            response = connection.getresponse()
            body = response.read()
        except (OSError, HTTPException) as error:
            connection.close()
            return Answer(0, {}, repr(error).encode(), self.effects.of(effect_id))
        # After an exception or an unread body, some servers close the connection without saying so.
        if connection.sock and not request.script.throw and response.status not in (400, 413):
            self._idle[url].append((connection, time.monotonic()))
        else:
            connection.close()
        headers = {name.lower(): response.getheader(name, "") for name in response.headers}
        return Answer(response.status, headers, body, self.effects.of(effect_id))


def toml(value: Any) -> str:
    if isinstance(value, dict):
        return "{" + ", ".join(f"{name} = {toml(member)}" for name, member in value.items()) + "}"
    return f"[{', '.join(map(toml, value))}]" if isinstance(value, list) else json.dumps(value)


@cache
def auth_url() -> str:
    """A login that lets everybody pass. With it the proxy identifies users, as a principal function does."""

    class Login(BaseHTTPRequestHandler):
        protocol_version = "HTTP/1.1"

        def do_GET(self) -> None:
            self.send_response_only(204)
            self.end_headers()

    class Server(ThreadingHTTPServer):
        request_queue_size = 128

    server = Server(("127.0.0.1", 0), Login)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    return f"http://127.0.0.1:{server.server_port}"


def proxy_settings(profile: str) -> str:
    route = dict(PROFILES[profile])
    route.pop("hash_principal", None)  # The proxy's header principal is readable already.
    settings = {name: route.pop(name) for name in PROXY_WIDE if name in route}
    if "header" in settings.get("principal", ""):
        settings["auth_url"] = auth_url()
    if "preset" not in route:
        settings["release"] = route.pop("release", [])
    # The proxy would learn CORS grants from other cases. Middleware leaves them to the application.
    settings["cors_origins"] = []
    if route:
        rules: dict[str, dict[str, Any]] = {one: {"key": "ignore"} for one in METHODS + OTHER_METHODS}
        if not route.keys() & {"methods", "key_from", "preset"}:
            spread = {name: value for name, value in route.items() if name not in ("key", "duplicate_window")}
            rules |= dict.fromkeys(OTHER_METHODS, spread)
        rules |= dict.fromkeys(route.pop("methods", METHODS), route)
        settings["route"] = [{"match": f"{one} {path}", **rules[one]} for one in rules for path in ("/", "/{*rest}")]
    return "\n".join(f"{name} = {toml(value)}" for name, value in settings.items())


class Proxy(Entry):
    """`semel proxy` in front of another entry. A profile's process starts with its first request."""

    is_proxy = True

    def __init__(self, name: str, node: Node, upstream: Entry, binary: Path = SEMEL) -> None:
        super().__init__(name, upstream.url, upstream.effects, upstream.profiles)
        self._node, self._binary, self._lock = node, binary, threading.Lock()
        self._urls: dict[str, str] = {}

    def url_for(self, profile: str) -> str:
        if profile not in self._urls:
            with self._lock:
                if profile not in self._urls:
                    node, settings = self._node, with_statements(proxy_settings(profile))
                    self._urls[profile] = start_proxy(node.box, node.url, self.url, settings, binary=self._binary)
        return self._urls[profile]


def start_reference(node: Node) -> Proxy:
    box, port = node.box, node.box.port()
    url = box.serve(port, sys.executable, HERE / "upstream.py", port)
    return Proxy("proxy", node, Entry("upstream", url, Effects(box, box.dir / f"{port}.log"), list(PROFILES)))


@dataclass(frozen=True)
class Application:
    language: str
    directory: Path
    run: list[str]
    entries: dict[str, dict[str, list[str]]]
    build: tuple[list[str], ...] = ()
    profiles: Path = HERE.parent / "profiles.json"

    def start(self, node: Node) -> list[Entry]:
        for command in self.build:
            done = subprocess.run(command, cwd=self.directory, capture_output=True, text=True, timeout=900)
            assert done.returncode == 0, f"{command} failed:\n{done.stdout[-3000:]}{done.stderr[-3000:]}"
        box, ports = node.box, {name: node.box.port() for name in self.entries}
        env = {name: value for name, value in os.environ.items() if not name.startswith("SEMEL_")} | {
            "SEMEL_ENDPOINT": node.url,
            "CONFORMANCE_PORTS": ",".join(f"{name}={port}" for name, port in ports.items()),
            "CONFORMANCE_PROFILES": str(self.profiles),
        }
        output = box.dir / f"{self.language}.out"
        with output.open("a") as stdout, output.with_suffix(".log").open("a") as stderr:
            options: dict[str, Any] = {"stdout": stdout, "stderr": stderr, "start_new_session": True}
            process = box.spawn(self.language, *self.run, env=env, cwd=self.directory, **options)
        for name, port in ports.items():
            process.until(partial(socket.create_connection, ("127.0.0.1", port)), f"{name} to listen").close()
        effects = Effects(box, output)
        return [
            Entry(name, f"http://127.0.0.1:{port}", effects, self.entries[name].get("profiles", list(PROFILES)))
            for name, port in ports.items()
        ]


def discover() -> list[Application]:
    found = [Application("rust", ROOT, [str(SEMEL.parent / "conformance_http")], {"axum": {}})]
    for manifest in sorted(ROOT.glob("clients/*/conformance-http.json")):
        found.append(Application(manifest.parent.name, manifest.parent, **json.loads(manifest.read_bytes())))
    return found
