"""Calls of durable functions in the data directories, and the check that finishes them as a worker.

Each call has a read, a transaction with its receipt's fence, a refused step, and then a last step.
"""

from __future__ import annotations

from harness import DAY_S, EDGE_S, Running, b64, digested, left_s, need, sha, within
from kit import until
from retry_cases import HASHED, KEPT, METHODS, claim_of, name
from step_cases import LASTING_FIELDS, RESOLVED, Json, complete, outcome_of, read, replay_of, report, start
from writing import LEASE_MS, good, stamp

#: Each state, and the method of its last step. Only `running` has an owner. The last step of `optional` is optional.
STATES = {
    "running": "receipt",
    "due": "receipt",
    "held": "hold",
    "stopped": "receipt",
    "continued": "receipt",
    "diverged": "receipt",
    "optional": "receipt",
    "finished": "hold",
    "declined": "hold",
}
FINGERPRINTS = [{"scheme": 6, "digest": sha(KEPT.encode())}]
REFUSAL = {"status": 422, "body": b64(b'"no stock"'), "headers": {"semel-declined": "true"}}
#: The name of a worker's token in `Running.tokens`, if the directory needs tokens.
WORKER = "worker of acme"
REASON = {"reason": "an operator's decision"}


def under(claim: Json, fence: str) -> Json:
    """A step's claim in the attempt with this fence."""
    return claim | {"step_of": claim["step_of"] | {"fence": fence}}


class CallCases:
    def __init__(self, node: Running) -> None:
        self.node = node
        self.cases: list[Json] = []

    def write(self, age: str) -> None:
        for state in STATES:
            self.add(f"{age}-call-{state}", state)

    def read(self) -> list[Json]:
        for case in self.cases:
            case["get"] = {field: value for field, value in read(self.node, case["claim"]).items() if value is not None}
            within({"held": case["state"]} if case["state"] in ("stopped", "diverged") else {}, case["get"])
        return self.cases

    def add(self, key: str, state: str) -> None:
        """Each function has one call, so that the queue lists no other."""
        node, terms, made_at = self.node, {"fingerprints": FINGERPRINTS, "lease_ms": LEASE_MS}, stamp()
        claim = claim_of(name(key, key, HASHED), steps=True, durable=True, kept_request=KEPT, **terms)
        call, named = start(node, claim), {"record": claim["record"]}

        def step(title: str, method: str, **step_of: object) -> Json:
            owner = {**named, "fence": call["fence"], **step_of}
            return claim_of(name(title, call["downstream_key"]), step_of=owner, **terms, **METHODS[method])

        price, order, stock = step("price", "retry"), step("order", "receipt"), step("stock", "hold")
        last = step("last", STATES[state], optional=state == "optional", labels={"order": key})
        reads = [{"record": price["record"], "fingerprints": FINGERPRINTS, "outcome": outcome_of(price)}]
        fence = start(node, order | {"reads": reads})["fence"]
        after = {"record": order["record"], "fence": fence, "receipt_fence": fence, "outcome": outcome_of(order)}
        fence = start(node, stock | {"after": after})["fence"]
        started = start(node, last | {"after": {"record": stock["record"], "fence": fence, "outcome": REFUSAL}})

        outcome, ended = REFUSAL if state == "declined" else outcome_of(claim), {"in_flight": True, "ended": True}
        if state in ("finished", "declined", "diverged"):
            complete(node, last, started["fence"])
        elif state != "running":
            report(node, "suspend", last, started["fence"], **ended)
        if state in ("finished", "declined", "optional"):
            report(node, "complete", claim, call["fence"], outcome=outcome)
        elif state != "running":
            report(node, "suspend", claim, call["fence"], **ended)
        for verb in {"stopped": ["stop"], "continued": ["stop", "continue"]}.get(state, []):
            good(node.call(verb, named | REASON))
        if state == "diverged":
            fence = start(node, claim)["fence"]
            within({"held": "diverged"}, node.call("claim", under(step("renamed", "hold"), fence)))
            report(node, "suspend", claim, fence, **ended)
        replays = [(price, outcome_of(price)), (order, outcome_of(order)), (stock, REFUSAL)]
        parts = {"replays": replays, "last": started, "outcome": outcome}
        self.cases.append({"name": key, "state": state, "made_at": made_at, **call, **parts})


