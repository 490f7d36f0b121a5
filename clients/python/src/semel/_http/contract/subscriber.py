"""Scopes a webhook's key, because senders give one event the same id for all of its subscribers."""

from __future__ import annotations

import base64
import re

from ..._values import rules
from . import forms, keys, names, paths, scheme2
from .message import Headers, Request
from .settings import Settings

_BASIC = re.compile(rb"basic +([a-z0-9+/]+)={0,2}", re.IGNORECASE)


def scoped_key(settings: Settings, request: Request, key: str) -> str:
    """Never the bare key: that is the former name of every other subscriber, and would answer their deliveries."""
    own = {source.name.encode() for source in settings.sources if source.kind == "query"}
    query = [
        (name, value)
        for name, value in forms.fields(request.query)
        if name not in own and not names.is_volatile(name.decode("latin-1"))
    ]
    scope = scheme2.digest(
        b"s",
        scheme2.values(_host(request.headers), paths.fold(request.path), _basic_user(request.headers)),
        scheme2.fields(sorted(query, key=lambda field: field[0])),
        scheme2.header_fields(request.headers, settings.subscriber_headers),
    )
    return keys.fit(f"{key}@{scope.hex()[: rules.NAME_SUBSCRIBER_DIGEST_DIGITS]}".encode())


def _host(headers: Headers) -> bytes:
    """An address or a port names a replica, which a redelivery need not reach again."""
    host = headers.first("host").lower().partition(b":")[0].removesuffix(b".")
    return b"" if re.fullmatch(rb"localhost|[0-9.]+|\[.*", host) else host


def _basic_user(headers: Headers) -> bytes:
    basic = _BASIC.fullmatch(headers.first("authorization"))
    if not basic or len(basic[1]) % 4 == 1:
        return b""
    return base64.b64decode(basic[1] + b"==").partition(b":")[0]
