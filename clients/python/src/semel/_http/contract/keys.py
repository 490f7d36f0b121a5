"""Finds a request's key."""

from __future__ import annotations

import hashlib
import re
import uuid
from collections.abc import Iterable, Sequence
from functools import cached_property
from itertools import islice
from typing import Any

from ..._values import rules
from ..._values.text import is_printable
from . import forms, json_values, multipart
from .encoding import Body
from .message import Request
from .problems import Problem
from .settings import Settings, Source, recipes

_QUOTED_START = re.compile(rb'"((?:[ !#-\[\]-~]|\\["\\])*)')


def _applies(settings: Settings, request: Request) -> bool:
    return settings.key != "ignore" and request.method.upper() in settings.methods


def _header_lines(settings: Settings, request: Request) -> list[bytes]:
    """The proxy renames the header of a request without a body, which some gateways would otherwise send twice."""
    lines = [line for name in settings.key_headers for line in request.headers.lines(name)]
    is_renamed = not lines and any(name in settings.key_headers for name in rules.HEADER_RENAMED_KEYS)
    return list(request.headers.lines(rules.HEADER_ORIGINAL_KEY)) if is_renamed else lines


def needs_body(settings: Settings, request: Request) -> bool:
    """Whether `find` looks at the body. If not, a request without a key can pass unbuffered."""
    in_body = any(source.kind in ("form", "json") for source in settings.sources)
    return _applies(settings, request) and in_body and not _header_lines(settings, request)


def find(settings: Settings, request: Request, body: Body | None = None) -> str | None:
    """The key, or None if the request passes unprotected. Raises `Problem`."""
    if settings.key == "ignore" or not settings.takes_header(request.method.upper()):
        return None
    lines = _header_lines(settings, request)
    if len(lines) > 1:
        raise Problem(rules.PROBLEM_KEY_REPEATED)
    if lines:
        return parse_header(lines[0])
    if not _applies(settings, request):
        return None
    reader = _Reader(settings, request, body)
    if len(settings.key_from) > 1:
        key = reader.parts(settings.key_from)
    elif settings.key_from:
        key = reader.first([settings.key_from])
    else:
        key = reader.first(recipes(settings.preset.key_from)) if settings.preset else None
    if key is None and settings.key == "required":
        places = [*(Source("header", name) for name in settings.key_headers[:1]), *settings.sources[:1]]
        raise Problem(rules.PROBLEM_KEY_MISSING, " or ".join(map(str, places)))
    return str(uuid.uuid4()) if key is None and settings.duplicate_window else key


def former(settings: Settings, request: Request, body: Body, key: str) -> str | None:
    """The key that the preset found in release 0.2.0."""
    in_header = any(name in request.headers for name in settings.key_headers)
    if in_header or settings.key_from or not settings.preset or not settings.preset.former_key_from:
        return key
    try:
        return _Reader(settings, request, body).first(recipes(settings.preset.former_key_from))
    except Problem:
        return None  # That release refused the request, so it has no record.


def fit(key: bytes) -> str:
    """A composed key as it is if the store accepts it, else its digest."""
    if is_printable(key, rules.NAME_KEY_BYTES_MAX):
        return key.decode()
    return rules.NAME_HASHED_KEY_PREFIX + hashlib.sha256(key).hexdigest()


def parse_header(value: bytes) -> str:
    """A structured-field string (RFC 9651) or a bare key. The first bad character decides the error."""
    if quoted := _QUOTED_START.match(value):
        if (rest := value[quoted.end() :]) != b'"':
            raise Problem(
                rules.PROBLEM_KEY_NOT_PRINTABLE if re.match(rb"[^ -~]", rest) else rules.PROBLEM_KEY_BAD_QUOTES
            )
        value = re.sub(rb"\\(.)", rb"\1", quoted[1])
    elif len(value) <= rules.NAME_KEY_BYTES_MAX and re.match(rb"[ -~]*[,;]", value):
        raise Problem(rules.PROBLEM_KEY_SEPARATOR)
    if fault := _fault(value):
        raise Problem(fault)
    return value.decode()


