"""A loopback relay to the node. It gives each test its own tenants, and injects faults."""

from __future__ import annotations

import contextlib
import http.client
import json
import socketserver
import threading
import uuid
from dataclasses import dataclass, field
from http.server import BaseHTTPRequestHandler
from typing import Any

from .._http.contract.options import TENANT

UPSTREAM_S_MAX = 660.0
#: A worker may outlive a test, and must not go on waiting for the calls of that test's tenant.
DUE_WAIT_MS_MAX = 500

_REPORTS = ("complete", "release", "suspend")
_WITH_TENANT = ("due", "list", "policy/get", "policy/set")
# The delay is beyond a client's deadlines, so that it gives up at once.
_DOWN = {
    "code": "unavailable",
    "detail": "store_down()",
    "retryable": True,
    "effect": "none",
    "retry_after_ms": 120_000,
}
# A final refusal, so that the report is not queued.
_CRASHED = {"code": "stale_fence", "detail": "crash_after_effect()", "retryable": False, "effect": "none"}


@dataclass
class Scene:
    """The state of one test."""

    is_down: bool = False
    #: `crash`, or a call whose answer is to be lost. Each happens once.
    faults: list[str] = field(default_factory=list)
    #: The operation for which the crash waits.
    crash_step: str | None = None
    tenants: dict[str, str] = field(default_factory=dict)
    #: The fences that `claim` has granted, and those of them that were granted before a crash.
    granted: set[str] = field(default_factory=set)
    crashed: set[str] = field(default_factory=set)
    #: The records whose attempts have ended without a result. Some are calls that wait or back off.
    waiting: list[dict[str, Any]] = field(default_factory=list)

    def take_waiting(self) -> list[dict[str, Any]]:
        waiting, self.waiting = self.waiting, []
        return list({json.dumps(one, sort_keys=True): one for one in waiting}.values())

    def loses(self, reports: list[Any]) -> bool:
        """A crash ends every claim that is held, such as a route's along with that of a step inside it."""
        if self.crash_step in (None, *(one["record"]["operation"] for one in reports)) and self.take("crash"):
            self.crash_step = None
            self.crashed |= self.granted | {report.get("fence") for report in reports}
            return True
        return all(report.get("fence") in self.crashed for report in reports)

    def take(self, fault: str) -> bool:
        with contextlib.suppress(ValueError):
            self.faults.remove(fault)
            return True
        return False

    def enter(self, named: Any) -> None:
        """Replaces the tenant. An invalid one is left for the node to refuse."""
        if isinstance(named, dict) and TENANT.fullmatch(tenant := str(named.get("tenant") or "default")):
            named["tenant"] = self.tenants.setdefault(tenant, f"test-{uuid.uuid4().hex}")

    def leave(self, answer: bytes) -> bytes:
        for own, mapped in list(self.tenants.items()):
            answer = answer.replace(mapped.encode(), own.encode())
        return answer


class Relay(socketserver.ThreadingTCPServer):
    daemon_threads = True
    request_queue_size = 256

    def __init__(self, node_port: int) -> None:
        super().__init__(("127.0.0.1", 0), _Handler)
        self.node_port, self.scene = node_port, Scene(is_down=True)
        threading.Thread(target=self.serve_forever, name="semel-relay", daemon=True).start()


class _Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True
    server: Relay

    def handle(self) -> None:
        self._node = http.client.HTTPConnection("127.0.0.1", self.server.node_port, timeout=UPSTREAM_S_MAX)
        with contextlib.closing(self._node), contextlib.suppress(OSError):
            super().handle()

    def do_GET(self) -> None:
        self.send_error(405, "the test kit does not relay watch")

    def do_POST(self) -> None:
        scene, call = self.server.scene, self.path.removeprefix("/v1/")
        body = json.loads(self.rfile.read(int(self.headers["content-length"])))
        if scene.is_down:
            return self._answer(503, json.dumps(_DOWN).encode())
        commands = [pair for item in body["items"] for pair in item.items()] if call == "batch" else [(call, body)]
        for verb, command in commands:
            if verb == "suspend":
                scene.waiting.append(dict(command["record"]))
            if "settles_after_ms" in command:
                command["settles_after_ms"] = 1  # A test's provider has no lag.
            if verb == "due" and command.get("wait_ms"):
                command["wait_ms"] = DUE_WAIT_MS_MAX
            has_tenant = verb in _WITH_TENANT or (verb == "wake" and "record" not in command)
            scene.enter(command if has_tenant else command.get("record"))
            for read in command.get("reads", ()):
                scene.enter(read["record"])
            if after := command.get("after"):
                scene.enter(after["record"])
                if scene.faults or after["fence"] in scene.crashed:  # The client then sends that completion alone.
                    return self._answer(409, json.dumps(_CRASHED).encode())
            if request := command.get("step_of") or command.get("item_of"):
                for record in (request["record"], *request.get("link", {}).values()):
                    scene.enter(record)
                if request["fence"] in scene.crashed:
                    return self._answer(409, json.dumps(_CRASHED).encode())
        reports = [command for verb, command in commands if verb in _REPORTS]
        # An import begins its next row in the same call, and a step claims its next item.
        is_report = all(verb in (*_REPORTS, "begin") or "item_of" in command for verb, command in commands)
        if reports and is_report and scene.loses(reports):
            for command in reports:
                owner = {"record": command["record"], "fence": command["fence"]}
                self._forward("suspend", {**owner, "reason": "lease_lapsed", "in_flight": True})
            answer = (200, {"items": [{"refused": _CRASHED}] * len(commands)}) if call == "batch" else (409, _CRASHED)
            return self._answer(answer[0], json.dumps(answer[1]).encode())
        status, data = self._forward(call, body)
        if call == "claim" and status == 200 and (grant := json.loads(data))["answer"] == "new":
            scene.granted.add(grant["fence"])
            if scene.crash_step and grant.pop("takes_reads", None):  # A read that nobody reports could not crash.
                data = json.dumps(grant).encode()
        if any(map(scene.take, {call, *dict(commands)})):
            self.close_connection = True
        else:
            self._answer(status, scene.leave(data))

    def _forward(self, call: str, body: object) -> tuple[int, bytes]:
        data = json.dumps(body, ensure_ascii=False, separators=(",", ":")).encode()
        self._node.request("POST", f"/v1/{call}", data, {"content-type": "application/json"})
        response = self._node.getresponse()
        return response.status, response.read()

    def _answer(self, status: int, data: bytes) -> None:
        # Without the cluster id, which a client would pin, and without Semel-Calls, so that each call comes alone.
        head = f"HTTP/1.1 {status} \r\ncontent-type: application/json\r\ncontent-length: {len(data)}\r\n\r\n"
        self.wfile.write(head.encode() + data)

    def log_message(self, format: str, *args: Any) -> None:
        pass
