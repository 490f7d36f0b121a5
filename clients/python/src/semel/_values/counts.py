"""The counts of a step's items."""

from __future__ import annotations

from typing import NamedTuple


class Counts(NamedTuple):
    """The outcomes of the items of `Steps.each`, in all attempts together."""

    done: int
    declined: int
