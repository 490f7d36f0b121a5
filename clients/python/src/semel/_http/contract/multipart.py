"""Multipart bodies (RFC 7578). Whatever would be left out of the fingerprint makes a body unparsable."""

from __future__ import annotations

import re
from typing import NamedTuple

from ..._values import rules
from .message import BLANKS, WHITE_SPACE

_PARAMETERS = (b"name", b"filename", b"filename*")
_HEADERS = (b"content-disposition", b"content-type", b"content-id")
# Browsers send a file name's backslash as it is, so only these two are escapes.
_ESCAPE_OR_QUOTE = re.compile(rb'\\["\\]|"')


class Part(NamedTuple):
    name: bytes | None
    filename: bytes | None
    extended_filename: bytes | None
    content_type: bytes | None
    content_id: bytes | None
    content: bytes


def parts(content_type: bytes, body: bytes) -> list[Part] | None:
    try:
        return _split(content_type, body.strip(WHITE_SPACE))
    except ValueError:
        return None


def _split(content_type: bytes, body: bytes) -> list[Part]:
    (boundary,) = (value for name, value in _parameters(content_type) if name == b"boundary")
    if not 1 <= len(boundary) <= rules.SCHEME2_BOUNDARY_BYTES_MAX:
        raise ValueError("bad boundary")
    pattern = re.compile(rb"\r\n--" + re.escape(boundary) + rb"(?:(--)|[ \t]*\r\n)")
    body = b"\r\n" + body
    delimiters = pattern.finditer(body)
    previous = next(delimiters, None)
    if previous is None or previous.start() > 0:
        raise ValueError("text before the first delimiter")
    found: list[Part] = []
    for delimiter in delimiters:
        if previous[1] or len(found) == rules.SCHEME2_PARTS_MAX:
            break
        found.append(_part(body[previous.end() : delimiter.start()]))
        previous = delimiter
    if not found or not previous[1] or previous.end() < len(body):
        raise ValueError("no closing delimiter at the end")
    return found


def _part(text: bytes) -> Part:
    headers: dict[bytes, bytes] = {}
    start = 0
    while (end := text.index(b"\r\n", start)) > start:
        name, value = text[start:end].split(b":", 1)
        name, value, start = name.lower(), value.strip(BLANKS), end + 2
        is_identity = name == b"content-transfer-encoding" and value in (b"binary", b"8bit", b"7bit")
        if name in _HEADERS and name not in headers:
            headers[name] = value
        elif name != b"content-length" and not is_identity:
            raise ValueError("unknown or repeated header")
    listed = _parameters(headers.get(b"content-disposition", b""))
    known = {name: value for name, value in listed if name in _PARAMETERS}
    if len(known) < len(listed):
        raise ValueError("unknown or repeated parameter")
    field, filename, extended = map(known.get, _PARAMETERS)
    return Part(field, filename, extended, headers.get(b"content-type"), headers.get(b"content-id"), text[end + 2 :])


def _parameters(header: bytes) -> list[tuple[bytes, bytes]]:
    found: list[tuple[bytes, bytes]] = []
    rest = header.partition(b";")[2]
    while rest := rest.strip(BLANKS):
        name, rest = rest.split(b"=", 1)
        rest = rest.lstrip(BLANKS)
        quoted, rest = _unquote(rest) if rest.startswith(b'"') else (None, rest)
        bare, _, rest = rest.partition(b";")
        bare = bare.strip(BLANKS)
        if (quoted is not None and bare) or len(found) == rules.SCHEME2_HEADER_PARAMETERS_MAX:
            raise ValueError("text after a quoted value, or too many parameters")
        found.append((name.strip(BLANKS).lower(), bare if quoted is None else quoted))
    return found


def _unquote(text: bytes) -> tuple[bytes, bytes]:
    for match in _ESCAPE_OR_QUOTE.finditer(text, 1):
        if match[0] == b'"':
            return re.sub(rb'\\(["\\])', rb"\1", text[1 : match.start()]), text[match.end() :]
    raise ValueError("no closing quote")
