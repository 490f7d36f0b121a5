"""JSON bodies: the value at a pointer, and a digest in bounded space."""

from __future__ import annotations

import json
import re
from collections.abc import Sequence
from functools import lru_cache
from typing import Any

from ... import fingerprint as scheme1
from ..._values import rules
from .message import BOM, WHITE_SPACE
from .problems import Problem

#: Equal numbers share one object, which is some fifty times as large as `0,`.
_SHARED_NUMBERS_MAX = 1 << 16


def parse(text: bytes) -> Any:
    """Objects are tuples of members, and numbers their source text. Only an object or array is parsed."""
    text = text.removeprefix(BOM)
    if not text.lstrip(WHITE_SPACE).startswith((b"{", b"[")):
        return None
    try:
        return json.loads(
            text.decode(), object_pairs_hook=tuple, parse_int=str, parse_float=str, parse_constant=scheme1._no_constant
        )
    except RecursionError:
        raise ValueError("nested too deeply") from None


def find(value: Any, pointer: str) -> Any:
    """None if it is absent or null. Raises ValueError if a member on the way appears twice."""
    for token in pointer.split("/")[1:]:
        token = token.replace("~1", "/").replace("~0", "~")
        found = []
        if isinstance(value, tuple):
            found = [member for name, member in value if name == token]
        elif isinstance(value, list) and re.fullmatch("[0-9]+", token):
            found = value[int(token) : int(token) + 1]
        if not found:
            return None
        (value,) = found
    return value


def passes_batch(value: Any, pointer: str) -> bool:
    """Whether the pointer selects one of several items of an array."""
    parents = (find(value, pointer[:at]) for at, character in enumerate(pointer) if character == "/")
    return any(isinstance(parent, list) and len(parent) > 1 for parent in parents)


class _Canonical(list[str]):
    """Takes the place of the writer's list of pieces, which needs many times the memory of their text."""

    def __init__(self, bytes_max: int) -> None:
        self.text, self._bytes_max = bytearray(), bytes_max

    def append(self, piece: str) -> None:
        self.text += piece.encode()
        if len(self.text) > self._bytes_max:
            raise Problem(rules.PROBLEM_JSON_TOO_LARGE)


def digest(text: bytes, without: Sequence[str] = ()) -> bytes | None:
    """Form `j` of scheme 1, or None without a canonical form. Raises `Problem` if exponents expand it too far."""
    canonical = _Canonical(2 * len(text) + rules.LIMIT_JSON_EXPANSION_BYTES)
    try:
        value = scheme1._parse(text, lru_cache(_SHARED_NUMBERS_MAX)(scheme1._Number))
        scheme1._write(canonical, value, scheme1._pointers(without), scheme1.DEPTH_MAX)
    except scheme1.FingerprintError:
        return None
    return scheme1._digest("j", canonical.text)
