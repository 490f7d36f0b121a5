"""Starts one language's variants of the checkout, with new stores."""

from __future__ import annotations

import socket
from dataclasses import dataclass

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
    #: Those of one request.
    effects: str = "order,charge,mail"
    #: The size of a request's cart.
    items: int = 0
    #: Whether a repeated key must get the first answer.
    replays: bool = True

    @property
    def processes(self) -> list[Process]:
        return [self.application, *self.store]


def start_effects(box: Sandbox) -> dict[str, str]:
    """Starts PostgreSQL and the provider, and returns the variables of every application."""
    provider_port = box.port()
    return {
        "POSTGRES_URL": start_postgres(box),
        "PROVIDER_URL": box.serve(provider_port, GO_PROGRAMS / "provider", PORT=str(provider_port)),
        "POOL_SIZE": str(MANY_CALLERS),
        "SEMEL_TOKEN": token("acme"),
        "NODE_ENV": "production",
        "RESTATE_LOGGING": "WARN",
    }


def serve(box: Sandbox, command: list[object], system: str, **env: str) -> tuple[str, Process]:
    port = box.port()
    process = box.spawn(f"{system}-{port}", *command, env=env | {"SYSTEM": system, "PORT": str(port)})
    process.until(lambda: socket.create_connection(("127.0.0.1", port)), f"the {system} application").close()
    return f"http://127.0.0.1:{port}", process


def start_variants(box: Sandbox, application: Application, command: Command) -> list[Variant]:
    env = start_effects(box)
    stores = {f"semel-{size}": start_semel(box, f"semel-{size}", size) for size in (1, 3)}
    handler, effects = ("mail", "mail") if application.has_one_effect else ("checkout", Variant.effects)
    variants: list[Variant] = []

    def start(system: str, *arguments: str, **more: str) -> tuple[str, Process]:
        return serve(box, [*command(system), *arguments], system, **env | more)

    def add(name: str, served: tuple[str, Process], path: str, store: list[Process]) -> None:
        url, process = served
        variants.append(Variant(name, f"{url}/{path}", process, store, env, effects, replays=name != "plain"))

    if application.is_shared:
        served = start("semel", *(f"{name}={store.endpoint}" for name, store in stores.items()))
        add("plain", served, "plain", [])
        for name, store in stores.items():
            add(name, served, name, store.processes)
    elif application.has_one_effect:
        by_store = {name: start("mail", SEMEL_ENDPOINT=store.endpoint) for name, store in stores.items()}
        add("plain", by_store["semel-1"], "plain", [])
        for name, store in stores.items():
            add(name, by_store[name], "middleware", store.processes)
        add("table", by_store["semel-1"], "table", [])
        replicated = start_postgres(box, has_standby=True)
        add(
            "table-standby",
            start("mail", SEMEL_ENDPOINT=stores["semel-1"].endpoint, POSTGRES_URL=replicated),
            "table",
            [],
        )
    else:
        add("plain", start("plain"), "checkout", [])
        for name, store in stores.items():
            add(name, start("semel", SEMEL_ENDPOINT=store.endpoint), "checkout", store.processes)
        if application.has_rivals:
            add("dbos", start("dbos"), "checkout", [])
    if application.has_rivals:
        ingress, service = box.port(), box.port()
        url, process = start("restate", RESTATE_URL=f"http://127.0.0.1:{ingress}", SERVICE_PORT=str(service))
        deployment = {"uri": f"http://127.0.0.1:{service}", "use_http_11": application.restate_over_http1}
        endpoint, processes = start_restate(box, ingress, deployment)
        add("restate", (endpoint, process), f"restate/call/Shop/{handler}", processes)
        add("restate-route", (url, process), handler, processes)
    return variants
