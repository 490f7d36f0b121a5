"""Content codings: bounded decompression of gzip and deflate, and Accept-Encoding."""

from __future__ import annotations

import re
import zlib
from collections.abc import Sequence
from typing import NamedTuple

from ..._values import rules
from .message import Headers
from .problems import Problem

_PER_MESSAGE = "grpc+"
#: zlib copies its unused input, so a body of many small gzip members is fed in pieces.
_PIECE_BYTES = 4096


class Body(NamedTuple):
    raw: bytes
    #: None for an unknown coding or damaged data.
    decoded: bytes | None
    #: The fields of a form that its fingerprint leaves out.
    uncounted: Sequence[str] = ()


class _TooLarge(Exception):
    pass


def _items(headers: Headers, name: str) -> list[str]:
    text = headers.joined(name).lower().decode(errors="replace").replace("x-gzip", "gzip")
    return [item for item in map(str.strip, text.split(",")) if item]


def codings(headers: Headers) -> list[str]:
    """In the order in which they were applied."""
    if "content-encoding" not in headers and "grpc-encoding" not in headers:
        return []
    is_grpc = headers.media_type.partition("+")[0] == "application/grpc"
    inner = [_PER_MESSAGE + name for name in _items(headers, "grpc-encoding") if is_grpc and name != "identity"]
    return inner + [name for name in _items(headers, "content-encoding") if name != "identity"]


def accepts(request: Headers, response: Headers) -> bool:
    """Whether the client can read the response. Without Accept-Encoding it accepts no coding."""
    applied = codings(response)
    return not applied or accepted(request, applied) == applied


def accepted(request: Headers, offered: Sequence[str]) -> list[str]:
    """Those of the codings that the client can read."""
    listed: dict[str, bool] = {_PER_MESSAGE + name: True for name in _items(request, "grpc-accept-encoding")}
    for item in _items(request, "accept-encoding"):
        name, _, weight = item.partition(";")
        listed.setdefault(name.strip(), not re.fullmatch(r"q=(0+(\.0*)?|\.0+)", weight.strip()))
    return [name for name in offered if listed.get(name, listed.get("*") and not name.startswith(_PER_MESSAGE))]


def read_body(headers: Headers, raw: bytes, bytes_max: int) -> Body:
    """Raises `Problem` if the body exceeds the limit, before or after decompression."""
    if len(raw) > bytes_max:
        raise Problem(rules.PROBLEM_BODY_TOO_LARGE, bytes_max)
    try:
        return Body(raw, _decode(codings(headers), raw, bytes_max))
    except _TooLarge:
        raise Problem(rules.PROBLEM_DECODED_TOO_LARGE, bytes_max) from None
    except ValueError, zlib.error:
        return Body(raw, None)


def _decode(applied: Sequence[str], body: bytes, bytes_max: int) -> bytes:
    if len(applied) > rules.SCHEME2_CODINGS_MAX:
        raise ValueError("too many codings")
    for coding in reversed(applied):
        name = coding.removeprefix(_PER_MESSAGE)
        if name not in ("gzip", "deflate"):
            raise ValueError("unknown coding")
        body = (_inflate if name == coding else _inflate_messages)(name, body, bytes_max)
    return body


def _inflate(coding: str, body: bytes, bytes_max: int) -> bytes:
    is_zlib = len(body) > 1 and body[0] & 0x0F == 8 and int.from_bytes(body[:2], "big") % 31 == 0
    window = 16 + zlib.MAX_WBITS if coding == "gzip" else zlib.MAX_WBITS if is_zlib else -zlib.MAX_WBITS
    stream, decoded, at = zlib.decompressobj(window), bytearray(), 0
    while piece := body[at : at + _PIECE_BYTES]:
        if stream.eof:
            if coding != "gzip":
                raise ValueError("trailing bytes")
            stream = zlib.decompressobj(window)
        decoded += stream.decompress(piece, bytes_max + 1 - len(decoded))
        if len(decoded) > bytes_max:
            raise _TooLarge
        at += len(piece) - len(stream.unused_data)
    if not stream.eof:
        raise ValueError("truncated")
    return bytes(decoded)


def _inflate_messages(coding: str, body: bytes, bytes_max: int) -> bytes:
    """The same gRPC messages, uncompressed. Each starts with a compression flag and a 32-bit length."""
    decoded, at = bytearray(), 0
    for _ in range(rules.SCHEME2_FRAMES_MAX):
        end = at + 5 + int.from_bytes(body[at + 1 : at + 5], "big")
        if end > len(body) or body[at] > 1:
            break
        message = _inflate(coding, body[at + 5 : end], bytes_max - len(decoded)) if body[at] else body[at + 5 : end]
        decoded += len(message).to_bytes(5, "big") + message
        if len(decoded) > bytes_max:
            raise _TooLarge
        at = end
    if at < len(body):
        raise ValueError("bad framing")
    return bytes(decoded)
