"""Turns the protocol's writes into requests to the store, and the store's answers into the protocol's."""

from __future__ import annotations

import time
import uuid
from collections.abc import Callable, Mapping
from typing import Any

from .._attempt import protocol
from .._attempt.answers import describe, has_ended, outcome_without_body, replayed_outcome
from .._attempt.claiming import event_result, send_claim
from .._attempt.proof import proof_of
from .._attempt.protocol import CALL, Action
from .._attempt.reports import Report, name_of
from .._stored.results import DECLINED
from .._values.former import located
from ..errors import Indeterminate, InProgress, NoEffect, NotStored
from ..outcome import Outcome
from ..records import Answer, Commands, given, statement
from .labels import CallLabels
from .lane import Lane

Answered = tuple[protocol.Answer, float]

#: Why a step may be held although it needs no verdict.
_OFF_PATH = ("diverged", "passed", "stopped", "overdue")


class Writes:
    #: Why the attempt has failed, for the call's suspend.
    reason = ""
    #: Whether the store has refused the report of a failure because the attempt no longer owns the record.
    is_lost = False

    def __init__(self, lanes: Mapping[str, Lane], results: Answer, is_answered: Callable[[Action], bool]) -> None:
        """`results` has the outcomes that the grant has brought, by step."""
        #: The answer to the call's report.
        self.answer: Answer = {}
        self._lanes, self._results, self._client = lanes, results, lanes[CALL].host.blocking
        self.labels, self._is_answered = CallLabels(), is_answered
        self.trace: Mapping[str, str] = {}

    async def send(self, write: Action, records: Commands[Any]) -> Answered:
        lane = self._lanes[write.step]
        if write.what == "replay":
            return _replayed(lane, {"answer": "completed", "outcome": self._results[write.step]})
        if write.what == "claim":
            return await self._claim(lane, write, records)
        report, give_up = self.report(write), time.monotonic() + self._client.report_s
        # If a write with two results is too large, the protocol sends each alone.
        answer = await report.deliver(records, give_up, "unless_down", may_omit=not write.after)
        if report.is_omitted:
            lane.outcome = Outcome.of_wire(report.body["outcome"])
        if write.step != CALL:
            return "ok", 0
        self.answer = answer
        return "freed" if answer.get("state") == "absent" else "ok", 0

    def report(self, write: Action) -> Report:
        lane = self._lanes[write.step]
        name, checked = name_of(lane.claim["record"]), {"checked": True} if write.ending == "checked" else {}
        if write.what == "complete":
            body, labels = self._carrying(_result(lane), write), self.labels.copy() if write.step == CALL else {}
            body.update(self.labels.replaced() if write.step == CALL else {})
            return Report(name, "complete", {**body, **checked}, self.trace, proof_of(lane.grant), labels)
        body, error = {"record": lane.record, "fence": lane.grant["fence"], **checked}, lane.error
        why = describe(error, self._client) if error else "the step was never started"
        if checked:
            body["evidence"] = "the step's check has found no effect"
            lane.claim["attempt_id"] = str(uuid.uuid4())  # It is claimed anew.
        elif lane.needs_person:
            body.update(reason=statement(lane.needs_person.reason), needs_person=True)
        elif write.what == "release":
            evidence = statement(str(error.evidence)) if isinstance(error, NoEffect) else None
            body.update(evidence=evidence or statement(why), fenced=lane.is_fenced or None)
        else:
            body.update(reason=statement(why), in_flight=True, ended=not error or has_ended(error) or None)
        if write.step == CALL:
            body.update(reason=statement(self.reason), ending=write.ending, **self.labels.members())
            if write.ending in (None, "keep"):
                body["retry_after_ms"] = self._unreported_pause_ms()
        elif lane.later:
            body["later_ms"] = lane.later.retry_after_ms
        elif isinstance(error, NoEffect):
            body["retry_after_ms"] = error.retry_after_ms
        if write.ending == "wait":
            waits = [one.later for one in list(self._lanes.values()) if one.later]
            body["data"] = next((one._text for one in waits if one._text), None)
        return Report(name, write.what, self._carrying(given(**body), write), self.trace)

    async def _claim(self, lane: Lane, write: Action, records: Commands[Any]) -> Answered:
        body = self._carrying(lane.claim.copy(), write)
        if labels := self.labels.members():
            body["step_of"] = {**body["step_of"], **labels}
        lane.error = lane.later
        while True:
            answer = await send_claim(self._client, records, body, 0, lambda: self._is_answered(write))
            if self._is_answered(write):
                return "lost", 0
            lane.grant = answer
            if answer["answer"] == "new":
                lane.record = located(lane.record, answer)
                lane.error = lane.needs_person or lane.error
                if labels:
                    self.labels.note_sent(labels)
                return "ok", answer["lease_ms"]
            is_in_doubt = answer["answer"] == "indeterminate" and answer.get("held") not in _OFF_PATH
            if not (is_in_doubt and lane.transaction and records is lane.host.records):
                break
            if not await lane.transaction.settle(records, located(lane.record, answer), self._client.service):
                break
        if answer["answer"] == "in_progress":
            lane.error = InProgress(answer)
            return "in_progress", answer.get("retry_after_ms", 0)
        return _replayed(lane, answer)

    def _unreported_pause_ms(self) -> int | None:
        """The longest pause that a read has asked for. Without a claim, it has no report of its own."""
        errors = [one.error for one in list(self._lanes.values()) if not one.grant]
        return max((one.retry_after_ms or 0 for one in errors if isinstance(one, NoEffect)), default=0) or None

    def _carrying(self, body: Answer, write: Action) -> Answer:
        if write.after:
            body["after"] = _result(self._lanes[write.after])
        if write.reads:
            body["reads"] = [_read(self._lanes[one]) for one in write.reads]
        if write.reached:
            body["reached"] = [self._lanes[one].record for one in write.reached]
        return body


def _replayed(lane: Lane, answer: Answer) -> Answered:
    """For an answer that grants nothing and asks for no wait."""
    lane.count(event_result(answer))
    try:
        lane.outcome = replayed_outcome(answer)
    except NotStored as error:
        lane.outcome = outcome_without_body(error)
    except Indeterminate as error:
        lane.error = error
        return "refused" if error.held in ("diverged", "stopped") else "held", 0
    return "refusal" if DECLINED in lane.outcome.headers else "result", 0


def _result(lane: Lane) -> Answer:
    assert lane.outcome, "only a step with an outcome is completed"
    body = {"record": lane.record, "fence": lane.grant["fence"], "outcome": lane.outcome.to_wire()}
    return {**body, "receipt_fence": lane.receipt_fence} if lane.receipt_fence else body


def _read(lane: Lane) -> Answer:
    read = {"record": lane.record, "fingerprints": lane.claim["fingerprints"]}
    if lane.later:
        return {**read, "later_ms": lane.later.retry_after_ms}
    assert lane.outcome, "a read that is carried has an outcome or waits"
    return {**read, "outcome": lane.outcome.to_wire()}
