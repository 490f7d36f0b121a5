"""A handler's return value as an outcome that also describes its types. See FORMAT.md."""

from __future__ import annotations

import base64
import enum
import json
import zlib
from typing import Any

from ._stored.results import BODY_BYTES_MAX, TYPES, TYPES_BYTES_MAX, TYPES_HEADER_BYTES_MAX, VALUE, Done
from ._values.codec import decode, encode, encode_without_relationships, is_same
from ._values.models import is_named_tuple
from ._values.plain import contains, has_repeated_keys
from .outcome import Outcome


def _dumps(value: Any, ensure_ascii: bool = False) -> bytes:
    return json.dumps(value, ensure_ascii=ensure_ascii, allow_nan=False, separators=(",", ":")).encode()


def _needs_shape(part: Any) -> bool:
    return (
        isinstance(part, enum.Enum)
        or is_named_tuple(type(part))
        or (isinstance(part, dict) and has_repeated_keys(part))
    )


def _plain_json(value: Any) -> bytes | None:
    try:
        body = _dumps(value)
    except (TypeError, ValueError):
        return None
    return None if contains(value, _needs_shape) else body


def _as_replayed(value: Any, copy: Any) -> Any:
    """What the first caller gets. A subclass that is replayed as its equal base class is that for every caller."""
    if is_same(value, copy, in_type=True):
        return value
    if not is_same(value, copy, in_type=False):
        raise TypeError(f"a replay would not equal this {type(value).__name__}; return plainer values")
    return copy


def result_of(value: Any) -> Done:
    """The result of a first run that returned `value`. Raises if the value cannot be stored."""
    if isinstance(value, Outcome):
        return Done(value, False)
    headers, original = {VALUE: "1"}, None
    if (body := _plain_json(value)) is None:
        for encoder in (encode, encode_without_relationships):
            plain, shape = encoder(value)
            body, types = _dumps(plain, ensure_ascii=True), _dumps(shape, ensure_ascii=True)
            headers[TYPES] = base64.b64encode(zlib.compress(types)).decode()
            if len(types) <= TYPES_BYTES_MAX and len(headers[TYPES]) <= TYPES_HEADER_BYTES_MAX:
                break
        else:
            raise ValueError(f"describing the result's types takes over {TYPES_HEADER_BYTES_MAX} bytes")
        original = _as_replayed(value, decode(json.loads(body), json.loads(types)))
    if len(body) > BODY_BYTES_MAX:
        raise ValueError(f"the result is larger than {BODY_BYTES_MAX} bytes")
    return Done(Outcome(200, body, "application/json", headers), False, original)
