"""How long customers wait for their order number, from the first fault that hits their checkout."""

import math
import time
from collections import defaultdict

NO_FAULT = "none (from the first request)"


def percentile(values: list[float], percent: int) -> float:
    """By nearest rank."""
    return sorted(values)[math.ceil(len(values) * percent / 100) - 1]


class Waits:
    def __init__(self) -> None:
        self._first_fault: dict[int, tuple[str, float]] = {}
        self._seconds: defaultdict[str, list[float]] = defaultdict(list)

    def hit(self, checkout: int, fault: str) -> None:
        self._first_fault.setdefault(checkout, (fault, time.monotonic()))

    def answered(self, checkout: int, started: float) -> None:
        fault, since = self._first_fault.get(checkout, (NO_FAULT, started))
        self._seconds[fault].append(time.monotonic() - since)

    def summary(self) -> dict[str, str]:
        return {
            fault: f"{percentile(seconds, 50):.1f} / {percentile(seconds, 99):.1f} ({len(seconds)})"
            for fault, seconds in self._seconds.items()
        }
