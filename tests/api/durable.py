"""Calls of durable functions over plain HTTP, as conformance/durable.md describes them."""

import json
import uuid
from typing import Any

from kit import Node, request, until

PRINTS = [{"scheme": 1, "digest": "ab" * 32}]
ARGUMENTS = '{"cart":"secret-cart"}'
LEASE_MS = 300_000


def outcome(value: Any) -> dict[str, Any]:
    return {"status": 200, "body_text": json.dumps(value)}


class Api:
    """A node, called with one token."""

    def __init__(self, node: Node, token: str = "") -> None:
        self.node, self.token = node, token

    def __call__(self, verb: str, /, **body: Any) -> Any:
        return request(f"{self.node.url}/v1/{verb}", body, self.token).json()

    def shared(self, verb: str, /, **body: Any) -> Any:
        """The same through /v1/calls. None stands for `alone`."""
        line = request(f"{self.node.url}/v1/calls", f"{verb} - {json.dumps(body)}\n".encode(), self.token).text
        return None if line == "alone\n" else json.loads(line.partition(" ")[2])

    def batched(self, verb: str, /, **body: Any) -> Any:
        [answer] = self("batch", items=[{verb: body}])["items"][0].values()
        return answer

    def due(self, *operations: str, **fields: Any) -> list[Any]:
        return list(self("due", operations=operations or ["checkout"], **fields)["records"])

    def entries(self) -> float:
        return self.node.metric("semel_proposals_total")


class Call:
    """A call of a durable function, in its latest attempt."""

    def __init__(self, api: Api, operation: str = "checkout", key: str = "", **fields: Any) -> None:
        self.api, self.key = api, key or str(uuid.uuid4())
        self.record = {"operation": operation, "key": self.key}
        self.claim = {"record": self.record, "fingerprints": PRINTS, "lease_ms": LEASE_MS, "steps": True}
        self.claim |= {"durable": True, "kept_request": ARGUMENTS, **fields}
        self.attempt()

    def attempt(self, **fields: Any) -> None:
        self.grant = self.api("claim", **self.claim | fields)
        assert self.grant.get("answer") == "new", self.grant
        self.owner = {"record": self.record, "fence": self.grant["fence"]}

    def wait_due(self) -> Any:
        def listed() -> list[Any]:
            return [one for one in self.api.due(self.record["operation"], limit=32) if one["record"]["key"] == self.key]

        return until(listed, "the call to be due")[0]

    def resume(self) -> Any:
        """Takes it over as a worker, and returns the record that was due."""
        due = self.wait_due()
        self.attempt(resumes=True, kept_request=None, labels=None, lease_ms=LEASE_MS)
        return due

    def name_of(self, step: str) -> dict[str, str]:
        return {"operation": step, "key": self.grant["downstream_key"]}

    def step_claim(self, step: str, after: Any = None, method: str = "hold", **step_of: Any) -> dict[str, Any]:
        claim = {"record": self.name_of(step), "fingerprints": PRINTS, "on_failure": method, "lease_ms": LEASE_MS}
        return {**claim, "step_of": self.owner | step_of, "after": after}

    def reads(self, *steps: str, value: Any = 1) -> list[dict[str, Any]]:
        return [{"record": self.name_of(step), "fingerprints": PRINTS, "outcome": outcome(value)} for step in steps]

    def reach(self, step: str, after: Any = None, **options: Any) -> Any:
        return self.api("claim", **self.step_claim(step, after, **options))

    def start(self, step: str, after: Any = None, **options: Any) -> dict[str, Any]:
        """Starts a step, and returns its completion."""
        grant = self.reach(step, after, **options)
        assert grant.get("answer") == "new", grant
        return {"record": self.name_of(step), "fence": grant["fence"], "outcome": outcome(step)}

    def run(self, step: str, **options: Any) -> None:
        assert self.api("complete", **self.start(step, **options))["state"] == "completed"

    def fail_step(self, step: str, may_have_acted: bool, **options: Any) -> None:
        owner = {"record": self.name_of(step), "fence": self.start(step, **options)["fence"]}
        answer = self.api("suspend", **owner) if may_have_acted else self.api("release", **owner, evidence="refused")
        assert "state" in answer, answer

    def fail(self, **fields: Any) -> None:
        assert self.api("suspend", **self.owner, in_flight=True, ended=True, **fields)["state"] == "indeterminate"

    def finish(self, after: Any = None, **fields: Any) -> Any:
        return self.api("complete", **self.owner, outcome=outcome("order"), after=after, **fields)

    def read(self, step: str = "") -> Any:
        return self.api("get", record=self.name_of(step) if step else self.record, with_outcome=True)


def interrupted(api: Api, operation: str = "checkout", **fields: Any) -> Call:
    """A call that has charged, and then failed."""
    call = Call(api, operation, **fields)
    call.run("charge")
    call.fail()
    return call
