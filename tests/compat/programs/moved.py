"""A checkout that has lost its steps: `moved.py FORM KEY...`. Prints its effects.

The forms `durable` and `plain` are the two ways to upgrade.
"""

import contextlib
import io
import json
import sys
from collections.abc import Callable
from typing import Any

import semel
from semel.consumer import consume
from semel.wsgi import IdempotencyMiddleware

FORM, *KEYS = sys.argv[1:]
#: Each entry point's operation and user.
ENTRIES = {
    "/Users/": ("POST /Users/", "ann"),
    "/nobody": ("POST /nobody", None),
    "/webhook": ("webhook", None),
    "run": ("checkout", "ann"),
    "run without users": ("checkout", None),
    "consume": ("order.import", None),
}
OPTIONS: dict[str, dict[str, Any]] = {
    "/nobody": {"credential_headers": ["Authorization"], "release": [401]},
    "/webhook": {"preset": "stripe-webhook", "operation": "webhook", "release": [400]},
}
client = semel.Client()
effects: dict[str, list[str]] = {"charged": [], "shipped": []}


def place(steps: semel.Steps, cart: str) -> None:
    steps.once("charge", lambda: effects["charged"].append(cart))
    steps.once("ship", lambda: effects["shipped"].append(cart))


def place_without_steps(cart: str) -> None:
    for carts in effects.values():
        carts.append(cart)


def post(entry: str, cart: str, handler: Callable[[dict[str, Any]], object], **options: Any) -> None:
    def app(environ: dict[str, Any], start_response: Any) -> list[bytes]:
        handler(environ)
        start_response("200 OK", [])
        return [b"ok"]

    _, user = ENTRIES[entry]
    principal = (lambda _: user) if user else "anonymous"
    route = IdempotencyMiddleware(app, client, principal=principal, **OPTIONS.get(entry, {}), **options)
    body = json.dumps({"id": cart}).encode()
    head = {"REQUEST_METHOD": "POST", "PATH_INFO": entry, "HTTP_IDEMPOTENCY_KEY": cart}
    head |= {"CONTENT_TYPE": "application/json", "CONTENT_LENGTH": str(len(body))}
    list(route({**head, "wsgi.input": io.BytesIO(body)}, lambda *_: None))


def run(entry: str, cart: str, handler: Callable[[Any], object], **options: Any) -> None:
    operation, user = ENTRIES[entry]
    options |= {"principal": user, "request": cart, "keep_request": True}
    if entry == "consume":
        consume(client, operation, cart, handler, **options)
    else:
        client.run(operation, cart, handler, **options)


def plain(entry: str, cart: str) -> None:
    (post if entry.startswith("/") else run)(entry, cart, lambda _: place_without_steps(cart))


def durable(entry: str, cart: str) -> None:
    if entry == "/webhook":
        post(entry, cart, lambda _: checkout(cart, key=cart, principal="anonymous"), on_failure="retry")
    else:
        checkout(cart, key=cart, principal="ann")


if FORM == "durable":
    checkout = client.durable("checkout", formerly=["POST /Users/", "POST /nobody", "order.import"])(place)
for entry in ENTRIES:
    for key in KEYS:
        with contextlib.suppress(semel.Conflict, semel.Indeterminate):
            {"plain": plain, "durable": durable}[FORM](entry, f"{entry} {key}")
print(json.dumps({name: sorted(carts) for name, carts in effects.items()}))
