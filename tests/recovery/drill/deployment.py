"""The drill's processes: S3, PostgreSQL, two clusters, and each shop with its proxy and reconciler."""

import json
import socket
import sys
from pathlib import Path
from typing import Any, Self

import kit
import psycopg
from checkout.shop import ORDERS_TABLE
from checkout.systems import HOLD, RESEND
from checkout.timing import DEFAULT
from kit.releases import LAST, extract_release, release_binary

BACKUP_URL = "s3://backups/drill"
RECOVERY = {"hold": HOLD, "resend": RESEND, "receipt": 'on_failure = "receipt"\n'}
DEBITS_TABLE = "CREATE TABLE debits (id serial PRIMARY KEY, checkout int, cents int)"


def endpoints(nodes: list[kit.Node]) -> str:
    return ",".join(node.url for node in nodes)


class Node(kit.Node):
    def launch(self, **env: str) -> Self:
        # Linux shares the CPU among sessions. In that of the load generator, a busy machine starves the heartbeats.
        self.process = self.box.spawn(self.name, self.binary, *self.arguments(), env=env, start_new_session=True)
        return self


class Site:
    """Starts the original cluster on the last release. The standby nodes stay down until the restore."""

    def __init__(self, box: kit.Sandbox) -> None:
        self.box = box
        self.old_binary = release_binary(LAST)
        self.old_source = extract_release(LAST, box.dir / "release", "clients/python/src")
        self.postgres = kit.start_postgres(box)
        s3_port = kit.start_s3(box.enter_context(kit.Sandbox(box.dir / "s3")))
        box.env |= kit.s3_variables(s3_port)
        #: The original cluster's connection to S3.
        self.uplink = kit.Relay(box, s3_port)
        kit.write_tokens(box, "default")
        self.original = self._nodes("original", self.uplink.url, self.old_binary)
        self.standby = self._nodes("standby", f"http://127.0.0.1:{s3_port}", kit.SEMEL)
        self.active = kit.form([node.start() for node in self.original])

    def _nodes(self, name: str, s3: str, binary: Path) -> list[kit.Node]:
        config = f'[backup]\nurl = "{BACKUP_URL}"\nendpoint = "{s3}"'
        return [Node(self.box, number, config, f"{name}-{number}", binary) for number in (1, 2, 3)]

    def upgrade(self, node: kit.Node) -> None:
        node.stop().binary = kit.SEMEL
        node.launch().wait_ready()

    def wait_for_backup(self) -> None:
        applied = int(kit.leader_of(self.active).status()["applied"])
        kit.until(
            lambda: int(json.loads(self.box.run("verify", BACKUP_URL).stdout)["position"]) >= applied, "the backup"
        )

    def restore(self, gap_end: str) -> None:
        members = [f"--node={node.start().member}" for node in self.standby]
        self.box.run("restore", BACKUP_URL, f"--gap-end={gap_end}", *members, *self.standby[0].admin_flags())
        self.active = self.standby

    def records(self, **filters: str) -> dict[str, Any]:
        """The active cluster's records, by key."""
        node, query, found = kit.leader_of(self.active), {"page_size": 1000, **filters}, {}
        while True:
            page = node.api("list", query, "default")
            found.update({record["record"]["key"]: record for record in page["records"]})
            if not page.get("cursor"):
                return found
            query["cursor"] = page["cursor"]


