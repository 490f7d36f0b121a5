"""Deploys each shop with the processes that it needs."""

import abc
import asyncio
import secrets
import signal
import subprocess
import sys
from collections.abc import Mapping
from datetime import UTC, datetime
from typing import Any

import aiohttp
import semel
from redis.asyncio import Redis

from .processes import ENVIRONMENT, PreforkServer, Process, Processes, until
from .redis_shop import PENDING
from .timing import DEFAULT, STALL_S, Timers

OPEN_STATES = ("in_progress", "indeterminate")

TOKENS = """
[[token]]
token = "{token}"
tenant = "default"
operations = ["*"]
permissions = ["claim", "finish", "reconcile", "read_outcomes", "administer"]
"""

NODE = """
node_id = {id}
data_dir = "{data}"
listen = "{listen}"
peer_listen = "{peer}"
admin_listen = "127.0.0.1:{admin_port}"

[auth]
token_file = "{tokens}"
"""

ROUTE = """
[proxy]
principal = "shared"  # this shop has no login
release = []
in_flight_statuses = [401]  # without a login, a 401 can only be a provider's

[[proxy.route]]
match = "POST /checkout"
operation = "checkout"
key = "required"
service = "shop"
keep_request = true
keep_anonymous = true
"""
RESEND = 'on_failure = "resend"\nresend_for = "23h"\n'
HOLD = 'on_failure = "hold"\n'


def is_open(record: Mapping[str, Any]) -> bool:
    """A staged claim whose lease has expired is listed as in progress, but it sent nothing and its key is free."""
    if record["state"] == "in_progress" and record["phase"] == "staged":
        return datetime.fromisoformat(record["lease_deadline"]) > datetime.now(UTC)
    return record["state"] in OPEN_STATES


class System(abc.ABC):
    def __init__(self, name: str, processes: Processes, provider_has_keys: bool, timers: Timers) -> None:
        self.name = name
        self.processes = processes
        self.provider_has_keys = provider_has_keys
        self.timers = timers
        self.lease_s = timers.resend_lease_s if provider_has_keys else timers.hold_lease_s
        self._roles: dict[str, Process] = {}

    @abc.abstractmethod
    async def start(self, shop_settings: dict[str, str]) -> str:
        """Returns the URL that customers call."""

    async def process(self, role: str) -> Process | None:
        return self._roles.get(role)

    @abc.abstractmethod
    async def open_keys(self) -> int:
        """How many checkouts the system has yet to settle."""

    async def _start(self, role: str, port: int, command: list[str], **variables: str) -> str:
        self._roles[role] = await self.processes.start(role, port, command, variables)
        return self._roles[role].url

    async def _start_module(self, role: str, module: str, settings: dict[str, str]) -> str:
        command = [sys.executable, "-m", f"checkout.{module}"]
        self._roles[role] = await self.processes.start(role, self.processes.port(), command, settings, PreforkServer)
        return self._roles[role].url


class RedisSystem(System):
    async def start(self, shop_settings: dict[str, str]) -> str:
        port = self.processes.port()
        command = ["redis-server", "--bind", "127.0.0.1", "--port", str(port), "--dir", str(self.processes.directory)]
        await self._start("leader", port, [*command, "--appendonly", "yes", "--appendfsync", "always", "--save", ""])
        self._url = f"redis://127.0.0.1:{port}"
        settings = {"REDIS_URL": self._url, "LEASE_S": str(self.lease_s), "EFFECT_MAX_S": str(self.timers.effect_max_s)}
        await self._start_module("reconciler", "redis_sweeper", shop_settings | settings)
        return await self._start_module("shop", "redis_shop", shop_settings | settings)

    async def open_keys(self) -> int:
        async with Redis.from_url(self._url) as redis:
            return await redis.hlen(PENDING)


