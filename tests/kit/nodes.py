"""Semel's own processes: nodes, clusters and the proxy."""

from __future__ import annotations

import base64
import functools
import json
import re
import secrets
import tomllib
import uuid
from collections.abc import Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Self, TypeVar

from .sandbox import SEMEL, Sandbox
from .waiting import WAIT_S, until
from .web import Response, request

N = TypeVar("N", bound="Node")
#: What a proxy without a configuration file must be told.
PROXY_FLAGS = ("--credential-headers=Authorization", "--release=401")


@functools.cache
def token(name: str) -> str:
    """The token of `admin` or of a tenant."""
    return f"{name}-{secrets.token_hex(20)}"


def write_tokens(box: Sandbox, *tenants: str, permissions: str = "claim reconcile read_outcomes administer") -> None:
    """Writes the token file of the nodes that start from now on."""
    grant = f'operations = ["*"]\npermissions = {json.dumps(permissions.split())}'
    grants = {"admin": 'permissions = ["cluster"]'} | {name: f'tenant = "{name}"\n{grant}' for name in tenants}
    box.file("tokens.toml", "".join(f'[[token]]\ntoken = "{token(name)}"\n{grants[name]}\n' for name in grants))


def confirm_if_asked(admin: str, refusal: str, admin_token: str) -> None:
    """Confirms the time that a node's refusal names, if it names one."""
    if asked := re.search(r"semel cluster confirm-time ([^`]+)`", refusal):
        answer = request(f"{admin}/v1/admin/confirm_time", {"time": asked[1]}, admin_token)
        assert answer.status in (200, 503, 504), answer.text


@dataclass(eq=False)
class Node:
    """`semel serve`. A change to a field takes effect at the next start."""

    box: Sandbox
    id: int = 1
    #: More TOML. Keys of `auth` and `limits` must be dotted, because those tables exist already.
    config: str = ""
    #: Of the data directory, the log and the configuration file.
    name: str = ""
    binary: Path = SEMEL
    flags: Sequence[str] = ()
    env: dict[str, str] = field(default_factory=dict)
    ip: str = "127.0.0.1"
    listen_ip: str = ""
    #: The client address that the cluster announces, such as a relay's.
    advertise: str = ""
    wal_segment_bytes: int = 1 << 20
    #: Whether `is_ready` confirms the time after a long stop, as an operator would.
    confirms_time: bool = False

    def __post_init__(self) -> None:
        self.name = self.name or f"node-{self.id}"
        self.data, self.log = self.box.dir / self.name, self.box.dir / f"{self.name}.log"
        self.ports = {name: self.box.port() for name in ("client", "peer", "admin")}

    def address(self, port: str) -> str:
        return f"{self.ip}:{self.ports[port]}"

    client = property(lambda self: self.address("client"))
    peer = property(lambda self: self.address("peer"))
    admin = property(lambda self: self.address("admin"))
    url = property(lambda self: f"http://{self.client}")
    member = property(lambda self: f"{self.id}={self.peer},{self.advertise or self.client}")

    def arguments(self) -> list[str]:
        """Writes the configuration, and returns the arguments that serve it."""
        ip = self.listen_ip or self.ip
        config = f"""
            node_id = {self.id}
            data_dir = "{self.name}"
            listen = "{ip}:{self.ports["client"]}"
            peer_listen = "{ip}:{self.ports["peer"]}"
            admin_listen = "{ip}:{self.ports["admin"]}"
            limits.wal_segment_bytes = {self.wal_segment_bytes}
            {'auth.token_file = "tokens.toml"' if (self.box.dir / "tokens.toml").exists() else ""}
            {f'advertise = "{self.advertise}"' if self.advertise else ""}
            {self.config}
        """
        return ["serve", f"--config={self.box.file(f'{self.name}.toml', config)}"]

    def set_up_backup(self) -> None:
        """Marks the directory of its backup, if it has one, as `cluster init` demands."""
        url = self.env.get("SEMEL_BACKUP_URL") or tomllib.loads(self.config).get("backup", {}).get("url")
        if url and "://" not in url:
            (self.box.dir / url).mkdir(exist_ok=True)
            (self.box.dir / url / "semel-backup").touch()

    def place_flags(self) -> list[str]:
        """The data directory and the ports, for a subclass that writes no configuration."""
        ports = [f"--listen={self.client}", f"--peer-listen={self.peer}", f"--admin-listen={self.admin}"]
        return [f"--data-dir={self.name}", *ports]

    def launch(self, **env: str) -> Self:
        """Starts the process without waiting for it."""
        self.process = self.box.spawn(self.name, self.binary, *self.arguments(), *self.flags, env=self.env | env)
        return self

    def start(self, **env: str) -> Self:
        self.launch(**env).process.until(self.is_alive, f"{self.name} to start")
        return self

    def wait_ready(self) -> Self:
        self.process.until(self.is_ready, f"{self.name} to be ready")
        return self

    def kill(self) -> Self:
        self.process.close()
        return self

    def stop(self) -> Self:
        self.process.terminate()
        assert self.process.wait(WAIT_S) == 0, self.log.read_text()[-3000:]
        return self

    def token(self, name: str) -> str:
        return token(name)

    def get(self, path: str) -> Response:
        """From the admin port."""
        return request(f"{self.ip}:{self.ports['admin']}{path}", token=self.token("admin"))

    def post(self, verb: str, body: Any, tenant: str = "acme") -> Response:
        """To the client port, once."""
        return request(f"{self.ip}:{self.ports['client']}/v1/{verb}", body, self.token(tenant))

    def is_alive(self) -> bool:
        return self.get("/healthz").status == 200

    def is_ready(self) -> bool:
        ready = self.get("/readyz")
        if self.confirms_time:
            confirm_if_asked(self.admin, ready.text, self.token("admin"))
        return ready.status == 200

    def status(self) -> Any:
        return self.get("/v1/status").json()

    def metric(self, name: str) -> float:
        [line] = (line for line in self.get("/metrics").text.splitlines() if line.startswith(f"{name} "))
        return float(line.split()[-1])

    def admin_flags(self) -> list[str]:
        return [f"--admin-endpoint=http://{self.admin}", f"--token={token('admin')}"]

    def api(self, verb: str, body: Any, tenant: str = "acme") -> Any:
        """Repeats a call while the cluster is unavailable. Returns the answer, or the problem document of a 4xx."""
        return until(lambda: got if (got := self.post(verb, body, tenant)).status < 500 else None, verb).json()

    def call(self, verb: str, key: str, tenant: str = "acme", **fields: Any) -> Any:
        """A call about a key of the operation `pay`."""
        return self.api(verb, {"record": {"operation": "pay", "key": key}, **fields}, tenant)

    def claim(self, key: str, tenant: str = "acme", **fields: Any) -> Any:
        return self.call("claim", key, tenant, **{"request": {}, "attempt_id": str(uuid.uuid4()), **fields})

    def complete(self, key: str, tenant: str = "acme", body: bytes = b"", **fields: Any) -> int:
        """Claims a new key and completes it, by default with `receipt-KEY`. Returns the position of the completion."""
        claim = self.claim(key, tenant, **fields)
        assert claim.get("answer") == "new", claim
        outcome = {"status": 200, "body": base64.b64encode(body or f"receipt-{key}".encode()).decode()}
        done = self.call("complete", key, tenant, fence=claim["fence"], outcome=outcome)
        assert done.get("state") == "completed", done
        return int(done["index"])


