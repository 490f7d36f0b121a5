"""The bounded wait."""

from __future__ import annotations

import time
from collections.abc import Callable
from http.client import HTTPException
from typing import TypeVar

#: How long any one thing may take. Only a failing test waits this long.
WAIT_S = 120
T = TypeVar("T")


def until(
    probe: Callable[[], T | None], what: str = "", *, wait_s: float = WAIT_S, tolerate: type[Exception] = OSError
) -> T:
    """Returns the first true result of `probe`. An I/O error counts as false, and so does the error to `tolerate`."""
    deadline, pause_s = time.monotonic() + wait_s, 0.02
    while True:
        cause = None
        try:
            if found := probe():
                return found
        except (OSError, HTTPException, tolerate) as error:
            cause = error
        if time.monotonic() > deadline:
            raise AssertionError(f"waited {wait_s} s for {what or 'a condition'}") from cause
        time.sleep(pause_s := min(pause_s * 1.2, 0.2))
