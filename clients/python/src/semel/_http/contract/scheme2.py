"""Fingerprint scheme 2, as crates/proxy/src/FORMAT.md defines it. It never changes."""

from __future__ import annotations

import contextlib
import hashlib
from collections.abc import Callable, Iterable, Sequence

from ..._values import rules
from ...fingerprint import Fingerprint
from . import forms, json_values, multipart, paths
from .encoding import Body, codings
from .forms import Field
from .message import BOM, Headers, Request
from .problems import Problem
from .settings import Settings

SCHEME = 2

Fingerprinter = Callable[[Sequence[Field]], Fingerprint]


def digest(form: bytes, *content: bytes) -> bytes:
    return hashlib.sha256(b"".join((b"semel-fp\x02", form, *content))).digest()


def values(*items: bytes | None) -> bytes:
    return b"".join(b"\xff" * 8 if item is None else len(item).to_bytes(8, "big") + item for item in items)


def fields(entries: Sequence[Field]) -> bytes:
    return len(entries).to_bytes(8, "big") + b"".join(values(*entry) for entry in entries)


def header_fields(headers: Headers, names: Iterable[str]) -> bytes:
    return fields([(name.encode(), headers.joined(name)) for name in sorted(names) if name in headers])


def fingerprinter(settings: Settings, request: Request, body: Body) -> Fingerprinter:
    """Hashes the body once, and returns the request's fingerprint as a function of its credentials."""
    if settings.fingerprint == "none":
        return lambda credentials: Fingerprint(SCHEME, digest(b"k", fields(credentials)))
    query, chosen = request.query, set(settings.fingerprint_headers)
    if settings.duplicate_window:
        chosen -= {*settings.key_headers, *settings.uncounted("header")}
    if settings.uncounted("query"):
        query = _without(query or b"", settings.uncounted("query")) or None
    head = values(
        request.method.upper().encode(), paths.normalize(request.path), None if query is None else form_digest(query)
    )
    head += header_fields(request.headers, chosen) + header_fields(request.headers, rules.SCHEME2_SELECTORS)
    tail = values(_body_digest(settings, request.headers, body))

    def fingerprint_with(credentials: Sequence[Field]) -> Fingerprint:
        return Fingerprint(SCHEME, digest(b"h", head, fields(credentials), tail))

    content = fingerprint_with(())
    return lambda credentials: fingerprint_with(credentials) if credentials else content


def form_digest(text: bytes) -> bytes:
    found = forms.canonical(text)
    return _raw(text) if found is None else digest(b"f", fields(found))


def _raw(content: bytes) -> bytes:
    return Fingerprint.raw(content).digest


def _without(form: bytes, names: Sequence[str]) -> bytes:
    return forms.without(form, {name.encode() for name in names}.__contains__) if names else form


def _body_digest(settings: Settings, headers: Headers, body: Body) -> bytes:
    content, media_type = body.decoded, headers.media_type
    if content is None:
        return digest(b"e", values(",".join(codings(headers)).encode(), _raw(body.raw)))
    uncounted = [*settings.uncounted("form"), *body.uncounted]
    if media_type == "application/x-www-form-urlencoded":
        content = _without(content, uncounted)
        return form_digest(content) if content else _raw(content)
    if media_type.startswith("multipart/") and (parts := multipart.parts(headers.first("content-type"), content)):
        if media_type == "multipart/form-data":
            dropped = {name.encode() for name in uncounted}
            parts = forms.ordered([part for part in parts if part.name not in dropped], lambda part: part.name or b"")
        return _multipart_digest(parts)
    if media_type == "application/json" or (media_type.endswith("+json") and not media_type.startswith("multipart/")):
        without = [*settings.fingerprint_without, *settings.uncounted("json")]
        return json_values.digest(content.removeprefix(BOM), without) or _raw(content)
    return _raw(content)


def _multipart_digest(parts: Iterable[multipart.Part]) -> bytes:
    hashed, json_parts = [], 0
    for part in parts:
        # An uploaded file is stored as it is, so its bytes count even if it is JSON.
        is_file = part.filename is not None or part.extended_filename is not None
        is_json = not is_file and (part.content_type or b"").startswith(b"application/json")
        json_parts += is_json
        by_value = None
        if is_json and json_parts <= rules.SCHEME2_JSON_PARTS_MAX:
            with contextlib.suppress(Problem):
                by_value = json_values.digest(part.content)
        hashed.append(values(*part._replace(content=by_value or _raw(part.content))))
    return digest(b"m", *hashed)
