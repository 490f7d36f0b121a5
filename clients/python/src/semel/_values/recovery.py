"""The recovery options of a claim. The client checks their form and passes them on; the store applies them."""

from __future__ import annotations

import hashlib
import logging
import re
import uuid
from collections.abc import Mapping
from datetime import datetime, timedelta
from typing import Any

from ..errors import ConfigurationError
from . import times
from .former import former_names

log = logging.getLogger("semel")

#: A request that was not given: None is the request `null`.
MISSING: Any = object()

SERVICE_BYTES_MAX = 128
RESEND_FOR_S_MAX = 2**32 - 1

_RESEND_FORM = 'for a provider that remembers keys for 24 hours, pass on_failure="resend", resend_for_s=82800 (23h)'


def downstream_uuid(downstream_key: str, step: str | None = None) -> str:
    """A downstream key as a UUID, for providers that limit a key's length. Each named `step` gets its own."""
    name = f"{downstream_key}/{step}" if step else downstream_key
    return str(uuid.UUID(bytes=hashlib.sha256(name.encode()).digest()[:16], version=4))


def check_recovery(options: Mapping[str, Any], *, allow_receipt: bool = False) -> None:
    """Raises for recovery options that are wrong under any policy."""
    on_failure, resend_for_s = options.get("on_failure"), resend_seconds(options.get("resend_for_s"))
    if on_failure not in (None, "hold", "resend", "retry", "receipt"):
        raise ConfigurationError(f'on_failure: expected "hold", "resend" or "retry", not {on_failure!r}')
    if on_failure == "receipt" and not allow_receipt:
        raise ConfigurationError('on_failure: this call writes no receipt; use semel.receipts, which sets "receipt"')
    if on_failure == "resend" and resend_for_s is None:
        raise ConfigurationError(f'on_failure="resend" needs resend_for_s; {_RESEND_FORM}')
    if on_failure not in (None, "resend") and resend_for_s is not None:
        raise ConfigurationError(f'resend_for_s does not apply to on_failure="{on_failure}"; {_RESEND_FORM}')
    for flag in ("keep_request", "reserve_former"):
        if options.get(flag) not in (None, False, True):
            raise ConfigurationError(f"{flag}: expected True or False")
    former_names(options.get("formerly"))
    check_service(options.get("service"))


def check_service(service: object, setting: str = "service") -> None:
    if service is None or (isinstance(service, str) and re.fullmatch(f"[!-)+-~]{{1,{SERVICE_BYTES_MAX}}}", service)):
        return
    raise ConfigurationError(
        f"{setting}: expected 1 to {SERVICE_BYTES_MAX} printable ASCII characters without spaces or *"
    )


def resend_seconds(window: float | timedelta | None) -> int | None:
    """Rounds down, because a window that is too long is unsafe."""
    seconds = window.total_seconds() if isinstance(window, timedelta) else window
    if seconds is None:
        return None
    if isinstance(seconds, bool) or not isinstance(seconds, (int, float)) or not 1 <= seconds <= RESEND_FOR_S_MAX:
        raise ConfigurationError(f"resend_for_s: expected a timedelta or a number of seconds from 1; {_RESEND_FORM}")
    return int(seconds)


def creation_time(value: datetime | float | str | None) -> str | None:
    """`created_at` as the API takes it. It often comes from a message, and leaving it out is always safe."""
    if value is None:
        return None
    if isinstance(value, str):
        value = times.parse(value.strip())
        if value is None:
            log.warning("ignoring created_at: expected an HTTP date, or an RFC 3339 time with an offset")
    if value is None:
        return None
    if type(value) not in (int, float) and not (isinstance(value, datetime) and value.utcoffset() is not None):
        raise ConfigurationError("created_at: expected a datetime with a time zone, Unix seconds or an RFC 3339 time")
    return times.to_wire(value)


def check_time_function(created_at: object) -> None:
    """Where one setting covers many requests, a fixed time would vouch for keys that are older."""
    if created_at is not None and not callable(created_at):
        raise ConfigurationError("created_at: expected a function that returns the time at which each request was made")
