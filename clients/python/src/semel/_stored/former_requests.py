"""The operation and fingerprint that release 0.2.0 gave a request. They are stored data: never change them."""

from __future__ import annotations

import contextlib
import hashlib
import posixpath
import re
import zlib
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from email.message import Message
from email.parser import HeaderParser
from email.utils import collapse_rfc2231_value
from functools import cached_property
from typing import Any
from urllib.parse import parse_qsl, quote, urlencode

from ..fingerprint import Fingerprint, FingerprintError, Part

DECODABLE = ("gzip", "x-gzip", "deflate")
OPERATION_BYTES_MAX = 128
# A body beyond these limits is compared byte for byte, which bounds the cost of parsing.
PARSED_BYTES_MAX = 1 << 20
FORM_FIELDS_MAX = 10_000
LARGE_EXPONENTS_MAX = 1000
PARTS_MAX = 1000
PART_HEAD_BYTES_MAX = 2 << 10

_LARGE_EXPONENT = re.compile(rb"[eE]\+?[0-9]{2,}\s*[,\]}]")
_CREDENTIAL = re.compile(
    r"auth|cookie|token|session|secret|password|credential|jwt|oidc|principal|client-cert|key(-id)?$"
    r"|(^|-)(user|account|tenant|organization)(-?id|name)?$"
)
# These look like credentials, but identify nobody and may change between retries.
_NOT_CREDENTIAL = re.compile(r"idempoten|csrf|xsrf|captcha|^sec-")


@dataclass
class Request:
    method: str
    #: Percent-decoded, with `root`, the prefix at which the application is mounted.
    path: str
    root: str
    query: bytes
    headers: dict[str, str]
    #: The latest arguments and result of `_body_fingerprint`. A request is named with and without its principal.
    _hashed: tuple[object, Fingerprint] | None = None

    @cached_property
    def operation(self) -> str:
        """The same for every spelling of a path. The fingerprint has the exact path, so another spelling conflicts."""
        name = f"{self.method} {quote(canonical_path(self.path), errors='backslashreplace')}"
        if len(name) <= OPERATION_BYTES_MAX:
            return name
        return f"{name[: OPERATION_BYTES_MAX - 33]}~{hashlib.sha256(name.encode()).hexdigest()[:32]}"

    def name(self, principal: bytes, key: str) -> tuple[str, str | None, str]:
        """It named every operation by its path."""
        return self.operation, hashlib.sha256(principal).hexdigest() if principal else None, key

    @property
    def quoted_path(self) -> str:
        return quote(self.path, safe="/:@!$&'()*+,;=", errors="surrogateescape")

    def credential_names(self) -> list[str]:
        return [name for name in self.headers if _CREDENTIAL.search(name) and not _NOT_CREDENTIAL.search(name)]

    def fingerprint(self, body: bytes, names: Iterable[str], ignore: Sequence[str], limit: int) -> Fingerprint:
        chosen = {name: self.headers[name] for name in sorted(names) if name in self.headers}
        if "cookie" in chosen:
            cookies = (cookie.strip() for cookie in chosen["cookie"].split(";"))
            chosen["cookie"] = "; ".join(sorted(cookies, key=lambda cookie: cookie.partition("=")[0]))
        if self._hashed is None or self._hashed[0] != (body, ignore, limit):
            self._hashed = (body, ignore, limit), self._body_fingerprint(body, ignore, limit)
        _, content = self._hashed
        return Fingerprint.http(self.method, self.quoted_path, normal_form(self.query) or None, chosen.items(), content)

    def _body_fingerprint(self, body: bytes, ignore: Sequence[str], limit: int) -> Fingerprint:
        coding = self.headers.get("content-encoding", "identity").lower()
        if coding != "identity":
            plain = decompress(body, limit) if coding in DECODABLE else None
            if plain is None or len(plain) > limit:  # That release refused the latter, so it has no record.
                return Fingerprint.raw(body)
            body = plain
        content_type = self.headers.get("content-type", "")
        media_type = content_type.partition(";")[0].strip().lower()
        with contextlib.suppress(ValueError, TypeError):  # From `email`, for malformed RFC 2231 parameters.
            if media_type.startswith("multipart/") and (parts := multipart(content_type, body)):
                return Fingerprint.multipart(parts)
        if len(body) > PARSED_BYTES_MAX:
            return Fingerprint.raw(body)
        if media_type == "application/x-www-form-urlencoded":
            return Fingerprint.raw(normal_form(body))
        if media_type.endswith(("/json", "+json")) and len(_LARGE_EXPONENT.findall(body)) <= LARGE_EXPONENTS_MAX:
            with contextlib.suppress(FingerprintError):
                return Fingerprint.json_text(body, ignore)
        return Fingerprint.raw(body)


