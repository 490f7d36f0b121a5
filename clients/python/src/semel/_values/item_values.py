"""Tells whether two rows of an application's list are the same, and whether a row outlasts the reading of the next."""

from __future__ import annotations

import io
from collections.abc import Iterator, Mapping, Sequence, Set
from itertools import islice
from typing import Any

#: How many of a row's values are compared, the outermost first. An ORM entity may reach its whole database.
VALUES_MAX = 256

_SCALARS = (str, int, float, bytes, type(None))
#: Where Django and SQLAlchemy keep what they know about an entity, and not its values.
_ORM_STATE = ("_state", "_prefetched_objects_cache", "_sa_instance_state")


def digest(row: object) -> int:
    """A hash of a row's values, which is valid in this process only. It runs no query.

    It is negative if it doesn't cover them all. Two rows with such a hash may still differ.
    """
    values: list[Any] = [row]
    for at, value in enumerate(values):  # The list grows on the way.
        if isinstance(value, _SCALARS):
            continue
        # Its shape takes its place, as a tuple, so that the length of a list never reads as a number.
        room = VALUES_MAX - len(values)
        if isinstance(value, Mapping):
            names = sorted((name for name in islice(value, room) if name not in _ORM_STATE), key=repr)
            values[at] = ("mapping", names)
            values += [value[name] for name in names]
        elif isinstance(value, Set):
            values[at] = ("set", sorted(map(repr, islice(value, room))))
        elif isinstance(value, Sequence):
            values[at] = ("sequence", len(value))
            values += islice(value, room)
        elif (state := object.__getstate__(value)) is not None:
            values[at] = ("object",)
            values += [state][:room]
    number = abs(hash(repr(values)))
    return number if len(values) < VALUES_MAX else ~number


def is_lazy(row: object) -> bool:
    """Whether a row can be read only once, and only until the next is, like a group of `itertools.groupby`."""
    parts = row.values() if isinstance(row, dict) else row if isinstance(row, (tuple, list)) else (row,)
    return any(isinstance(part, Iterator) and not isinstance(part, io.IOBase) for part in parts)
