"""Calls that use feature level 8 in the data directories, and the check that finishes them as a worker.

Each call has a context. All but `started` have finished `slow` and `fast` in reverse order, and have a last step.
"""

from __future__ import annotations

import json
import time

from call_cases import FINGERPRINTS, REASON, WORKER, under
from harness import DAY_S, EDGE_S, Running, digested, left_s, need, within
from kit import until
from retry_cases import HASHED, KEPT, METHODS, claim_of, name
from step_cases import LASTING_FIELDS, Json, complete, outcome_of, read, replay_of, report, start
from writing import LEASE_MS, good, stamp

STATES = "started handed-over waiting woken paused unchecked found not-found code nested nested-stopped".split()
#: The last step of these is a `once` step with a check. That of `nested` is a link, and the others have a transaction.
CHECKED = ("unchecked", "found", "not-found")
HELD = {"code": "code", "nested-stopped": "inner_call"}
SUPPORTS = ["calls", "context", "later"]
CONTEXT, DATA = json.dumps({"language": "größer €"}), json.dumps({"redirect": "/3ds/é"})
WAIT_MS = 28 * DAY_S * 1000  # the longest that the product allows
TERMS = {"fingerprints": FINGERPRINTS, "lease_ms": LEASE_MS}
ENDED = {"in_flight": True, "ended": True}


def call_claim(key: str) -> Json:
    """Each function has one call, so that the queue lists no other."""
    terms = {"steps": True, "durable": True, "supports": SUPPORTS, "labels": {"payment": key}}
    return dict(claim_of(name(key, key, HASHED), kept_request=KEPT, context=CONTEXT, **terms, **TERMS))


class ProgressCases:
    def __init__(self, node: Running) -> None:
        self.node = node
        self.cases: list[Json] = []

    def write(self, age: str) -> None:
        for state in STATES:
            key = f"{age}-progress-{state}"
            case = {"name": key, "state": state, "made_at": stamp(), "claim": call_claim(key)}
            if state == "started":
                within({"answer": "in_progress"}, self.node.call("claim", call_claim(key) | {"start": True}))
                self.cases.append(case)
            else:
                self.cases.append(case | self.run(key, state))

    def read(self) -> list[Json]:
        for case in self.cases:
            case["get"] = {field: value for field, value in read(self.node, case["claim"]).items() if value is not None}
            within(HELD.get(case["state"]), case["get"].get("held"), case["name"])
        return self.cases

    def run(self, key: str, state: str) -> Json:
        node, call = self.node, start(self.node, call_claim(key))
        claim, fence, parts = call["claim"], call["fence"], {}

        def step(title: str, method: str, **step_of: object) -> Json:
            owner = {"record": claim["record"], "fence": fence, **step_of}
            return dict(claim_of(name(title, call["downstream_key"]), step_of=owner, **TERMS, **METHODS[method]))

        finished = [start(node, step(title, "hold")) for title in ("slow", "fast")][::-1]
        for one in finished:
            complete(node, one["claim"], one["fence"])
        if state.startswith("nested"):
            inner = parts["inner"] = call_claim(f"{key}-inner")
            last = start(node, step("semel.call", "retry", link={"call": inner["record"]}))
            report(node, "suspend", inner, start(node, inner)["fence"], ending="keep")
        elif state in CHECKED:
            last = start(node, step("last", "hold") | {"settles_after_ms": 1})
        else:
            last = start(node, step("last", "receipt"))

        if state in ("waiting", "woken"):
            report(node, "release", last["claim"], last["fence"], evidence="not yet", later_ms=WAIT_MS)
            report(node, "suspend", claim, fence, ending="wait", data=DATA)
        else:
            pause = {"retry_after_ms": 1000} if state == "paused" else {}
            report(node, "suspend", last["claim"], last["fence"], **ENDED, **pause)
            ending = {"code": "hold", "paused": "keep"}.get(state, "hand_over")
            report(node, "suspend", claim, fence, ending=ending)

        if state == "woken":
            within({"woken": 1}, node.call("wake", {"record": claim["record"]}))
        elif state == "nested-stopped":
            good(node.call("stop", {"record": inner["record"], **REASON}))
        elif state in ("found", "not-found"):
            time.sleep(0.01)  # for `settles_after_ms`
            fence = start(node, claim)["fence"]
            asking = start(node, under(last["claim"], fence))["fence"]
            verdict = {"outcome": outcome_of(last["claim"])} if state == "found" else {"evidence": "not found"}
            report(node, "complete" if state == "found" else "release", last["claim"], asking, checked=True, **verdict)
            report(node, "suspend", claim, fence, ending="hand_over")
        return call | parts | {"finished": [one["claim"] for one in finished], "last": last}


