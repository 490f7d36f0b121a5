"""The options of every middleware."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from datetime import timedelta
from typing import Any, Literal

from .._kept import is_credential
from .._recovery import check_recovery
from ..errors import ConfigurationError
from ..fingerprint import canonical
from .replay import is_recordable


@dataclass
class Options:
    """Described in docs/middleware.md."""

    principal: Callable[[Any], Any] | Literal["shared"] | None = None
    required: bool | Sequence[str] = False
    methods: Sequence[str] = ("POST", "PATCH")
    key_header: str = "Idempotency-Key"
    fingerprint_headers: Sequence[str] = ()
    ignore: Sequence[str] = ()
    record_headers: Sequence[str] = ()
    release: Sequence[int] = ()
    wait_s: float = 0.0
    lease_s: float | None = None
    body_bytes_max: int = 16 << 20
    buffer_bytes_max: int = 64 << 20
    outcome_bytes_max: int = 1 << 20
    on_failure: Literal["hold", "resend", "retry"] | None = None
    resend_for_s: float | timedelta | None = None
    service: str | None = None
    keep_request: bool = False
    keep_headers: Sequence[str] = ()

    def __post_init__(self) -> None:
        if not (self.principal in (None, "shared") or callable(self.principal)):
            raise ConfigurationError('principal: expected a function that returns the id of the caller, or "shared"')
        lists = ("required", "methods", "fingerprint_headers", "ignore", "record_headers", "release", "keep_headers")
        for name in lists:
            if type(getattr(self, name)) in (str, int):
                raise ConfigurationError(f"{name}: expected a list, such as [{getattr(self, name)!r}]")
        if not all(isinstance(status, int) and 300 <= status <= 599 for status in self.release):
            raise ConfigurationError("release: expected statuses from 300 to 599")
        if not 0 <= self.body_bytes_max <= self.buffer_bytes_max:
            raise ConfigurationError("body_bytes_max: must be between 0 and buffer_bytes_max")
        canonical(None, self.ignore)  # Raises for a malformed pointer.
        self.methods = [method.upper() for method in self.methods]
        self.fingerprint_headers = [name.lower() for name in self.fingerprint_headers]
        self.record_headers = [name.lower() for name in self.record_headers]
        for name in self.record_headers:
            if not is_recordable(name):
                raise ConfigurationError(f"record_headers: {name} cannot be listed; remove it")
        check_recovery(vars(self))
        self.keep_headers = [name.strip().lower() for name in self.keep_headers]
        for name in self.keep_headers:
            if is_credential(name):
                raise ConfigurationError(f"keep_headers: {name} is a credential, which is never kept; remove it")
        if self.keep_headers and not self.keep_request:
            raise ConfigurationError("keep_headers needs keep_request=True")
