"""A handler's return value as an outcome that describes its types, and the way back. See FORMAT.md."""

from __future__ import annotations

import base64
import enum
import json
import logging
import zlib
from collections.abc import Collection
from dataclasses import dataclass, field
from typing import Any

from .._values.codec import encode, encode_without_relationships, is_same
from .._values.models import is_named_tuple
from .._values.plain import contains, has_repeated_keys
from ..outcome import Outcome
from .classes import decode

log = logging.getLogger("semel")

#: Marks a return value, as opposed to an outcome that the handler built.
VALUE = "semel-python-value"
TYPES = "semel-python-types"
#: Marks a completed key whose result could not be stored. The proxy uses the same header.
NOT_STORED = "semel-not-stored"
#: Marks a refusal.
DECLINED = "semel-declined"
#: With `NOT_STORED`: the function has returned. The receipt of one that commits by itself and then fails has 200.
NO_RESULT_STATUS = 204
#: The error codes with which the server rejects an outcome's content.
UNSTORABLE = ("outcome_too_large", "request_too_large", "invalid_argument")

#: The server's limit, whatever the policy says.
BODY_BYTES_MAX = 3 << 20
TYPES_HEADER_BYTES_MAX = 15 << 10
TYPES_BYTES_MAX = 8 << 20


@dataclass(frozen=True)
class Done:
    """The result of `run`."""

    __module__ = "semel"  # A stored result names its classes.

    outcome: Outcome
    #: Whether this is the outcome of an earlier run: the handler was not called.
    replayed: bool
    _original: Any = field(default=None, repr=False, compare=False)

    @property
    def value(self) -> Any:
        """What the handler returned; for an `Outcome`, its JSON body."""
        if self._original is not None:
            return self._original
        types = self.outcome.headers.get(TYPES)
        if types is not None:
            try:
                shape = json.loads(zlib.decompressobj().decompress(base64.b64decode(types), TYPES_BYTES_MAX))
                return decode(self.outcome.value(), shape)
            except Exception as error:
                log.warning("replaying a result as plain JSON because its types could not be restored: %r", error)
        return self.outcome.value()


def not_stored(status: int = 200, headers: Collection[str] = ()) -> Outcome:
    """Completes a key without a result: a retry gets `NotStored`. The `headers` of a refusal keep it one."""
    return Outcome(status, headers={NOT_STORED: "true", **({DECLINED: "true"} if DECLINED in headers else {})})


def unwrap(done: Done) -> Any:
    """What the handler returned: its value, or the `Outcome` that it built."""
    headers = done.outcome.headers
    return done.value if headers.get(VALUE) == "1" or NOT_STORED in headers else done.outcome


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
    except TypeError, ValueError:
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