def check_progress(node: Running, case: Json, restored: bool) -> None:
    claim, state, age_s = case["claim"], case["state"], -left_s(case["made_at"])
    lasting = {field: value for field, value in case["get"].items() if field in LASTING_FIELDS}
    within(case["get"] if age_s < DAY_S - EDGE_S and not restored else lasting, read(node, claim), "get")
    if state == "waiting" and not restored and age_s < WAIT_MS / 1000 - EDGE_S:
        within({"waiting": {"data": DATA}}, node.call("result", {"record": claim["record"]}))
        within([], due(node, claim), "due")
        within({"woken": 1}, node.call("wake", {"tenant": "acme", "labels": claim["labels"]}))
    if inner := case.get("inner"):
        within([], due(node, claim), "due before its inner call")
        if state == "nested-stopped" or restored:
            release(node, inner)
        complete(node, inner, resume(node, inner)["fence"])
    elif state == "started" and restored:
        release(node, claim)

    grant = resume(node, claim)
    if state != "started":
        within({"downstream_key": case["downstream_key"]}, grant)
        within([step["record"] for step in case["finished"]], grant["order"][:2], "order")
        for step in case["finished"]:
            within(replay_of(step), digested(node.call("claim", under(step, grant["fence"]))), "a finished step")
        finish_last_step(node, case, grant["fence"], restored)
    complete(node, claim, grant["fence"])
    within(replay_of(claim), digested(node.call("result", {"record": claim["record"]})))


def due(node: Running, claim: Json, supports: list[str] = SUPPORTS) -> list[Json]:
    query = {"tenant": "acme", "operations": [claim["record"]["operation"]], "supports": supports}
    return list(good(node.call("due", query, node.tokens.get(WORKER)))["records"])


def release(node: Running, claim: Json) -> None:
    """No worker gets a held call before an operator has decided. A restore holds one that has no step yet."""
    within([], due(node, claim), "a held call is due")
    good(node.call("continue", {"record": claim["record"], **REASON}))


def resume(node: Running, claim: Json) -> Json:
    until(lambda: due(node, claim), "the call to be due")
    resuming = claim | {"resumes": True, "kept_request": None, "context": None}
    without_hook = node.call("claim", resuming | {"supports": []}, node.tokens.get(WORKER))
    within({"answer": "indeterminate", "held": "unsupported"}, without_hook, "a worker without a context hook")
    grant = node.call("claim", resuming, node.tokens.get(WORKER))
    within({"answer": "new", "kept_request": KEPT, "context": CONTEXT}, grant)
    return dict(grant)


def finish_last_step(node: Running, case: Json, fence: str, restored: bool) -> None:
    last, state = case["last"], case["state"]
    answer = node.call("claim", under(last["claim"], fence))
    if state == "found":
        return within(replay_of(last["claim"]), digested(answer), "the last step")
    within({"answer": "new", "downstream_key": last["downstream_key"]}, answer, "the last step")
    # After a restore, a lost attempt may have sent the step that was not found.
    must_ask = state == "unchecked" or (state == "not-found" and restored)
    need(("check" in answer) == must_ask, f"the last step must {'' if must_ask else 'not '}ask first: {answer}")
    within({"may_send": False} if must_ask else {}, answer.get("check", {}), "check")
    return report(node, "complete", last["claim"], answer["fence"], outcome=outcome_of(last["claim"]), checked=must_ask)
