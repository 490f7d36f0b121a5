"""Where a web server rejects or rewrites a request before the middleware sees it, or the contract leaves a choice.

An allowance excuses only a refusal: an error status without an effect and without a recorded response. The other
requests of the case must still get the answers that the proxy gives when the refused ones are left out.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from typing import NamedTuple

from .messages import Answer, Request


class Allowance(NamedTuple):
    name: str
    entries: str
    applies: Callable[[Request], object]


def path_has(pattern: str) -> Callable[[Request], object]:
    return lambda request: re.search(pattern, request.target.partition("?")[0], re.IGNORECASE)


def repeats_a_header(request: Request) -> bool:
    return len({name.lower() for name, _ in request.headers}) < len(request.headers)


def is_empty_form_with_a_bad_query(request: Request) -> bool:
    """The filter asks the container for the fields of an empty form, since an earlier filter may have read them."""
    is_form = any("x-www-form-urlencoded" in value.lower() for value in request.values("Content-Type"))
    return is_form and not request.body and bool(re.search(f"%ff|{BAD_ESCAPE}", request.target.partition("?")[2], re.I))


def adds_a_credential(request: Request) -> bool:
    return any(name.lower() in ("x-amzn-oidc-data", "x-signature-key") for name, _ in request.headers)


BAD_ESCAPE = r"%(?![0-9a-f]{2})"
TOMCAT, WSGI, GO = "servlet spring", "flask django drf", "go gin echo echo5"
#: These ask the framework for the user, so even a guest's request has fingerprint scheme 3.
ADAPTERS = "fastapi-route drf nestjs spring"

#: The server answers such a request itself.
REJECTED = [
    Allowance("a malformed escape in the path", f"{GO} fastify nestjs {TOMCAT}", path_has(BAD_ESCAPE)),
    Allowance("a path that is not UTF-8", f"fastify nestjs {TOMCAT}", path_has("%ff")),
    Allowance("Hono's server: a backslash or an encoded dot segment", "hono", path_has(r"\\|/\.?%2e")),
    Allowance("Tomcat: an encoded separator or NUL", TOMCAT, path_has("%2f|%5c|%00")),
    Allowance("Tomcat: a path above the root", TOMCAT, path_has(r"/(\.|%2e){2}")),
    Allowance("Tomcat: a character outside RFC 3986", TOMCAT, lambda request: re.search(r"[][{}|\\]", request.target)),
    Allowance("Tomcat: a query that it can't decode, beside an empty form", TOMCAT, is_empty_form_with_a_bad_query),
]
#: The middleware can't see such a request as it was sent, so it may conflict with the same request from elsewhere.
REWRITTEN = [
    Allowance("WSGI joins repeated headers", WSGI, repeats_a_header),
    # Only the profile `tenant` sends this header, and it has a fixed principal.
    Allowance("Go's principal is always a function, so accounts count", GO, lambda request: request.values("X-Shop")),
]
#: Until `upgrade` is "done", the contract lets these meet a name or fingerprint of release 0.2.0, and so get a 422.
UPGRADING = [
    Allowance("0.2.0 kept a final .json in the name", "express fastify nestjs", path_has(r"\.json\.json$")),
    Allowance("0.2.0 overlooked a credential", f"proxy {ADAPTERS}", adds_a_credential),
]


def as_presented(entry: str, request: Request) -> Request:
    """The request that the proxy must answer as this entry point does. ASGI can't show an empty query."""
    path, _, query = request.target.partition("?")
    return request.but(target=path) if entry in ("fastapi", "fastapi-route") and not query else request


def excuse(steps: list[tuple[str, Request]], answer: Answer) -> str | None:
    """The allowance for the answer to the last of these requests, each with its entry point."""
    # A server that closes the connection before it has read the body may reset it, and its 400 is lost.
    is_reset = answer.status == 0 and answer.body.startswith((b"ConnectionResetError", b"BrokenPipeError"))
    if answer.kind == "unhandled" and (answer.status == 400 or is_reset):
        allowances, steps = REJECTED, steps[-1:]
    elif answer.kind == "key_reused":
        allowances = REWRITTEN + UPGRADING
    else:
        return None
    for allowance in allowances:
        if any(entry in allowance.entries.split() and allowance.applies(request) for entry, request in steps):
            return allowance.name
    return None
