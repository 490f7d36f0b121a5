"""Pins the cluster id. A restore makes a new one, and a client that overlooked it could run a key in both."""

from __future__ import annotations

import logging
import re
import threading

from ..errors import ClusterChanged

log = logging.getLogger("semel")

EXPECT_CLUSTER = "semel-expect-cluster"


class Cluster:
    def __init__(self, known: str | None, follow_restores: bool) -> None:
        self._follows = follow_restores
        self._lock = threading.Lock()
        self.known = known
        #: One id for each restore that was followed or trusted. A predecessor's epoch can rise above its successor's.
        self._left: set[str | None] = set()
        self.trust(known)

    def trust(self, cluster_id: str | None) -> None:
        with self._lock:
            self._left = (self._left | {self.known}) - {cluster_id} if cluster_id else set()
            self.known = cluster_id
            self._lineage, self._epoch = "", 0
            #: The headers of the latest accepted success. The same ones again change nothing.
            self._accepted: tuple[str, str | None] | None = None
            #: The request header with which a node refuses a call whose answer `check` would reject.
            self.expectation = self._describe()

    def _describe(self) -> str:
        text = self.known or ""
        if self._follows and self._lineage:
            text += f"; follow={self._lineage}/{self._epoch}"
            text += "".join(f"; except={left}" for left in self._left if left)
        return re.sub(r"[^ -~]", "?", text)

    def check(self, found: str | None, lineage_header: str | None, succeeded: bool) -> None:
        """Raises `ClusterChanged` for an answer of another cluster. It is retryable if that is a predecessor."""
        if found is None:  # From a load balancer, which has no state.
            return
        if (found, lineage_header) == self._accepted:
            return
        match = re.fullmatch(r"([^/]+)/([0-9]{1,20})", lineage_header or "")
        lineage, epoch = (match[1], int(match[2])) if match else ("", 0)
        with self._lock:
            known, is_related = self.known or found, bool(lineage) and lineage == self._lineage
            was_left = found in self._left
            if was_left or (known != found and not (self._follows and is_related and epoch > self._epoch)):
                error = ClusterChanged(known, found)
                error.retryable = is_related and (was_left or epoch < self._epoch)
                if error.retryable:
                    advice = "if it has taken over again, restart this process"
                    error.args = (f"cluster {found} was replaced by {known}; {advice}",)
                raise error
            # An old node without quorum answers too, but only with errors.
            if not succeeded:
                return
            if known != found:
                self._left.add(known)
            self.known, self._accepted = found, (found, lineage_header)
            if lineage:
                self._lineage, self._epoch = lineage, max(epoch, self._epoch)
            self.expectation = self._describe()
        if known != found:
            log.warning("following a restore: the cluster id changed from %s to %s", known, found)
