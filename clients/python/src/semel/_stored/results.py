"""The result of a run, and the headers that say how to read a stored outcome. See FORMAT.md."""

from __future__ import annotations

import base64
import json
import logging
import zlib
from collections.abc import Collection
from dataclasses import dataclass, field
from typing import Any

from ..outcome import Outcome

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
            from .._values.codec import decode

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
