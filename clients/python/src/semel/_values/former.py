"""Renamed operations: the earlier names that a claim lists, and the record that answers it."""

from __future__ import annotations

import re
from collections.abc import Collection, Mapping, Sequence
from typing import Any

from ..errors import ConfigurationError
from .rules import NAME_OPERATION_BYTES_MAX

FORMER_NAMES_MAX = 16


def former_names(formerly: object) -> list[str]:
    if formerly is None:
        return []
    names = [formerly] if isinstance(formerly, str) else formerly
    # Not an iterator: a decorator's second call would find it empty, and run an old key again.
    if not isinstance(names, Collection) or len(names) > FORMER_NAMES_MAX:
        raise ConfigurationError(f"formerly: expected a list of up to {FORMER_NAMES_MAX} operation names")
    for name in names:
        if not (isinstance(name, str) and re.fullmatch(f"[ -~]{{1,{NAME_OPERATION_BYTES_MAX}}}", name)):
            raise ConfigurationError(
                f"formerly: expected 1 to {NAME_OPERATION_BYTES_MAX} printable ASCII characters, not {name!r}"
            )
    return list(names)


def former_identities(record: Mapping[str, Any], formerly: object, reserve: bool) -> list[dict[str, Any]]:
    """The record's principal and key under each earlier operation name, as the API takes them."""
    same = {name: record[name] for name in ("principal", "key") if name in record}
    return [{**same, "operation": name, "reserve": reserve} for name in former_names(formerly)]


def with_former_request(
    record: Mapping[str, Any], renamed: Sequence[Mapping[str, Any]], fingerprints: list[dict[str, Any]]
) -> list[Mapping[str, Any]]:
    """Lists these fingerprints, if there are any, under the record's own name and each earlier one."""
    if not fingerprints:
        return list(renamed)
    own = {name: record[name] for name in ("principal", "operation", "key") if name in record}
    return [{**identity, "fingerprints": fingerprints} for identity in (own, *renamed)]


def located(claimed: dict[str, Any], answer: Mapping[str, Any]) -> dict[str, Any]:
    """The record that answered a claim. Every later call must name it."""
    found = answer.get("record")
    # An empty principal means none, and keeps the client's default from being filled in.
    return {**found, "principal": found.get("principal") or ""} if found else claimed