class SemelSystem(System):
    def __init__(
        self, name: str, processes: Processes, provider_has_keys: bool, timers: Timers, binary: str, nodes: int
    ) -> None:
        super().__init__(name, processes, provider_has_keys, timers)
        self._binary = binary
        self._nodes: list[Process] = []
        self._token = secrets.token_hex(24)
        self._addresses = [f"127.0.0.1:{processes.port()}" for _ in range(nodes)]
        self._endpoints = ",".join(f"http://{address}" for address in self._addresses)

    async def start(self, shop_settings: dict[str, str]) -> str:
        await self._start_cluster()
        route = ROUTE + (RESEND if self.provider_has_keys else HOLD)
        if self.timers != DEFAULT:
            route += f"lease_s = {self.lease_s}\n"
            async with self._client() as client:
                await client.records.set_policy({"effect_ms_max": self.timers.effect_max_s * 1000})

        secret = secrets.token_hex(24)
        shop = await self._start_module("shop", "semel_shop", shop_settings | {"RESOLVER_SECRET": secret})
        resolver = f"{shop}/resolve"
        variables = {"SEMEL_ENDPOINT": self._endpoints, "SEMEL_TOKEN": self._token, "SEMEL_RESOLVER_SECRET": secret}

        port = self.processes.port()
        flags = ["--service=shop", f"--url={resolver}", f"--metrics-listen=127.0.0.1:{port}"]
        await self._start("reconciler", port, [self._binary, "reconcile", *flags], **variables)

        port, config = self.processes.port(), self.processes.file("proxy.toml", route)
        flags = [f"--listen=127.0.0.1:{port}", f"--upstream={shop}", f"--config={config}"]
        return await self._start("proxy", port, [self._binary, "proxy", *flags], **variables)

    async def process(self, role: str) -> Process | None:
        return await until("a leader", self._leader) if role == "leader" else await super().process(role)

    async def open_keys(self) -> int:
        async with self._client() as client:
            found = [record for state in OPEN_STATES async for record in client.records.list(state=state)]
            if count := sum(map(is_open, found)):
                return count
            # Those listings could miss a key that moved from one state to the other.
            return sum([is_open(record) async for record in client.records.list(page_size=1000)])

    def _client(self) -> semel.AsyncClient:
        return semel.AsyncClient(self._endpoints, token=self._token, tenant="default", deadline_s=STALL_S)

    async def _start_cluster(self) -> None:
        tokens = self.processes.file("tokens.toml", TOKENS.format(token=self._token))
        init = [self._binary, "cluster", "init", "--allow-unencrypted", "--no-backup", f"--timeout={STALL_S}s"]
        for number, address in enumerate(self._addresses, 1):
            name, peer, admin_port = f"node-{number}", f"127.0.0.1:{self.processes.port()}", self.processes.port()
            data = self.processes.directory / name
            config = NODE.format(id=number, data=data, listen=address, peer=peer, admin_port=admin_port, tokens=tokens)
            command = [self._binary, "serve", "--config", str(self.processes.file(f"{name}.toml", config))]
            self._nodes.append(await self.processes.start(name, admin_port, command, {}))
            init.append(f"--node={number}={peer},{address}")
        init.append(f"--admin-endpoint={self._nodes[0].url}")
        await asyncio.to_thread(subprocess.run, init, env=ENVIRONMENT, check=True, stdout=subprocess.DEVNULL)
        await until("a leader", self._leader)

    async def _leader(self) -> Process | None:
        for node in self._nodes:
            async with aiohttp.request("GET", f"{node.url}/v1/status") as response:
                if (await response.json()).get("role") == "leader":
                    return node
        return None


class DurableSystem(SemelSystem):
    """Two instances of the shop, of which `worker` gets no customers. It needs no proxy and no reconciler."""

    async def start(self, shop_settings: dict[str, str]) -> str:
        await self._start_cluster()
        self.lease_s = DEFAULT.resend_lease_s  # On a busy machine, a shorter one ends attempts between their steps.
        self._release = self.processes.file("release", "1")
        settings = {"SEMEL_ENDPOINT": self._endpoints, "SEMEL_TOKEN": self._token, "RELEASE_FILE": str(self._release)}
        settings["SETTLES_AFTER_S"] = str(self.timers.effect_max_s)
        settings["PAYMENT_DEADLINE_S"] = str(self.timers.payment_deadline_s)
        await self._start_module("worker", "durable_shop", shop_settings | settings)
        return await self._start_module("shop", "durable_shop", shop_settings | settings)

    async def deploy(self, role: str) -> None:
        """Stops one instance gracefully, and starts the second release in its place."""
        self._release.write_text("2")
        instance = self._roles[role]
        assert isinstance(instance, PreforkServer)
        await instance.replace_worker(signal.SIGTERM)
