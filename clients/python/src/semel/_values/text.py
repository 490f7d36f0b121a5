"""The text that the store takes as a name."""

from __future__ import annotations

import re


def is_printable(text: bytes, bytes_max: int) -> bool:
    """Whether it is 1 to `bytes_max` printable ASCII characters."""
    return len(text) <= bytes_max and re.fullmatch(rb"[ -~]+", text) is not None
