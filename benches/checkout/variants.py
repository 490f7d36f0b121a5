"""Starts one language's variants of the checkout, with new stores."""

from __future__ import annotations

import socket
from dataclasses import dataclass

from applications import CLIENTS, GO_PROGRAMS, Application, Command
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


def start_variants(box: Sandbox, application: Application, command: Command) -> list[Variant]:
    provider_port = box.port()
    env = {
        "POSTGRES_URL": start_postgres(box),
        "PROVIDER_URL": box.serve(provider_port, GO_PROGRAMS / "provider", PORT=str(provider_port)),
        "POOL_SIZE": str(MANY_CALLERS),
        "SEMEL_TOKEN": token("acme"),
        "PYTHONPATH": str(CLIENTS / "python/src"),
        "NODE_ENV": "production",
        "RESTATE_LOGGING": "WARN",
    }

    def serve(system: str, *arguments: str, **more: str) -> tuple[str, Process]:
        port = box.port()
        variables = env | more | {"SYSTEM": system, "PORT": str(port)}
        process = box.spawn(f"{system}-{port}", *command(system), *arguments, env=variables)
        process.until(lambda: socket.create_connection(("127.0.0.1", port)), f"the {system} application").close()
        return f"http://127.0.0.1:{port}", process

    def start(name: str, system: str, store: list[Process], **more: str) -> Variant:
        url, process = serve(system, **more)
        return Variant(name, f"{url}/checkout", process, store, env)

    clusters = {f"semel-{size}": start_semel(box, size) for size in (1, 3)}
    if application.is_shared:
        url, process = serve("semel", *(f"{name}={cluster.endpoint}" for name, cluster in clusters.items()))
        stores = {"plain": [], **{name: cluster.processes for name, cluster in clusters.items()}}
        return [Variant(name, f"{url}/{name}", process, store, env) for name, store in stores.items()]

    variants = [start("plain", "plain", [])]
    variants += [start(name, "semel", one.processes, SEMEL_ENDPOINT=one.endpoint) for name, one in clusters.items()]
    if application.has_rivals:
        variants.append(start("dbos", "dbos", []))
        ingress, service = box.port(), box.port()
        url, process = serve("restate", RESTATE_URL=f"http://127.0.0.1:{ingress}", SERVICE_PORT=str(service))
        deployment = {"uri": f"http://127.0.0.1:{service}", "use_http_11": application.restate_over_http1}
        endpoint, store = start_restate(box, ingress, deployment)
        variants.append(Variant("restate", f"{endpoint}/restate/call/Shop/checkout", process, store, env))
        variants.append(Variant("restate-route", f"{url}/checkout", process, store, env))
    return variants
