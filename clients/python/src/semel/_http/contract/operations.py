"""The names of operations and principals, which routes and durable functions spell alike."""

from __future__ import annotations

import hashlib
import re
import uuid

from ..._values import rules
from ..._values.text import is_printable
from . import paths

_ROUTE = re.compile(r"[A-Z]+ /")
_TEMPLATE = re.compile(r"[{<\[*]|/:")


def principal_text(principal: object) -> bytes:
    if principal is None or isinstance(principal, bytes):
        return principal or b""
    if isinstance(principal, bool) or not isinstance(principal, (str, int, uuid.UUID)):
        from .options import OptionError

        raise OptionError("principal", f"return a string, number, UUID or None, not {type(principal).__name__}")
    return str(principal).encode(errors="surrogatepass")


def is_route(name: str) -> bool:
    return bool(_ROUTE.match(name))


def is_template(name: str) -> bool:
    return is_route(name) and bool(_TEMPLATE.search(name))


def spellings(name: str) -> list[str]:
    """An operation as it is written and, for a method and a path, as middleware stores it."""
    method, _, path = name.partition(" ")
    return list(dict.fromkeys([name, default_operation(method, path.encode())])) if is_route(name) else [name]


def default_operation(method: str, path: bytes) -> str:
    return fit_operation(f"{method.upper()} ", paths.fold(path))


def fit_operation(prefix: str, text: bytes) -> str:
    if is_printable(text, rules.NAME_OPERATION_BYTES_MAX - len(prefix)):
        return prefix + text.decode()
    shown = re.sub(rb"[^ -~]", b"?", text[: rules.NAME_OPERATION_SHOWN_BYTES]).decode()
    return f"{prefix}{shown}~{hashlib.sha256(text).hexdigest()[: rules.NAME_OPERATION_DIGEST_DIGITS]}"
