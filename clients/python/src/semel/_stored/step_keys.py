"""The keys of steps. They are stored, so they never change. See FORMAT.md."""

from __future__ import annotations

import hashlib
import uuid
from collections.abc import Iterator
from typing import Union

from ..errors import ConfigurationError

_Part = Union[str, int, uuid.UUID]
#: Tells the items of a loop apart.
StepId = Union[_Part, tuple[_Part, ...], None]


def step_key(downstream_key: str, item: StepId) -> str:
    """The key of a step of the request with this downstream key. The step's name is its operation."""
    if item is None or item == ():
        return downstream_key
    digest = hashlib.sha256()
    for text in map(str.encode, texts_of(item)):
        digest.update(b"%d:%s" % (len(text), text))
    return f"{downstream_key}/{digest.hexdigest()}"


def texts_of(item: StepId) -> Iterator[str]:
    """The text of each part of an id."""
    for part in () if item is None else item if isinstance(item, tuple) else (item,):
        if isinstance(part, bool) or not isinstance(part, (str, int, uuid.UUID)):
            raise ConfigurationError(f"id: expected a string, an integer, a UUID or a tuple of them, not {part!r}")
        yield str.__str__(part) if isinstance(part, str) else str(part)
