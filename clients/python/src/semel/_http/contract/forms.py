"""URL-encoded forms and queries."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Sequence
from itertools import islice
from typing import Optional, TypeVar
from urllib.parse import unquote_to_bytes

from ..._values import rules
from .message import WHITE_SPACE

T = TypeVar("T")
#: A decoded name and value. `a` has no value; `a=` has an empty one.
Field = tuple[bytes, Optional[bytes]]

# With `[` ordered first, everything nested under a name directly follows that name.
_RANKS = bytes.maketrans(b"[" + bytes(range(ord("["))), bytes(range(ord("[") + 1)))


def field(piece: bytes) -> Field:
    name, equals, value = piece.replace(b"+", b" ").partition(b"=")
    return unquote_to_bytes(name), unquote_to_bytes(value) if equals else None


def fields(text: bytes | None) -> Iterator[Field]:
    return (field(piece[0]) for piece in re.finditer(rb"[^&]+", text or b""))


def without(text: bytes, is_dropped: Callable[[bytes], bool]) -> bytes:
    """The other fields, as they were spelled."""
    return b"&".join(piece for piece in text.split(b"&") if not is_dropped(field(piece)[0]))


def canonical(text: bytes) -> list[Field] | None:
    """The fields in canonical order, or None if the text must be compared byte for byte."""
    # `curl -d` labels JSON and XML as a form, and there `+` is not a space.
    if text.lstrip(WHITE_SPACE).startswith((b"{", b"[", b"<", b'"')) or re.search(rb"%(?![0-9a-fA-F]{2})", text):
        return None
    found = list(islice(fields(text), rules.SCHEME2_FORM_FIELDS_MAX + 1))
    return ordered(found, lambda one: one[0]) if len(found) <= rules.SCHEME2_FORM_FIELDS_MAX else None


def ordered(items: Sequence[T], name: Callable[[T], bytes]) -> list[T]:
    """Sorts by name, but keeps the order among equal names, under one `name[]`, and between `a` and `a[b]`."""
    stems = [name(item).partition(b"[]")[0] for item in items]
    groups: list[list[int]] = []
    nested = b""
    for index in sorted(range(len(items)), key=lambda index: stems[index].translate(_RANKS)):
        if not groups or not (name(items[index]) + b"[").startswith(nested):
            groups.append([])
            nested = stems[index] + b"["
        groups[-1].append(index)
    return [items[index] for group in groups for index in sorted(group)]
