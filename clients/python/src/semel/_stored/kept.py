"""The request that `keep_request` stores with an open record, for its resolver. See FORMAT.md."""

from __future__ import annotations

import json
from collections.abc import Iterable
from decimal import Decimal
from typing import Any

from .._values.recovery import MISSING
from .._values.rules import LIMIT_KEPT_REQUEST_BYTES as KEPT_BYTES_MAX
from ..errors import ConfigurationError, Refused
from ..fingerprint import Fingerprint, FingerprintError
from .fingerprints import _normalize, fingerprints_of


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
