"""A store with requests in random states, and random changes to it."""

import json
import random
import time
import uuid
from collections.abc import Callable, Iterable
from contextlib import closing
from http.client import HTTPConnection
from typing import Any

from durable import ARGUMENTS, LEASE_MS, PRINTS, Api, Call, outcome
from kit import WAIT_S, Node, token, until

TENANTS = ["acme", "globex"]
SUPPORTS = ["calls", "later"]
LINK = "semel.call"
BATCH_MAX = 256
DAY_MS = 86_400_000


class KeptApi(Api):
    """A tenant's client that keeps its connection."""

    def __init__(self, node: Node, tenant: str) -> None:
        super().__init__(node, token(tenant))
        self.connect(node)

    def connect(self, node: Node) -> None:
        self.node = node
        self.connection = node.box.enter_context(closing(HTTPConnection(node.client, timeout=WAIT_S)))

    def __call__(self, verb: str, /, **body: Any) -> Any:
        """Repeats a call while the cluster is unavailable, as during an election."""

        def send() -> Any:
            headers = {"authorization": f"Bearer {self.token}", "content-type": "application/json"}
            try:
                self.connection.request("POST", f"/v1/{verb}", json.dumps(body), headers)
                response = self.connection.getresponse()
                answer = json.load(response)
            except OSError:
                self.connection.close()
                raise
            return response.status < 500 and answer

        if verb == "claim":
            body["attempt_id"] = str(uuid.uuid4())
        return until(send, verb)

    def each(self, verb: str, bodies: Iterable[dict[str, Any]], absent: bool = False) -> list[Any]:
        """Sends them in batches. With `absent`, it leaves out the keys that have no record."""
        items = [{verb: body} for body in bodies]
        batches = (self("batch", items=items[at : at + BATCH_MAX]) for at in range(0, len(items), BATCH_MAX))
        answers = [item for batch in batches for item in batch["items"]]
        answers = [one for one in answers if not absent or one.get("refused", {}).get("code") != "not_found"]
        assert all(verb in answer for answer in answers), next(one for one in answers if verb not in one)
        return [answer[verb] for answer in answers]


