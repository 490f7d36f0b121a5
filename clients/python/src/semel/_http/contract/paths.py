"""Path normalization. Both forms are stored data."""

from __future__ import annotations

import re
import uuid
from urllib.parse import quote, unquote_to_bytes

from ..._values import rules

_UUID = re.compile(rb"[0-9a-f]{32}")
_INTEGER = re.compile(rb"([+-]?)([0-9][0-9_]*)(?:\.0*)?")


def _encode(segment: bytes) -> bytes:
    return quote(segment, safe=rules.SCHEME2_PATH_PUNCTUATION).encode()


def normalize(path: bytes) -> bytes:
    """For the fingerprint: one form for the spellings that every server treats alike."""
    if not path.startswith(b"/"):
        return path
    segments: list[bytes] = []
    for sent in path[1:].split(b"/"):
        segment = b";".join(_encode(unquote_to_bytes(piece)) for piece in sent.split(b";"))
        if segment == b"..":
            del segments[-1:]
        elif segment != b".":
            segments.append(segment)
    if segment in (b".", b".."):
        segments.append(b"")
    return b"/" + b"/".join(segments)


def fold(path: bytes) -> bytes:
    """For the operation: one form for the spellings that some router treats alike."""
    segments: list[bytes] = []
    for sent in unquote_to_bytes(path).lower().replace(b"\\", b"/").split(b"/"):
        segment = sent.partition(b";")[0].strip(b" ")
        if segment == b"..":
            del segments[-1:]
        elif segment not in (b"", b"."):
            segments.append(segment)
    if segments:
        segments[-1] = segments[-1].removesuffix(b".json")
    return b"/" + b"/".join(_encode(_fold_id(segment)) for segment in segments if segment)


def _fold_id(segment: bytes) -> bytes:
    if _UUID.fullmatch(segment):
        return str(uuid.UUID(segment.decode())).encode()
    if integer := _INTEGER.fullmatch(segment):
        digits = integer[2].replace(b"_", b"").lstrip(b"0")
        return integer[1].lstrip(b"+") + digits if digits else b"0"
    return segment