class Service:
    """One shop. Its name is also that of its database, its operation and its service in Semel."""

    def __init__(self, site: Site, name: str) -> None:
        self._site, self._box, self.name = site, site.box, name
        with psycopg.connect(site.postgres, autocommit=True) as connection:
            connection.execute(f"CREATE DATABASE {name}")
        self.database = f"{site.postgres.rpartition('/')[0]}/{name}"
        with psycopg.connect(self.database) as connection:
            connection.execute(f"{ORDERS_TABLE}; {DEBITS_TABLE}")
        self.provider_has_keys = name == "resend"
        self.provider_port, self._shop_port = self._box.port(), self._box.port()
        self._port = self._shop_port if name == "sdk" else self._box.port()
        self.url, self.shop_url = f"http://127.0.0.1:{self._port}", f"http://127.0.0.1:{self._shop_port}"
        self._env = {"SEMEL_ENDPOINT": endpoints(site.original + site.standby), "SEMEL_TOKEN": kit.token("default")}
        self._upgraded = False
        if name != "sdk":
            self._start_shop(kit.ROOT)
        self._front = self._start_front()

    def upgrade(self) -> None:
        stop(self._front)
        self._upgraded = True
        self._front = self._start_front()

    def record(self, key: str) -> object:
        return self._site.records(operation=self.name).get(key, f"the unknown key {key} of {self.name}")

    def start_reconciler(self) -> kit.Process:
        resolver = [f"--url={self.shop_url}/resolve", f"--secret={kit.token('resolver')}"]
        flags = [f"--postgres={self.database}", "--operation=receipt"] if self.name == "receipt" else resolver
        command = [kit.SEMEL, "reconcile", f"--service={self.name}", *flags]
        return self._box.spawn(f"{self.name}-reconciler", *command, env=self._env)

    def start_stale_proxy(self) -> str:
        """Returns the URL of a second proxy, which knows only the original cluster."""
        self._start_proxy("stale-proxy", port := self._box.port(), SEMEL_ENDPOINT=endpoints(self._site.original))
        return f"http://127.0.0.1:{port}"

    def _start_front(self) -> kit.Process:
        """Starts the process that customers call."""
        if self.name == "sdk":
            return self._start_shop(kit.ROOT if self._upgraded else self._site.old_source)
        return self._start_proxy("proxy", self._port)

    def _start_proxy(self, role: str, port: int, **env: str) -> kit.Process:
        route = f'[[proxy.route]]\nmatch = "POST /checkout"\noperation = "{self.name}"\nkey = "required"\n'
        # Without a principal, nobody gets the response that a verdict gives to a lost request.
        route += 'principal = { header = "Authorization", secret = true }\n'
        if self._upgraded:
            route += f'service = "{self.name}"\nkeep_request = true\nkeep_anonymous = true\n{RECOVERY[self.name]}'
        config = self._box.file(f"{self.name}-{role}.toml", route)
        binary = kit.SEMEL if self._upgraded else self._site.old_binary
        flags = [f"--config={config}", f"--listen=127.0.0.1:{port}", f"--upstream={self.shop_url}", *kit.PROXY_FLAGS]
        return self._serve(role, port, [binary, "proxy", *flags], env)

    def _start_shop(self, sdk_source: Path) -> kit.Process:
        env = {
            "PYTHONPATH": f"{kit.ROOT}/examples:{sdk_source}/clients/python/src",
            "DATABASE_URL": self.database,
            "PROVIDER_URL": f"http://127.0.0.1:{self.provider_port}",
            "PROVIDER_HAS_KEYS": "yes" if self.provider_has_keys else "",
            "PROVIDER_TIMEOUT_S": str(DEFAULT.provider_timeout_s),
            "RESOLVER_SECRET": kit.token("resolver"),
            "SEMEL_FOLLOW_RESTORES": "true",
            "UPGRADED": "yes" if self._upgraded else "",
        }
        command = [sys.executable, Path(__file__).with_name("drill_shops.py"), self.name, self._shop_port]
        return self._serve("shop", self._shop_port, command, env)

    def _serve(self, role: str, port: int, command: list[object], env: dict[str, str]) -> kit.Process:
        process = self._box.spawn(f"{self.name}-{role}", *command, env=self._env | env, start_new_session=True)
        process.until(lambda: socket.create_connection(("127.0.0.1", port)), f"the {role} to listen").close()
        return process


def stop(process: kit.Process) -> None:
    process.terminate()
    assert process.wait(kit.WAIT_S) == 0, process.log.read_text()[-3000:]