class Store:
    def __init__(self, node: Node, seed: int) -> None:
        self.chance = random.Random(seed)
        self.apis = {tenant: KeptApi(node, tenant) for tenant in TENANTS}
        self.api = self.apis["acme"]
        self.calls: list[Call] = []
        #: Every request that was ever claimed, by its tenant.
        self.records: dict[str, list[dict[str, str]]] = {tenant: [] for tenant in TENANTS}
        #: By tenant, and by operation and key: each step that a request has listed, and that request's key.
        self.seen_steps: dict[str, dict[tuple[str, str], tuple[Any, str]]] = {tenant: {} for tenant in TENANTS}
        #: How far the nodes' clocks are ahead.
        self.offset_s = 0
        #: By key: a time before its first claim, and one since which it must have needed a person.
        self.created: dict[str, float] = {}
        self.held_since: dict[str, float] = {}
        for api in self.apis.values():
            # This allows short resend windows and early verdicts.
            assert "policy" in api("policy/set", policy={"effect_ms_max": 1, "indeterminate_max": "100000"})

    def now(self) -> float:
        return time.time() + self.offset_s

    def connect(self, node: Node) -> None:
        for api in self.apis.values():
            api.connect(node)

    def new_record(self, operation: str, tenant: str = "acme") -> dict[str, str]:
        record = {"operation": operation, "key": str(uuid.uuid4())}
        self.records[tenant].append(record)
        self.created[record["key"]] = self.now()
        return record

    def call(self, operation: str, **fields: Any) -> Call:
        before = self.now()
        call = Call(self.api, operation, supports=SUPPORTS, **fields)
        self.records["acme"].append(call.record)
        self.created[call.key] = before
        self.calls.append(call)
        return call

    def key(self, method: str, tenant: str = "acme", lapses: bool = False, **fields: Any) -> dict[str, str]:
        """A request without steps, which fails or whose lease lapses."""
        api, record = self.apis[tenant], self.new_record(method, tenant)
        fields = {"lease_ms": self.short_lease_ms() if lapses else LEASE_MS} | fields
        grant = api("claim", record=record, fingerprints=PRINTS, on_failure=method, **fields)
        assert "answer" in grant, grant
        if not lapses and grant["answer"] == "new":
            api("suspend", record=record, fence=grant["fence"])
        return record

    def short_lease_ms(self) -> int:
        return self.chance.choice([1, 300, 1500])

    def try_step(self, call: Call, name: str, method: str, end: str, optional: bool = False) -> bool:
        """Returns whether the request may go on."""
        claim = call.step_claim(name, None, method, optional=optional)
        if end == "lapses" or method == "resend":
            claim["lease_ms"] = self.short_lease_ms()
        if method == "resend":
            claim["resend_for_s"] = self.chance.choice([2, 4, 600, 7200])
        grant = self.api("claim", **claim)
        assert grant.get("code") != "invalid_argument", grant
        if grant.get("answer") != "new":
            return optional
        owner = {"record": call.name_of(name), "fence": grant["fence"]}
        if end == "done":
            receipt = {"receipt_fence": grant["fence"]} if grant.get("wants_receipt_fence") else {}
            return bool(self.api("complete", **owner, **receipt, outcome=outcome(name)).get("state") == "completed")
        if end != "lapses":
            self.api("suspend", **owner) if end == "lost" else self.api("release", **owner, evidence="refused")
        return optional

    def with_steps(self) -> Call:
        """A call that runs random steps, and then ends in a random way."""
        pick = self.chance.choice
        ending, goes_on = pick(["finishes", "fails", "fails", "lapses", "runs"]), True
        call = self.call("checkout", lease_ms=1500 if ending == "lapses" else LEASE_MS)
        for at in range(pick([1, 2, 3])):
            method, end = pick(["hold", "receipt", "resend", "retry"]), pick(["done", "lost", "released", "lapses"])
            if not (goes_on := self.try_step(call, f"s{at}", method, end, optional=self.chance.random() < 0.3)):
                break
        if ending == "finishes" and goes_on:
            call.finish()
        elif ending in ("finishes", "fails"):
            self.api("suspend", **call.owner, in_flight=True, ended=True)
        return call

    def failing(self, operation: str = "payment") -> Call:
        call = self.call(operation)
        call.run("charge")
        call.fail()
        return call

    def bad_code(self) -> Call:
        call = self.call("bad-code")
        call.run("charge")
        call.fail(ending="hold")
        return call

    def diverged(self) -> Call:
        call = self.call("diverged")
        call.run("charge")
        call.fail(ending="hand_over")
        call.attempt(resumes=True, kept_request=None)
        assert "diverged" in call.finish()["detail"]
        call.fail()
        return call

    def crashing(self) -> Call:
        call = self.call("crashing", lease_ms=1)
        for _ in range(2):
            call.attempt(wait_ms=10_000)
        return call

    def waiting(self) -> Call:
        call = self.call("waiting")
        paid = call.start("paid", method="retry")
        self.api("suspend", record=paid["record"], fence=paid["fence"], later_ms=self.chance.choice([500, DAY_MS]))
        call.fail(ending="wait")
        return call

    def around(self, inner: Call) -> Call:
        outer = self.call("outer")
        outer.fail_step(LINK, may_have_acted=True, method="retry", link={"call": inner.record})
        outer.fail(ending="keep")
        return outer

    def kinds(self) -> list[Callable[[], object]]:
        pick = self.chance.choice
        return [
            lambda: self.key("hold", pick(TENANTS)),
            lambda: self.key("hold", pick(TENANTS), lapses=True),
            lambda: self.key(pick(["retry", "receipt"]), pick(TENANTS), lapses=pick([False, True])),
            lambda: self.key("resend", pick(TENANTS), lapses=True, resend_for_s=pick([2, 4, 600])),
            *[self.with_steps] * 6,
            self.failing,
            self.bad_code,
            self.diverged,
            self.crashing,
            self.waiting,
            lambda: self.around(self.around(self.failing()) if pick([False, True]) else self.shipping()),
        ]

    def shipping(self, lease_ms: int = 1500) -> Call:
        """A call whose step is running, and is held once its lease lapses."""
        call = self.call("inner", lease_ms=lease_ms)
        self.api("claim", **call.step_claim("ship") | {"lease_ms": lease_ms})
        return call

    def add(self, count: int) -> None:
        """Adds one request of each kind before it repeats any."""
        kinds = self.kinds()
        self.chance.shuffle(kinds)
        for at in range(count):
            kinds[at % len(kinds)]()

    def add_backlog(self, count: int) -> None:
        """Calls that need nobody: a third of them wait for an outcome, and the others have failed."""
        claim = {"fingerprints": PRINTS, "lease_ms": LEASE_MS}
        call = claim | {"steps": True, "durable": True, "kept_request": ARGUMENTS, "supports": SUPPORTS}
        for start in range(0, count, BATCH_MAX):
            records = [self.new_record(f"backlog-{at % 5}") for at in range(min(BATCH_MAX, count - start))]
            grants = self.api.each("claim", (call | {"record": record} for record in records))
            owners = [
                {"record": record, "fence": grant["fence"]} for record, grant in zip(records, grants, strict=False)
            ]
            names = [{"operation": "paid", "key": grant["downstream_key"]} for grant in grants[::3]]
            claims = (
                claim | {"record": name, "on_failure": "retry", "step_of": of}
                for name, of in zip(names, owners[::3], strict=False)
            )
            steps = zip(names, self.api.each("claim", claims), strict=False)
            self.api.each(
                "suspend", ({"record": name, "fence": one["fence"], "later_ms": DAY_MS} for name, one in steps)
            )
            self.api.each("suspend", (one | {"ending": "keep" if at % 3 else "wait"} for at, one in enumerate(owners)))

    def set_policy(self, **policy: Any) -> None:
        self.held_since.clear()
        for api in self.apis.values():
            assert "policy" in api("policy/set", policy=policy)

    def act(self, record: dict[str, str], action: str, api: Api) -> Any:
        self.held_since.clear()
        if action in ("stop", "continue", "skip_steps"):
            steer = {"skip_steps": True} if action == "skip_steps" else {}
            return api("stop" if action == "stop" else "continue", record=record, reason="checked", **steer)
        verdict = {"verdict": "no_effect"} if action == "no_effect" else {"verdict": "completed", "outcome": outcome(1)}
        verdict |= {"correct": True} if action == "correct" else {}
        return api("resolve", record=record, version=api("get", record=record)["version"], evidence="seen", **verdict)

    def change(self, count: int) -> None:
        """People take offered actions, and workers and callers make attempts, some of which they leave running."""
        self.held_since.clear()
        for _ in range(count):
            if self.chance.random() < 0.6:
                tenant = self.chance.choice([one for one in ["acme", "acme", *TENANTS] if self.records[one]])
                api = self.apis[tenant]
                request = api("get", record=self.chance.choice(self.records[tenant][-100:]))
                parts = [request, *request.get("steps", [])]
                if offered := [(part["record"], action) for part in parts for action in part.get("actions", [])]:
                    self.act(*self.chance.choice(offered), api)
                continue
            call = self.chance.choice(self.calls)
            grant = self.api("claim", **call.claim | {"lease_ms": self.chance.choice([300, LEASE_MS])})
            if grant.get("answer") == "new":
                call.grant, call.owner = grant, {"record": call.record, "fence": grant["fence"]}
                self.chance.choice([call.finish, lambda: None])()
                if self.chance.random() < 0.6:
                    self.api("suspend", **call.owner, in_flight=True, ended=True)
