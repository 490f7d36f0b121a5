"""The key for the id of a message or an imported row. Every SDK follows tests/vectors/message-keys.json."""

from __future__ import annotations

import contextlib
import hashlib
import uuid
from typing import Union

from .._values import rules
from .._values.text import is_printable
from ..errors import Refused

MessageId = Union[str, bytes, bytearray, memoryview, int, uuid.UUID]


def message_key(value: object) -> str:
    data = b""
    if isinstance(value, (bytes, bytearray, memoryview)):
        data = bytes(value)
    elif isinstance(value, (str, int, uuid.UUID)) and not isinstance(value, bool):
        with contextlib.suppress(ValueError):  # An unpaired surrogate.
            data = (value if isinstance(value, str) else str(value)).encode()
    if not data:
        detail = "the key must be an integer, a UUID, or Unicode text or bytes that are not empty"
        raise Refused({"code": "invalid_argument", "detail": detail, "effect": "none"})
    if is_printable(data, rules.NAME_KEY_BYTES_MAX):
        return data.decode()
    return rules.NAME_HASHED_KEY_PREFIX + hashlib.sha256(data).hexdigest()
