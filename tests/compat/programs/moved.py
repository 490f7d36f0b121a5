"""One checkout before and after it loses its steps: `moved.py FORM KEY...`. Prints its effects.

The forms `released` and `finish` need the SDK of 0.6.0. `durable` and `plain` are the two ways to upgrade.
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
    "/nobody": {} if FORM == "released" else {"credential_headers": ["Authorization"]},
    "/webhook": {"preset": "stripe-webhook", "operation": "webhook"},
}
client = semel.Client()
effects: dict[str, list[str]] = {"charged": [], "shipped": []}


def place(steps: semel.Steps, cart: str) -> None:
    steps.once("charge", lambda: effects["charged"].append(cart))
    if FORM == "released" and cart.endswith("open"):
        raise InterruptedError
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


def released(entry: str, cart: str) -> None:
    if entry.startswith("/"):
        options = {"steps": [entry], "keep_request": True, "keep_anonymous": True}
        post(entry, cart, lambda environ: place(semel.Steps.of(environ), cart), **options)
    else:
        run(entry, cart, lambda steps: place(steps, cart), steps=True)


def plain(entry: str, cart: str) -> None:
    (post if entry.startswith("/") else run)(entry, cart, lambda _: place_without_steps(cart))


def durable(entry: str, cart: str) -> None:
    if entry == "/webhook":
        post(entry, cart, lambda _: checkout(cart, key=cart, principal="anonymous"), on_failure="retry")
    else:
        checkout(cart, key=cart, principal="ann")


def resume(left: Any, steps: semel.Steps) -> None:
    # A preset adds a hash of the subscriber to the key.
    place(steps, left.record["key"].partition("@")[0])


if FORM == "finish":
    for operation, _ in ENTRIES.values():
        client.finish(operation, resume, older_than_s=0)
if FORM == "durable":
    checkout = client.durable("checkout", formerly=["POST /Users/", "POST /nobody", "order.import"])(place)
for entry in ENTRIES:
    for key in KEYS:
        with contextlib.suppress(InterruptedError, semel.Conflict, semel.Indeterminate):
            {"released": released, "plain": plain, "durable": durable}[FORM](entry, f"{entry} {key}")
print(json.dumps({name: sorted(carts) for name, carts in effects.items()}))