def _fault(key: bytes) -> rules.ProblemText | None:
    if not key:
        return rules.PROBLEM_KEY_EMPTY
    if len(key) > rules.NAME_KEY_BYTES_MAX:
        return rules.PROBLEM_KEY_TOO_LONG
    return None if is_printable(key, rules.NAME_KEY_BYTES_MAX) else rules.PROBLEM_KEY_NOT_PRINTABLE


def _invalid(source: Source, text: rules.ProblemText) -> Problem:
    return Problem(text._replace(detail=f"{source}: {text.detail}"))


class _Reader:
    def __init__(self, settings: Settings, request: Request, body: Body | None) -> None:
        self._request, self._is_required, self._body = request, settings.key == "required", b""
        self._is_key_only = settings.fingerprint == "none"
        # A webhook's sender can't add a part, so a refusal would lose its notice.
        self._may_lack_parts = settings.preset is not None and not self._is_required
        if needs_body(settings, request):
            if body is None or body.decoded is None:
                raise Problem(rules.PROBLEM_KEY_BAD_CODING)
            self._body = body.decoded

    def first(self, alternatives: Iterable[Sequence[Source]]) -> str | None:
        for source, *qualifiers in alternatives:
            if (key := self._read(source)) is None:
                continue
            if key and qualifiers and (suffix := self._read(qualifiers[0])) is not None:
                key += b":" + suffix
            if fault := _fault(key):
                raise _invalid(source, fault)
            return key.decode()
        return None

    def parts(self, sources: Sequence[Source]) -> str | None:
        values = {source: self._read(source) for source in sources}
        if all(value is None for value in values.values()) or (self._may_lack_parts and not all(values.values())):
            return None
        escaped = []
        for source, value in values.items():
            if value is None:
                raise Problem(rules.PROBLEM_KEY_PART_MISSING, source)
            if not value:
                raise _invalid(source, rules.PROBLEM_KEY_EMPTY)
            escaped.append(value.replace(b"%", b"%25").replace(b":", b"%3A"))
        return fit(b":".join(escaped))

    def _read(self, source: Source) -> bytes | None:
        if source.kind == "json":
            try:
                return self._member(source)
            except ValueError:
                raise _invalid(source, rules.PROBLEM_KEY_BAD_JSON) from None
        values = list(islice(self._values(source), 2))
        if len(values) > 1:
            raise _invalid(source, rules.PROBLEM_KEY_REPEATED)
        return values[0] if values else None

    def _values(self, source: Source) -> Iterable[bytes]:
        headers, wanted = self._request.headers, source.name.encode()
        if source.kind == "header":
            return headers.lines(source.name)
        if source.kind == "form" and headers.media_type == "multipart/form-data":
            if (parts := multipart.parts(headers.first("content-type"), self._body)) is None:
                raise _invalid(source, rules.PROBLEM_KEY_BAD_MULTIPART)
            return (part.content for part in parts if part.name == wanted)
        text = self._request.query if source.kind == "query" else self._body
        return (value or b"" for name, value in forms.fields(text) if name == wanted)

    @cached_property
    def _document(self) -> Any:
        return json_values.parse(self._body)

    def _member(self, source: Source) -> bytes | None:
        if isinstance(self._document, list):
            if self._is_required or any(json_values.find(item, source.name) is not None for item in self._document):
                raise _invalid(source, rules.PROBLEM_KEY_IN_BATCH)
            return None
        if (value := json_values.find(self._document, source.name)) is None:
            return None
        if self._is_key_only and json_values.passes_batch(self._document, source.name):
            raise _invalid(source, rules.PROBLEM_KEY_IN_BATCH)
        if not isinstance(value, str):
            raise _invalid(source, rules.PROBLEM_KEY_NOT_SCALAR)
        return value.encode()
