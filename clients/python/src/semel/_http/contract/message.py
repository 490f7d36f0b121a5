"""Requests and responses, as the bytes that were sent."""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping, Sequence
from typing import NamedTuple

BOM = b"\xef\xbb\xbf"
BLANKS = b" \t"
#: Unlike the default of `bytes.strip`, without the vertical tab.
WHITE_SPACE = b" \t\n\x0c\r"


def is_ascii_text(value: bytes) -> bool:
    return re.fullmatch(rb"[\t -~]*", value) is not None


def wire_bytes(text: str) -> bytes:
    """Servers decode what was sent as Latin-1. Other middleware may have put any text in its place."""
    try:
        return text.encode("latin-1")
    except UnicodeEncodeError:
        return text.encode(errors="surrogatepass")


class Headers:
    """Header lines by lower-case name. It takes Latin-1 strings, as WSGI has them."""

    def __init__(self, lines: Iterable[tuple[str, str]] = ()) -> None:
        self.by_name: dict[str, list[bytes]] = {}
        for name, value in lines:
            self.by_name.setdefault(name.lower(), []).append(wire_bytes(value).strip(BLANKS))

    def __contains__(self, name: str) -> bool:
        return name in self.by_name

    def lines(self, name: str) -> Sequence[bytes]:
        return self.by_name.get(name, ())

    def first(self, name: str) -> bytes:
        return self.by_name.get(name, [b""])[0]

    def joined(self, name: str) -> bytes:
        return b", ".join(self.lines(name))

    @property
    def media_type(self) -> str:
        """In lower case and without parameters. Empty unless there is exactly one."""
        lines = self.lines("content-type")
        if len(lines) != 1 or not is_ascii_text(lines[0]):
            return ""
        return lines[0].partition(b";")[0].strip().lower().decode()


class Request(NamedTuple):
    method: str
    #: Still percent-encoded, with the prefix at which the application is mounted.
    path: bytes
    #: None without a `?`.
    query: bytes | None
    headers: Headers
    #: Credentials outside the headers: `certificate:dns`, `certificate:uri`, and the server's `user:name`.
    peer: Sequence[tuple[str, str]] = ()


class Response(NamedTuple):
    """A replay or an error. Header values are Latin-1 strings; the adapter adds the length."""

    status: int
    headers: Mapping[str, str]
    body: bytes
