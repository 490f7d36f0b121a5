"""Validated options, under the names of the proxy's configuration."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Any, NamedTuple

from ..._values import rules


class Source(NamedTuple):
    """Where a key, or a part of one, comes from."""

    kind: str
    name: str

    def __str__(self) -> str:
        texts = {
            "header": rules.SOURCE_HEADER,
            "query": rules.SOURCE_QUERY,
            "form": rules.SOURCE_FORM,
            "json": rules.SOURCE_JSON,
        }
        return texts[self.kind].replace("{name}", self.name)


def recipes(listed: Sequence[Sequence[str]]) -> list[list[Source]]:
    """A preset's alternatives: each is a source and an optional qualifier."""
    return [[Source(*text.split(":", 1)) for text in recipe] for recipe in listed]


@dataclass(frozen=True)
class Settings:
    operation: str | Callable[[Any], Any] | None = None
    tenant: str | Callable[[Any], Any] | None = None
    principal: str | Callable[[Any], Any] | None = None
    shared: bool = False
    hash_principal: bool = True
    formerly: Sequence[str] = ()
    upgrade: str = rules.CHOICE_UPGRADE[0]
    preset: rules.Preset | None = None
    subscriber_headers: Sequence[str] = ()
    key: str = rules.CHOICE_KEY[0]
    methods: Sequence[str] = tuple(rules.DEFAULT_METHODS)
    #: Whether a key header also counts in the other unsafe methods, because `methods` was not given.
    spreads: bool = True
    key_headers: Sequence[str] = tuple(rules.DEFAULT_KEY_HEADERS)
    #: The parts of the key. They replace the preset's sources.
    key_from: Sequence[Source] = ()
    duplicate_window: int | None = None
    fingerprint: str = rules.CHOICE_FINGERPRINT[0]
    fingerprint_headers: Sequence[str] = ()
    fingerprint_without: Sequence[str] = ()
    credential_headers: Sequence[str] = ()
    #: Whether a listed login header counts for users and webhooks too. Set only to find the records of release 0.6.0.
    counts_logins: bool = False
    ignore_cookies: Sequence[str] = ()
    release: Sequence[int] = ()
    record_statuses: Sequence[int] = ()
    in_flight_statuses: Sequence[int] = ()
    record_headers: Sequence[str] = ()
    lease_s: float | None = None
    replay_s: int | None = None
    evidence_s: int | None = None
    expired_status: int = rules.DEFAULT_EXPIRED_STATUS
    wait_s: float = 0
    wait_ms_max: int = rules.DEFAULT_WAIT_MS_MAX
    on_failure: str | None = None
    resend_for_s: int | None = None
    service: str | None = None
    keep_request: bool = False
    keep_headers: Sequence[str] = ()
    keep_anonymous: bool = False
    errors: str = rules.CHOICE_ERRORS[0]
    problem_base: str = rules.DEFAULT_PROBLEM_BASE
    body_bytes_max: int = rules.DEFAULT_BODY_BYTES_MAX
    buffer_bytes_max: int = rules.DEFAULT_BUFFER_BYTES_MAX
    outcome_bytes_max: int = rules.DEFAULT_OUTCOME_BYTES_MAX

    @property
    def sources(self) -> Sequence[Source]:
        """Every place besides the key headers that may hold the key."""
        if self.key_from or not self.preset:
            return self.key_from
        return [source for recipe in recipes(self.preset.key_from) for source in recipe]

    def takes_header(self, method: str) -> bool:
        """Whether a key header counts in this method. All else applies only to `methods`."""
        return method in self.methods or (self.spreads and method not in rules.DEFAULT_SAFE_METHODS)

    def uncounted(self, kind: str) -> list[str]:
        """The names of this kind that the fingerprint leaves out, because a duplicate has another key there."""
        return [source.name for source in self.key_from if self.duplicate_window and source.kind == kind]
