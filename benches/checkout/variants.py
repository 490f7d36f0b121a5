"""Starts one language's variants of the checkout, with new stores."""

from __future__ import annotations

import socket
from dataclasses import dataclass, replace
from pathlib import Path
from typing import NamedTuple
from urllib.parse import urljoin

from applications import GO_PROGRAMS, Application, Command
from kit import Process, Sandbox, token
from stores import start_postgres, start_restate, start_semel

MANY_CALLERS = 32


@dataclass(frozen=True)
class Variant:
    name: str
    url: str
    application: Process
    #: The processes of its store, except PostgreSQL, which all variants share.
    store: list[Process]
    #: Tells the load generator where to look for the effects.
    env: dict[str, str]

    @property
    def processes(self) -> list[Process]:
        return [self.application, *self.store]


class Build(NamedTuple):
    """A server of Semel, and the application with the SDK of the same version."""

    server: Path
    command: Command


def start_variants(box: Sandbox, application: Application, build: Build, release: Build | None) -> list[Variant]:
    provider_port = box.port()
    env = {
        "POSTGRES_URL": start_postgres(box),
        "PROVIDER_URL": box.serve(provider_port, GO_PROGRAMS / "provider", PORT=str(provider_port)),
        "POOL_SIZE": str(MANY_CALLERS),
        "SEMEL_TOKEN": token("acme"),
        "NODE_ENV": "production",
        "RESTATE_LOGGING": "WARN",
    }

    def serve(command: Command, system: str, *arguments: str, **more: str) -> tuple[str, Process]:
        port = box.port()
        variables = env | more | {"SYSTEM": system, "PORT": str(port)}
        process = box.spawn(f"{system}-{port}", *command(system), *arguments, env=variables)
        process.until(lambda: socket.create_connection(("127.0.0.1", port)), f"the {system} application").close()
        return f"http://127.0.0.1:{port}", process

    def start(name: str, command: Command, system: str, store: list[Process], **more: str) -> Variant:
        url, process = serve(command, system, **more)
        return Variant(name, f"{url}/checkout", process, store, env)

    def start_on_semel(prefix: str, server: Path, command: Command) -> list[Variant]:
        stores = {f"{prefix}-{size}": start_semel(box, f"{prefix}-{size}", size, server) for size in (1, 3)}
        if application.is_shared:
            url, process = serve(command, "semel", *(f"{name}={one.endpoint}" for name, one in stores.items()))
            return [Variant(name, f"{url}/{name}", process, one.processes, env) for name, one in stores.items()]
        return [
            start(name, command, "semel", one.processes, SEMEL_ENDPOINT=one.endpoint) for name, one in stores.items()
        ]

    command, variants = build.command, start_on_semel("semel", *build)
    if application.is_shared:
        variants.insert(0, replace(variants[0], name="plain", url=urljoin(variants[0].url, "plain"), store=[]))
    else:
        variants.insert(0, start("plain", command, "plain", []))
    if release:
        variants += start_on_semel("release", *release)
    if application.has_rivals:
        variants.append(start("dbos", command, "dbos", []))
        ingress, service = box.port(), box.port()
        url, process = serve(command, "restate", RESTATE_URL=f"http://127.0.0.1:{ingress}", SERVICE_PORT=str(service))
        deployment = {"uri": f"http://127.0.0.1:{service}", "use_http_11": application.restate_over_http1}
        endpoint, store = start_restate(box, ingress, deployment)
        variants.append(Variant("restate", f"{endpoint}/restate/call/Shop/checkout", process, store, env))
        variants.append(Variant("restate-route", f"{url}/checkout", process, store, env))
    return variants
