"""What keeps callers apart where a request has no principal."""

from __future__ import annotations

from ..._values import rules
from . import forms, names
from .forms import Field
from .message import WHITE_SPACE, Request
from .settings import Settings


def credentials(settings: Settings, request: Request, *, released: bool = False) -> list[Field]:
    """The entries that scheme 2 hashes. With `released`, those that the proxy of release 0.2.0 chose."""
    found: list[Field] = [(name.encode(), value.encode()) for name, value in request.peer]
    for header, lines in request.headers.by_name.items():
        if _header_counts(settings, header, released):
            found += [(f"header:{header}".encode(), line) for line in lines]
    for pair in b";".join(request.headers.lines("cookie")).split(b";"):
        name, equals, value = pair.strip(WHITE_SPACE).partition(b"=")
        if (name or equals) and (released or _cookie_counts(settings, name.decode("latin-1"))):
            found.append((b"cookie:" + name, value))
    # Otherwise the whole query is in the fingerprint already.
    if settings.fingerprint == "none":
        for name, parameter in forms.fields(request.query):
            if names.is_credential(name.decode("latin-1")):
                found.append((b"query:" + name, parameter or b""))
    return sorted(found, key=lambda entry: entry[0])


def account_headers(settings: Settings, request: Request) -> list[str]:
    """The headers that name an account and don't rotate. Equal requests for two accounts are no duplicates."""
    return [
        name
        for name in request.headers.by_name
        if _counts_for_all(settings, name)
        or (names.is_credential(name) and not names.is_rotating(name) and _header_counts(settings, name, False))
    ]


def _counts_for_all(settings: Settings, name: str) -> bool:
    """A listed header may name an account, so it counts for every caller. A login header is renewed, so it doesn't."""
    return name in settings.credential_headers and (settings.counts_logins or name not in rules.LOGIN_HEADER_NAMES)


def _header_counts(settings: Settings, name: str, released: bool) -> bool:
    if name == "cookie":
        return False
    if name in settings.credential_headers and (not settings.preset or _counts_for_all(settings, name)):
        return True
    if name in settings.key_headers or name in settings.uncounted("header"):
        return False
    if released:
        return names.is_credential(name)
    # What a proxy in front adds, such as Semel-Downstream-Key, identifies nobody.
    if name.replace("_", "-").startswith(rules.HEADER_OWN_PREFIX):
        return False
    if settings.preset and names.is_rotating(name):
        return False
    return names.identifies_caller(name)


def _cookie_counts(settings: Settings, name: str) -> bool:
    patterns = settings.ignore_cookies
    return not settings.preset and not any(
        name.startswith(one[:-1]) if one[-1] == "*" else name == one for one in patterns
    )