def has_only_scheme1(record: Mapping[str, Any]) -> bool:
    """Whether there is a record, and it is one of that release."""
    return bool(record) and all(one["scheme"] == 1 for one in record.get("fingerprints") or ())


def decompress(data: bytes, limit: int) -> bytes | None:
    """None unless the data is exactly one gzip or zlib stream. A result longer than `limit` is cut off."""
    stream = zlib.decompressobj(zlib.MAX_WBITS | 32)
    try:
        plain = stream.decompress(data, limit + 1)
    except zlib.error:
        return None
    return plain if len(plain) > limit or (stream.eof and not stream.unused_data) else None


def canonical_path(path: str) -> str:
    """Removes the differences that routers ignore: case, extra slashes, dot segments and the spelling of ids."""
    path = posixpath.normpath("/" + re.sub(r";[^/]*", "", path.lower()).lstrip("/")).removesuffix(".json")
    segments = []
    for segment in map(str.strip, path.split("/")):
        if re.fullmatch(r"[0-9a-f-]{36}", segment):
            segment = segment.replace("-", "")
        if re.fullmatch(r"\+?\d[\d_]{0,63}(\.0*)?", segment):
            segment = str(int(segment.partition(".")[0].replace("_", "")))
        segments.append(segment)
    return "/".join(segments)


def normal_form(form: bytes) -> bytes:
    """One spelling of a query or form. Order still counts among repeated names and within `rows[][x]`."""
    # JSON sent with curl's default content type is not a form, whatever the header says.
    if form.count(b"&") >= FORM_FIELDS_MAX or form.lstrip().startswith((b"{", b"[", b"<")):
        return form
    pairs = parse_qsl(form.decode("latin-1"), keep_blank_values=True, encoding="latin-1")
    pairs.sort(key=lambda pair: pair[0].partition("[]")[0])
    return urlencode(pairs, encoding="latin-1", quote_via=quote).encode()


def multipart(content_type: str, body: bytes) -> list[Part] | None:
    """The parts of a well-formed multipart body."""
    header = Message()
    header["content-type"] = content_type[:PART_HEAD_BYTES_MAX]
    delimiter = b"--" + (header.get_boundary() or "").encode(errors="replace")
    *sections, end = body.split(b"\r\n" + delimiter, PARTS_MAX)
    if not sections or not sections[0].startswith(delimiter) or end.rstrip() != b"--":
        return None
    sections[0] = sections[0].removeprefix(delimiter)
    parts = []
    for section in sections:
        head, separator, content = section.partition(b"\r\n\r\n")
        if not separator or not head.startswith(b"\r\n") or len(head) > PART_HEAD_BYTES_MAX:
            return None
        fields = HeaderParser().parsestr(head[2:].decode("latin-1"))
        name = fields.get_param("name", header="content-disposition")
        name = None if name is None else collapse_rfc2231_value(name)
        parts.append(Part(content, name, fields.get_filename(), fields.get("content-type")))
    if header.get_content_subtype() == "form-data":
        parts.sort(key=lambda part: str(part.name).partition("[]")[0])
    return parts