def check_call(node: Running, case: Json, restored: bool) -> None:
    claim, last, state = case["claim"], case["last"], case["state"]
    named, replay = {"record": claim["record"]}, {"answer": "completed", **digested({"outcome": case["outcome"]})}
    age_s = -left_s(case["made_at"])
    lasting = {field: value for field, value in case["get"].items() if field in LASTING_FIELDS}
    within(case["get"] if age_s < DAY_S - EDGE_S and not restored else lasting, read(node, claim), "get")
    within({"answer": "conflict"}, node.call("claim", {**named, "fingerprints": [{"scheme": 6, "digest": sha(b"")}]}))
    found = good(node.call("find", {"tenant": "acme", "text": case["name"]}))["records"]
    need(claim["record"] in [one["record"] for one in found], f"its label finds {found}")

    if state in ("finished", "declined", "optional"):
        within(replay, digested(node.call("claim", claim)))
    if state in ("finished", "declined"):
        within([], due(node, case), "due")
    elif state == "running" and restored:
        # The lost cluster may have renewed its leases, so a retry may have to wait.
        if (grant := good(node.call("claim", claim)))["answer"] not in ("in_progress", "indeterminate"):
            finish(node, case, grant)
    elif state == "diverged" and age_s > DAY_S - EDGE_S:
        # It can now go on only if an operator skips its steps.
        within({"code": "wrong_state"}, node.call("continue", named | REASON))
    elif state == "running" and age_s < LEASE_MS / 1000 + EDGE_S:
        if age_s < LEASE_MS / 1000 - EDGE_S:
            within({"answer": "in_progress"}, node.call("claim", claim))
            complete(node, last["claim"], last["fence"])
            complete(node, claim, case["fence"])
            within(replay, digested(node.call("claim", claim)))
    else:
        settle(node, case, may_be_overdue=age_s > DAY_S - EDGE_S)
        listed = until(lambda: due(node, case), "the call to be due")
        within([{**named, "kept_request": KEPT}], listed, "due")
        resuming = claim | {"resumes": True, "kept_request": None}
        finish(node, case, node.call("claim", resuming, node.tokens.get(WORKER)))
        within(replay, digested(node.call("claim", claim)))


def due(node: Running, case: Json) -> list[Json]:
    query = {"tenant": "acme", "operations": [case["name"]]}
    return list(good(node.call("due", query, node.tokens.get(WORKER)))["records"])


def settle(node: Running, case: Json, may_be_overdue: bool) -> None:
    """No caller or worker gets a held or stopped call before an operator has decided."""
    claim, state = case["claim"], case["state"]
    if state in ("held", "stopped"):
        within({"answer": "indeterminate", "held": "step" if state == "held" else state}, node.call("claim", claim))
        within([], due(node, case), "due")
    if state == "held":
        step = read(node, case["last"]["claim"])
        verdict = {"verdict": "completed", "outcome": RESOLVED, "evidence": "found", "actor": "ops"}
        good(node.call("resolve", {"record": step["record"], "version": step["version"], **verdict}))
    if state == "stopped" or may_be_overdue:
        good(node.call("continue", {"record": claim["record"], **REASON}))


def finish(node: Running, case: Json, grant: Json) -> None:
    claim, last, state = case["claim"], case["last"], case["state"]
    within({"answer": "new", "downstream_key": case["downstream_key"]}, grant)

    def reach(step: Json) -> Json:
        return dict(digested(node.call("claim", under(step, grant["fence"]))))

    for step, outcome in case["replays"]:
        within({"answer": "completed", **digested({"outcome": outcome})}, reach(step), "a finished step")
    answer = reach({field: value for field, value in last["claim"].items() if field != "after"})
    if state == "held":
        within({"answer": "completed", **digested({"outcome": RESOLVED})}, answer, "the last step")
    elif state == "diverged":
        within(replay_of(last["claim"]), answer, "the last step")
    else:
        within({"answer": "new", "recovering": True, "downstream_key": last["downstream_key"]}, answer, "the last step")
        complete(node, last["claim"], answer["fence"])
    if state != "optional":
        complete(node, claim, grant["fence"])
    within([], due(node, case), "due")
