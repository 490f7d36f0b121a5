"""Starts PostgreSQL, Semel and Restate on loopback. Each syncs a write to disk before it answers."""

from __future__ import annotations

import os
import shutil
import signal
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import Any, NamedTuple

from applications import NODE_MODULES
from kit import WAIT_S, Node, Process, Sandbox, form, leader_of, request, until, write_tokens

#: The server's default. The kit's is small, to exercise rotation.
WAL_SEGMENT_BYTES = 64 << 20
ORDERS = "CREATE TABLE orders (id serial PRIMARY KEY, cart text NOT NULL)"
POSTGRES_SETTINGS = """
listen_addresses = '127.0.0.1'
unix_socket_directories = ''
fsync = on
synchronous_commit = on
max_connections = 300
shared_buffers = '256MB'
max_wal_size = '4GB'
"""
RESTATE_SETTINGS = """
disable-telemetry = true
log-filter = "warn"
listen-mode = "tcp"
bind-ip = "127.0.0.1"
advertised-host = "127.0.0.1"
bind-port = {fabric}
admin.bind-port = {admin}
ingress.bind-port = {ingress}
log-server.rocksdb-disable-wal-fsync = false
"""


class Store(NamedTuple):
    endpoint: str
    processes: list[Process]


def start_postgres(box: Sandbox, has_standby: bool = False) -> str:
    """Returns the URL of a database with the table of orders. A standby syncs each commit before it is answered."""
    # Debian keeps the server's programs off the PATH.
    initdb = shutil.which("initdb") or max(Path("/usr/lib/postgresql").glob("*/bin/initdb"), default=None)
    if not initdb:
        sys.exit("PostgreSQL is not installed: initdb is not on the PATH")
    programs = Path(initdb).resolve().parent
    directory = Path(box.enter_context(tempfile.TemporaryDirectory(prefix="semel-postgres-")))
    options: dict[str, Any] = {"cwd": directory, "env": box.env}
    if os.geteuid() == 0:  # PostgreSQL refuses to run as root.
        shutil.chown(directory, "nobody")
        options["user"] = "nobody"

    def serve(data: str) -> str:
        port = box.port()
        process = box.spawn(f"postgres-{port}", programs / "postgres", "-D", data, "-p", port, **options)
        # Unlike SIGKILL, this also ends its children and frees its shared memory.
        box.callback(process.wait, WAIT_S)
        box.callback(process.send_signal, signal.SIGQUIT)
        process.until(lambda: "ready to accept" in process.log.read_text(), "PostgreSQL")
        return f"postgresql://postgres@127.0.0.1:{port}/postgres"

    def query(sql: str) -> str:
        return box.run("-XAtc", sql, url, binary=programs / "psql").stdout.strip()

    subprocess.check_output([initdb, *"-U postgres --auth=trust --encoding=UTF8 --no-locale data".split()], **options)
    with (directory / "data/postgresql.conf").open("a") as config:
        config.write(POSTGRES_SETTINGS)
    url = serve("data")
    query(ORDERS)
    if has_standby:
        subprocess.check_output([programs / "pg_basebackup", *"-R -c fast -D standby -d".split(), url], **options)
        serve("standby")
        query("ALTER SYSTEM SET synchronous_standby_names = '*'")
        query("SELECT pg_reload_conf()")
        until(lambda: query("SELECT sync_state FROM pg_stat_replication") == "sync", "a synchronous standby")
    return url


def start_semel(box: Sandbox, name: str, size: int) -> Store:
    """The endpoint lists the nodes, with the leader first."""
    own = box.enter_context(Sandbox(box.dir / name))
    write_tokens(own, "acme", permissions="claim finish")
    nodes = [Node(own, number + 1, wal_segment_bytes=WAL_SEGMENT_BYTES) for number in range(size)]
    form([node.start() for node in nodes])
    leader = leader_of(nodes)
    nodes.sort(key=lambda node: node is not leader)
    return Store(",".join(node.url for node in nodes), [node.process for node in nodes])


def start_restate(box: Sandbox, ingress_port: int, deployment: dict[str, object]) -> Store:
    """Registers a running application. The endpoint is the ingress."""
    [binary] = NODE_MODULES.glob("@restatedev/restate-server-*/bin/restate-server")
    ports = {"fabric": box.port(), "admin": box.port(), "ingress": ingress_port}
    config = box.file("restate.toml", RESTATE_SETTINGS.format(**ports))
    process = box.spawn("restate-server", binary, f"--config-file={config}", env={"DO_NOT_TRACK": "1"})
    admin, ingress = (f"http://127.0.0.1:{ports[name]}" for name in ("admin", "ingress"))
    process.until(lambda: request(f"{admin}/deployments", deployment).status < 300, "Restate to register the shop")
    process.until(lambda: "Shop" in request(f"{ingress}/restate/health").text, "Restate's ingress")
    return Store(ingress, [process])
