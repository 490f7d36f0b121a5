"""The labels that a handler gives its record together with the outcome."""

from __future__ import annotations

import logging
import threading

log = logging.getLogger("semel")

LABELS_MAX = 16
NAME_BYTES_MAX = 64
VALUE_BYTES_MAX = 256
BEHIND_PROXY = "the proxy in front records the outcome; put the id in the response's Location header instead"


class Labels:
    """An effect may have happened by now, so a label that the server would refuse is cut or left out."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._labels: dict[str, str] = {}

    def add(self, name: object, value: object) -> None:
        name, value = label_text(name, NAME_BYTES_MAX), label_text(value, VALUE_BYTES_MAX)
        with self._lock:
            if name and value and (name in self._labels or len(self._labels) < LABELS_MAX):
                self._labels[name] = value
                return
        log.warning("left out the label %r, because it is empty or there are %d already", name, LABELS_MAX)

    def copy(self) -> dict[str, str]:
        return self._labels.copy()


def label_text(value: object, bytes_max: int) -> str:
    try:
        if isinstance(value, (bytes, bytearray)):
            value = value.decode(errors="replace")
        text = value if isinstance(value, str) else "" if value is None else str(value)
        return text[:bytes_max].encode(errors="replace")[:bytes_max].decode(errors="ignore")
    except Exception:
        return ""
