"""The text that the store takes as a name."""

from __future__ import annotations


def is_printable(text: bytes, bytes_max: int) -> bool:
    """Whether it is 1 to `bytes_max` printable ASCII characters."""
    return 0 < len(text) <= bytes_max and text.isascii() and text.decode().isprintable()
