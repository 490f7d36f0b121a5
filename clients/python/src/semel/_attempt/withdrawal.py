"""Releases whatever an unanswered claim was granted. See "Unanswered claims" in conformance/clients/README.md."""

from __future__ import annotations

import time
from typing import Any

from .._transport.bridge import resolved
from ..errors import SemelError
from .reports import Call, NoRecordYet, Report, log_fields

#: How long an unanswered claim is assumed to be on its way into the store's log.
IN_FLIGHT_S = 5
#: Short, so that a repeated claim frees its key even if the release is lost.
REPEAT_LEASE_MS = 100
EVIDENCE = "the caller gave up before the claim was answered; nothing was started"


class Withdrawal(Report):
    """A release whose fence is not known yet. Its body is the claim."""

    def __str__(self) -> str:
        return log_fields(self.body["record"], "unknown", self.verb)

    def identity(self) -> tuple[str, str]:
        return self.verb, self.body["attempt_id"]

    async def send(self, call: Call) -> None:
        is_recent = time.monotonic() - self.queued_at < IN_FLIGHT_S
        if (self.body.get("staged") or self.body.get("resumes")) and not is_recent:
            return  # Its lease frees the key.
        grant = await self._find_grant(call, is_recent)
        if grant is not None:
            body = {"record": grant.get("record") or self.body["record"], "fence": grant["fence"], "evidence": EVIDENCE}
            await Report(self.claimed, self.verb, body, self.trace).send(call)

    async def _find_grant(self, call: Call, is_recent: bool) -> Any:
        """Reads first, because a repeat could take over from another attempt."""
        try:
            record = await resolved(call("/v1/get", {"record": self.body["record"]}))
        except SemelError as error:
            if error.code not in ("not_found", "forbidden"):
                raise
        else:
            # Attempt 0 was never granted: it records a claim that a restore left in doubt.
            is_own = record.get("attempt_id") == self.body["attempt_id"] and record["attempt"] > 0
            return record if is_own and record.get("state") in ("in_progress", "indeterminate") else None
        if not is_recent:
            raise NoRecordYet
        # Neither a step, an item nor a worker's claim can be staged.
        if self.body.get("step_of") or self.body.get("item_of") or self.body.get("resumes"):
            return None
        repeat = {**self.body, "staged": True, "lease_ms": REPEAT_LEASE_MS}
        answer = await resolved(call("/v1/claim", repeat))
        return answer if answer.get("answer") == "new" and not answer.get("nested") else None
