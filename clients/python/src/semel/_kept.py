"""The request that `keep_request` stores with an open record, for its resolver. See FORMAT.md."""

from __future__ import annotations

import json
import re
from collections.abc import Iterable, Mapping
from decimal import Decimal
from typing import Any

from ._arguments import _normalize, fingerprints_of
from .errors import ConfigurationError, Refused
from .fingerprint import Fingerprint, FingerprintError
from .records import MISSING

KEPT_BYTES_MAX = 64 << 10

# The words of crates/proxy/src/FORMAT.md. The middleware's fingerprint has its own list, which is stored data.
_CREDENTIAL = re.compile(
    "account|appid|assertion|auth|bearer|clientcert|clientdn|clientid|consumer|cookie|credential|customer|email"
    "|identity|jwt|key|login|merchant|onbehalf|organization|orgid|passphrase|password|principal|project|secret|session"
    "|sslcert|sslclient|stripecontext|subject|tenant|token|user"
)
_NOT_CREDENTIAL = re.compile(
    "captcha|csrf|idempoten|nonce|requestid|secfetch|signature|timestamp|trace|turnstile|useragent|xsrf"
)


def is_credential(name: str) -> bool:
    """Whether a header or query parameter identifies the caller."""
    name = re.sub("[-_]", "", name.lower())
    return bool(_CREDENTIAL.search(name)) and not _NOT_CREDENTIAL.search(name)


def identify(
    request: Any = MISSING,
    fingerprint: Fingerprint | Iterable[Fingerprint] | None = None,
    ignore: Iterable[str] = (),
    keep_request: bool = False,
) -> tuple[list[Fingerprint], str | None]:
    """A claim's fingerprints and kept request. Beside `fingerprint`, `request` is only kept."""
    if not keep_request:
        return fingerprints_of(request, fingerprint, ignore), None
    if request is MISSING:
        raise ConfigurationError("keep_request needs `request`, the value to keep")
    return fingerprints_of(request if fingerprint is None else MISSING, fingerprint, ignore), kept_json(request)


def kept_json(request: Any) -> str:
    def default(value: object) -> str | None:
        # Any other object is one that the fingerprint leaves out, such as a connection.
        return str(value) if isinstance(value, Decimal) else None

    try:
        plain = _normalize(request, 0)
        text = json.dumps(plain, ensure_ascii=False, allow_nan=False, separators=(",", ":"), default=default)
        size = len(text.encode())
    except ValueError as error:
        raise FingerprintError(f"keep_request: the request is not JSON-serializable: {error}") from None
    if size > KEPT_BYTES_MAX:
        detail = f"the request takes {size} bytes as JSON, and keep_request allows {KEPT_BYTES_MAX}; send a smaller one"
        raise Refused({"code": "request_too_large", "detail": detail, "effect": "none"})
    return text


def without_credentials(event: Any) -> Any:
    """A Lambda event. One from API Gateway, a load balancer or a function URL loses the caller's credentials."""
    if not isinstance(event, Mapping) or not {"requestContext", "headers", "multiValueHeaders"} & event.keys():
        return event
    kept = {name: value for name, value in event.items() if name not in ("requestContext", "cookies", "rawQueryString")}
    for member in ("headers", "multiValueHeaders", "queryStringParameters", "multiValueQueryStringParameters"):
        if isinstance(kept.get(member), Mapping):
            kept[member] = {name: value for name, value in kept[member].items() if not is_credential(str(name))}
    return kept
