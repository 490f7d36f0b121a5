"""One checkout before and after its move to a durable function: `moved.py FORM KEY...`. Prints its effects."""

import contextlib
import io
import json
import sys
from functools import partial
from typing import Any

import semel
from semel.wsgi import IdempotencyMiddleware

FORM, *KEYS = sys.argv[1:]
#: Each entry point's operation and user.
ENTRIES = {
    "/Users/": ("POST /Users/", "ann"),
    "/nobody": ("POST /nobody", None),
    "run": ("checkout", "ann"),
    "run without users": ("checkout", None),
}
client = semel.Client()
effects: dict[str, list[str]] = {"charged": [], "shipped": []}


def place(steps: semel.Steps, cart: str) -> None:
    steps.once("charge", lambda: effects["charged"].append(cart))
    if FORM == "released" and cart.endswith("open"):
        raise InterruptedError
    steps.once("ship", lambda: effects["shipped"].append(cart))


def app(environ: dict[str, Any], start_response: Any) -> list[bytes]:
    place(semel.Steps.of(environ), environ["wsgi.input"].read().decode())
    start_response("200 OK", [])
    return [b"ok"]


def released(entry: str, cart: str) -> None:
    operation, user = ENTRIES[entry]
    if not entry.startswith("/"):
        client.run(
            operation, cart, partial(place, cart=cart), principal=user, request=cart, steps=True, keep_request=True
        )
        return
    principal = (lambda _: user) if user else "anonymous"
    route = IdempotencyMiddleware(
        app, client, steps=[entry], principal=principal, keep_request=True, keep_anonymous=True
    )
    head = {
        "REQUEST_METHOD": "POST",
        "PATH_INFO": entry,
        "HTTP_IDEMPOTENCY_KEY": cart,
        "CONTENT_LENGTH": str(len(cart)),
    }
    list(route({**head, "wsgi.input": io.BytesIO(cart.encode())}, lambda *_: None))


def resume(left: semel.Abandoned, steps: semel.Steps) -> None:
    place(steps, left.record["key"])


if FORM == "durable":
    checkout = client.durable("checkout", formerly=["POST /Users/", "POST /nobody"])(place)
for entry, (operation, _) in ENTRIES.items():
    if FORM == "finish":
        client.finish(operation, resume, older_than_s=0)
    for cart in (f"{entry} {key}" for key in KEYS):
        with contextlib.suppress(InterruptedError, semel.Conflict):
            checkout(cart, key=cart, principal="ann") if FORM == "durable" else released(entry, cart)
print(json.dumps({name: sorted(carts) for name, carts in effects.items()}))