class DevNode(Node):
    def arguments(self) -> list[str]:
        return ["dev", *self.place_flags()]

    def token(self, name: str) -> str:
        return ""


def start_dev(box: Sandbox, *flags: str, **fields: Any) -> Node:
    """`semel dev`, which needs no token."""
    return DevNode(box, flags=flags, **fields).launch().wait_ready()


def start_cluster(box: Sandbox, size: int = 3, config: str = "", **fields: Any) -> list[Node]:
    """Nodes that accept `token("admin")` and `token("acme")`."""
    write_tokens(box, "acme")
    return form([Node(box, number + 1, config, **fields).start() for number in range(size)])


def form(nodes: Sequence[N], command: str = "cluster init") -> list[N]:
    """Makes a cluster of running nodes."""
    first, members = nodes[0], [f"--node={node.member}" for node in nodes]
    first.set_up_backup()
    first.box.run(*command.split(), *members, *first.admin_flags(), binary=first.binary)
    return [node.wait_ready() for node in nodes]


def leader_of(nodes: Sequence[N]) -> N:
    running = [node for node in nodes if node.process.poll() is None]
    return until(lambda: next((node for node in running if node.status()["role"] == "leader"), None), "a leader")


def with_statements(settings: str) -> str:
    """Adds the lines of `[proxy]` without which the proxy doesn't start, where `settings` has none of its own."""
    given = tomllib.loads(f"[proxy]\n{settings}")["proxy"]
    lines = {"release": "[401]", "trusted_proxies": '["127.0.0.0/8", "::1"]'}
    if given.get("principal", "none") == "none":
        lines["credential_headers"] = '["Authorization"]'
    return "".join(f"{name} = {value}\n" for name, value in lines.items() if name not in given) + settings


def start_proxy(
    box: Sandbox, endpoint: str, upstream: str, settings: str = "", *flags: str, binary: Path = SEMEL, **env: str
) -> str:
    """Returns the URL of a new `semel proxy`. `settings` continues the `[proxy]` table."""
    port = box.port()
    if binary == SEMEL:
        settings = with_statements(settings)
    config = box.file(f"{port}.toml", f"[proxy]\n{settings}\n")
    addresses = [f"--listen=127.0.0.1:{port}", f"--endpoint={endpoint}", f"--upstream={upstream}"]
    return box.serve(port, binary, "proxy", f"--config={config}", *addresses, *flags, **env)
