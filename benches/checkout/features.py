"""Measures each way into Semel for one caller and one node, at a usual size and at ten times that.

Every route takes {"id": CART, "items": [{"sku": TEXT, "quantity": NUMBER}, ...]}, and sends one mail.

    /plain       without protection
    /middleware  behind the SDK's middleware
    /run         with `run`, whose request is the body
    /durable     as the one step of a durable function, whose argument is the body
    /steps       the same, after a `once` step for each item
    /each        the same, after `steps.each` over the items
    /import      without protection, after an import that handles the items one by one

The work for an item does nothing.
"""

from __future__ import annotations

import socket
from statistics import median

from applications import Application, Command
from kit import PROXY_FLAGS, SEMEL, Process, Sandbox
from rounds import Load, load
from stores import start_semel
from table import print_row
from variants import Variant, serve, start_effects

ITEMS, BULK_ITEMS, GROWTH = 20, 100, 10
COLUMNS = ("Language", "Way", "Items", "Added (ms)", "Growth", "Added application CPU (ms)", "Semel's CPU (ms)")
#: By the way and the number of items.
Results = dict[tuple[str, int], list[Load]]


def sizes(way: str) -> tuple[int, int]:
    usual = BULK_ITEMS if way in ("each", "import") else ITEMS
    return usual, GROWTH * usual


def start_proxy(box: Sandbox, upstream: str, **env: str) -> tuple[str, Process]:
    port = box.port()
    flags = [f"--listen=127.0.0.1:{port}", f"--upstream={upstream}", *PROXY_FLAGS]
    process = box.spawn("proxy", SEMEL, "proxy", *flags, env=env)
    process.until(lambda: socket.create_connection(("127.0.0.1", port)), "the proxy").close()
    return f"http://127.0.0.1:{port}", process


def start(box: Sandbox, application: Application, command: Command) -> list[Variant]:
    endpoint, nodes = start_semel(box, "semel", 1)
    env = start_effects(box) | {"SEMEL_ENDPOINT": endpoint}
    url, process = serve(box, command("mail"), "mail", **env)
    variants = [
        Variant("plain", f"{url}/plain", process, [], env, "mail", items, replays=False)
        for items in sorted({items for way in application.features for items in sizes(way)})
    ]
    for way in application.features:
        route, store = f"{url}/{way}", nodes
        if way == "proxy":
            front, proxy = start_proxy(box, url, **env)
            route, store = f"{front}/plain", [*nodes, proxy]
        variants += (Variant(way, route, process, store, env, "mail", items, way != "import") for items in sizes(way))
    return variants


def measure(variants: list[Variant], warm_up_s: float, rounds: int, seconds: float) -> Results:
    for variant in variants:
        load(variant, 1, warm_up_s / len(variants))
    results: Results = {(variant.name, variant.items): [] for variant in variants}
    for number in range(rounds):
        for variant in reversed(variants) if number % 2 else variants:
            results[variant.name, variant.items].append(load(variant, 1, seconds))
    return results


def print_rows(application: Application, results: Results) -> None:
    times = {case: median(one.median_ms for one in loads) for case, loads in results.items()}
    cpu = {case: median(one.cpu_ms for one in loads) for case, loads in results.items()}
    for way in application.features:
        added = [times[way, items] - times["plain", items] for items in sizes(way)]
        print_row(
            application.title,
            way,
            " / ".join(f"{items:,}" for items in sizes(way)),
            " / ".join(f"{ms:.2f}" for ms in added),
            f"{added[1] / added[0]:.1f}" if min(added) > 0 else "",
            " / ".join(f"{cpu[way, items] - cpu['plain', items]:.2f}" for items in sizes(way)),
            " / ".join(f"{median(one.store_cpu_ms for one in results[way, items]):.2f}" for items in sizes(way)),
        )
