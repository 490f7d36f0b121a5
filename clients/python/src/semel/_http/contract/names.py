"""What the name of a header or query parameter says about its value."""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from typing import Any

from ..._values import rules


def _any_of(words: Iterable[str]) -> re.Pattern[str]:
    return re.compile("|".join(map(re.escape, words)))


_CREDENTIAL_WORDS = _any_of(rules.SCHEME2_CREDENTIAL_WORDS)
_CREDENTIAL_EXCEPTIONS = _any_of(rules.SCHEME2_CREDENTIAL_EXCEPTIONS)
_ADDED_CREDENTIAL_WORDS = _any_of(rules.ADDED_CREDENTIAL_WORDS)
_ADDED_CREDENTIAL_EXCEPTIONS = _any_of(rules.ADDED_CREDENTIAL_EXCEPTIONS)
_SECRET_WORDS = _any_of(rules.SECRET_WORDS)
_ROTATING_WORDS = _any_of(rules.WEBHOOK_ROTATING_WORDS)
_VOLATILE_WORDS = _any_of(rules.WEBHOOK_VOLATILE_WORDS)


def _squeeze(name: str) -> str:
    return name.lower().replace("-", "").replace("_", "")


def _contains(name: str, words: re.Pattern[str]) -> bool:
    return words.search(_squeeze(name)) is not None


def is_credential(name: str) -> bool:
    """Whether it identifies the caller, by the words of scheme 2."""
    return _contains(name, _CREDENTIAL_WORDS) and not _contains(name, _CREDENTIAL_EXCEPTIONS)


def is_added_credential(name: str) -> bool:
    """Whether the header is one of the default `credential_headers`."""
    if _squeeze(name).endswith(tuple(rules.ADDED_CREDENTIAL_ENDINGS)):
        return not _contains(name, _ADDED_CREDENTIAL_EXCEPTIONS)
    return _contains(name, _ADDED_CREDENTIAL_WORDS) and not _contains(name, _CREDENTIAL_EXCEPTIONS)


def identifies_caller(header: str) -> bool:
    return is_credential(header) or is_added_credential(header)


def is_secret(name: str) -> bool:
    return _contains(name, _SECRET_WORDS) or _squeeze(name) in rules.SECRET_NAMES


def is_rotating(name: str) -> bool:
    """Whether a webhook's credential header may change before a redelivery."""
    return is_secret(name) or _contains(name, _ROTATING_WORDS)


def is_volatile(name: str) -> bool:
    """Whether a webhook's query parameter may change before a redelivery."""
    return is_secret(name) or _contains(name, _VOLATILE_WORDS) or _squeeze(name) in rules.WEBHOOK_VOLATILE_NAMES


def is_recordable(name: str) -> bool:
    return name not in rules.REPLAY_NEVER and not name.startswith(rules.HEADER_OWN_PREFIX)


def without_credentials(event: Any) -> Any:
    """A Lambda event. One from API Gateway, a load balancer or a function URL loses the caller's credentials."""
    if not isinstance(event, Mapping) or not {"requestContext", "headers", "multiValueHeaders"} & event.keys():
        return event
    kept = {name: value for name, value in event.items() if name not in ("requestContext", "cookies", "rawQueryString")}
    for member, is_dropped in (
        ("headers", identifies_caller),
        ("multiValueHeaders", identifies_caller),
        ("queryStringParameters", is_secret),
        ("multiValueQueryStringParameters", is_secret),
    ):
        if isinstance(kept.get(member), Mapping):
            kept[member] = {name: value for name, value in kept[member].items() if not is_dropped(str(name))}
    return kept
