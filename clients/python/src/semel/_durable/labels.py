"""The labels of a call. Every value that one has had wakes the call, so the store must learn them all."""

from __future__ import annotations

import logging
from typing import Any

from .._values.labels import NAME_BYTES_MAX, VALUE_BYTES_MAX, Labels, label_text

log = logging.getLogger("semel")

#: The store indexes no more values of one call.
VALUES_MAX = 512


class CallLabels(Labels):
    def __init__(self) -> None:
        super().__init__()
        #: The labels as the store shows them.
        self._shown: dict[str, str] = {}
        #: Each name and value so far, and whether the store has it.
        self._values: dict[tuple[str, str], bool] = {}

    def add(self, name: object, value: object) -> None:
        label = label_text(name, NAME_BYTES_MAX), label_text(value, VALUE_BYTES_MAX)
        super().add(*label)
        with self._lock:
            if label[0] not in self._labels or not label[1] or label in self._values:
                return
            if len(self._values) < VALUES_MAX:
                self._values[label] = False
                return
        log.warning("a wake may miss this value of the label %r, because the call has had %d", label[0], VALUES_MAX)

    def replaced(self) -> dict[str, Any]:
        """The member of a write for the values that were replaced before they were sent, if there are any."""
        if not self._values:
            return {}
        with self._lock:
            unsent = [label for label, is_sent in self._values.items() if not is_sent]
            labels = [{"name": name, "value": value} for name, value in unsent if self._labels[name] != value]
        return {"replaced_labels": labels} if labels else {}

    def members(self) -> dict[str, Any]:
        """The members of a write for all that the store lacks."""
        if not self._labels:
            return {}
        labels = {name: value for name, value in self.copy().items() if self._shown.get(name) != value}
        return {**({"labels": labels} if labels else {}), **self.replaced()}

    def note_sent(self, members: dict[str, Any]) -> None:
        replaced = [(one["name"], one["value"]) for one in members.get("replaced_labels", ())]
        with self._lock:
            self._shown.update(members.get("labels", {}))
            for label in (*members.get("labels", {}).items(), *replaced):
                if label in self._values:
                    self._values[label] = True
