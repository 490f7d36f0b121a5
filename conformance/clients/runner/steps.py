"""The steps of a scenario. The step `{"do": "NAME", …}` calls `Trial.do_NAME` with its other members."""

from __future__ import annotations

import asyncio
import base64
import hashlib
import json
import signal
import uuid
from typing import Any

from .cluster import Cluster, Json
from .driver import DEADLINE_MS, Driver
from .waiting import Failure, Unsafe, eventually

#: So long that no renewal or lapse happens unless a scenario asks for a shorter lease.
LEASE_MS = 600_000
#: How many keys of `each_key` are stepped at once, so that short deadlines hold on a slow machine.
KEYS_AT_ONCE = 8


def expect(what: str, found: object, expected: object) -> None:
    if found != expected:
        raise Failure(f"{what}: expected {expected!r}, found {found!r}")


class Trial:
    """One scenario with one driver, on a fresh key."""

    def __init__(self, scenario: Json, driver: Driver, drivers: list[Driver], cluster: Cluster, slowdown: int) -> None:
        self.driver = driver
        self.failure: Failure | None = None
        self._drivers = drivers
        self._cluster = cluster
        self._slowdown = slowdown
        self._request = scenario.get("request", {"amount": 100})
        self._value = scenario.get("value", {"charge": "ch_1"})
        self._record = {"operation": scenario.get("operation", "charge"), "key": f"{driver.name}-{uuid.uuid4()}"}
        self._declare_in = scenario.get("declare_in")
        if self._declare_in:
            self._record["operation"] = self._record["key"]  # So that this trial has a policy of its own.
        self._declared: Json = {}
        self._traffic = cluster.proxy.traffic[self._record["key"]]
        self._runs: dict[str, list[tuple[Driver, str]]] = {}
        self._last_effect: Json | None = None
        self._keys = [Trial({}, driver, drivers, cluster, slowdown) for _ in range(scenario.get("keys", 0))]

    async def perform(self, steps: list[Json]) -> None:
        """Performs steps until one fails."""
        for step in steps:
            if self.failure is not None:
                return
            members = {name: value for name, value in step.items() if name != "do"}
            try:
                await getattr(self, f"do_{step['do']}")(**members)
            except Failure as failure:
                self.failure = type(failure)(f"{json.dumps(step)}\n{failure}\ncalls: {self._traffic.calls[:20]}")

    def finish(self) -> None:
        self._traffic.heal()
        for name, runs in self._runs.items():
            if any(event.get("event") == "handler" for driver, run_id in runs for event in driver.unread(run_id)):
                self.failure = self.failure or Unsafe(f"the handler of {name!r} ran unexpectedly")
        for trial in self._keys:
            trial.finish()
            self.failure = self.failure or trial.failure

    async def do_each_key(self, steps: list[Json]) -> None:
        """Performs the steps on each of the scenario's `keys`."""
        remaining = iter(self._keys)
        failures: list[Failure] = []

        async def work() -> None:
            while not failures and (trial := next(remaining, None)):
                await trial.perform(steps)
                if trial.failure is not None:
                    failures.append(trial.failure)

        await asyncio.gather(*(work() for _ in range(KEYS_AT_ONCE)))
        if failures:
            raise max(failures, key=lambda failure: isinstance(failure, Unsafe))

    # Commands to the driver.

    async def do_declare(self, on_failure: str, resend_for_s: int | None = None) -> None:
        """Sets the recovery method of the runs that follow."""
        self._declared = {"on_failure": on_failure, "resend_for_s": resend_for_s and resend_for_s * self._slowdown}
        if self._declare_in == "policy" and on_failure != "receipt":
            await self.do_set_policy(**self._declared)
            self._declared = {}

    async def do_run(
        self, run: str, request: Any = None, lease_ms: int | None = LEASE_MS, in_each_driver: int = 0, **options: Any
    ) -> None:
        self._runs[run] = [(driver, uuid.uuid4().hex) for driver in self._drivers * in_each_driver or [self.driver]]
        options = {"lease_ms": lease_ms and lease_ms * self._slowdown, "wait_ms": 0, **self._declared, **options}
        options = {name: value for name, value in options.items() if value is not None}
        self._send(run, op="run", request=self._request if request is None else request, **(self._record | options))

    async def do_return(self, run: str) -> None:
        self._send(run, op="return", value=self._value)

    async def do_throw(self, run: str) -> None:
        self._send(run, op="throw")

    async def do_no_effect(self, run: str) -> None:
        self._send(run, op="no_effect", evidence="the provider refused the connection")

    async def do_cancel(self, run: str) -> None:
        self._send(run, op="cancel")

    def _send(self, run: str, **command: Any) -> None:
        for driver, run_id in self._runs[run]:
            driver.send({**command, "id": run_id})

    # Events from the driver.

    async def do_handler(self, run: str, attempt: int | None = None) -> None:
        [(driver, run_id)] = self._runs[run]
        event = await driver.event(run_id)
        if event["event"] != "handler":
            raise Failure(f"expected the handler to run, found {event}")
        record = await self._get()
        for member in ("fence", "downstream_key"):
            expect(member, event[member], record.get(member))
        if record["phase"] != "begun":
            raise Unsafe("the handler ran before the record was begun")
        if attempt is not None:
            digest = hashlib.sha256(event["downstream_key"].encode()).digest()
            expect("downstream_uuid", event.get("downstream_uuid"), str(uuid.UUID(bytes=digest[:16], version=4)))
            expect("attempt and recovering", (event.get("attempt"), event.get("recovering")), (attempt, attempt > 1))
            # A recovering attempt is begun from its grant, but only `begin` checks the resend window.
            if self._traffic.calls.count("begin") < attempt:
                raise Unsafe("the handler ran without a call to begin")
        last, self._last_effect = self._last_effect, event
        if last and (int(event["fence"]) <= int(last["fence"]) or event["downstream_key"] != last["downstream_key"]):
            raise Unsafe(f"expected a larger fence and the same downstream key: {last}, then {event}")

    async def do_done(self, run: str, result: str, value: Any = None) -> None:
        for driver, run_id in self._runs[run]:
            event = await driver.event(run_id)
            if event["event"] == "handler":
                raise Unsafe(f"expected {result}, but the handler ran in {driver.name}")
            if event["result"] not in result.split("|"):
                raise Failure(f"expected {result} from {driver.name}, found {event}")
            if event["result"] in ("ran", "replayed"):
                expect(f"the value in {driver.name}", event.get("value"), self._value if value is None else value)

    # Shorthands.

    async def do_enter(self, run: str, attempt: int | None = None, **options: Any) -> None:
        await self.do_run(run, **options)
        await self.do_handler(run, attempt)

    async def do_complete(self, run: str) -> None:
        await self.do_return(run)
        await self.do_done(run, "ran")

    async def do_retry(self, result: str, value: Any = None, **options: Any) -> None:
        run = f"retry {len(self._runs)}"
        await self.do_run(run, **options)
        await self.do_done(run, result, value)

    # Faults.

    async def do_lose_requests(self, verb: str, keep_session: bool = False) -> None:
        self._traffic.keep_session = keep_session
        self._traffic.lose_requests.add(verb)

    async def do_lose_answers(self, verb: str) -> None:
        self._traffic.lose_answers.add(verb)

    async def do_heal(self) -> None:
        self._traffic.heal()

    async def do_pause_driver(self) -> None:
        self.driver.send_signal(signal.SIGSTOP)

    async def do_resume_driver(self) -> None:
        self.driver.send_signal(signal.SIGCONT)

    async def do_restart_driver(self, deadline_ms: int | None = None) -> None:
        await self.driver.kill()
        await self.driver.start(deadline_ms * self._slowdown if deadline_ms else DEADLINE_MS)

    async def do_sleep(self, ms: int) -> None:
        await asyncio.sleep(ms * self._slowdown / 1000)

    # What the proxy and the cluster saw.

    async def do_await_calls(self, verb: str, count: int = 0, run: str = "") -> None:
        """Waits for `count` calls, plus one for each copy of `run`."""

        async def check() -> None:
            if self._traffic.calls.count(verb) < count + len(self._runs.get(run, [])):
                raise Failure(f"too few {verb} calls")

        await eventually(check)

    async def do_count_calls(self, at_most: int, new_connections_at_most: int) -> None:
        calls, connections = len(self._traffic.calls), self._traffic.new_connections
        if not 0 < calls <= at_most or connections > new_connections_at_most:
            raise Failure(f"found {calls} calls and {connections} new connections")

    async def do_await_record(self, **members: Any) -> None:
        async def check() -> None:
            record = await self._get()
            expect("the record", {name: record.get(name) for name in members}, members)

        await eventually(check)

    async def do_check_stored(self) -> None:
        """Compares the record with the server's own fingerprint and with the shared format of values."""
        answer = await self._call("claim", request=self._request)
        expect("a claim that the server fingerprints", answer.get("answer"), "completed")
        outcome = answer["outcome"]
        expect("status and content type", (outcome["status"], outcome["content_type"]), (200, "application/json"))
        expect("semel-python-value", outcome["headers"].get("semel-python-value"), "1")
        expect("the body", json.loads(base64.b64decode(outcome["body"])), self._value)

    async def do_check_kept(self) -> None:
        kept = (await self._call("get", with_outcome=True)).get("kept_request")
        expect("the kept request", kept and json.loads(kept), self._request)

    async def do_check_absent(self, operation: str) -> None:
        answer = await self._call("get", record=self._record | {"operation": operation})
        expect(f"the record of {operation}", answer.get("code"), "not_found")

    async def do_check_lease(self, ms: int) -> None:
        answer = await self._call("renew", fence=(await self._get()).get("fence"))
        expect("the lease", answer.get("lease_ms"), ms)

    # An operator's calls.

    async def do_set_policy(self, **policy: Any) -> None:
        answer = await self._cluster.call("policy/set", {"operation": self._record["operation"], "policy": policy})
        expect("the error", answer.get("detail"), None)

    async def do_resolve(self, verdict: str, value: Any = None, refused: str | None = None) -> None:
        members: Json = {"verdict": verdict, "evidence": "the provider's log", "request_id": str(uuid.uuid4())}
        if verdict == "completed":
            body = base64.b64encode(json.dumps(value).encode()).decode()
            members["outcome"] = {"status": 200, "content_type": "application/json", "body": body}

        async def attempt() -> Json:
            answer = await self._call("resolve", version=(await self._get()).get("version"), **members)
            # The version changes when the node writes a lapse to its log.
            if answer.get("code") == "version_changed":
                raise Failure("the record keeps changing")
            return answer

        expect("the error code", (await eventually(attempt)).get("code"), refused)

    async def do_cancel_key(self) -> None:
        expect("the state", (await self._call("cancel")).get("state"), "cancelled")

    async def do_forget(self) -> None:
        expect("the state", (await self._call("forget")).get("state"), "expired")

    async def _get(self) -> Json:
        record = await self._call("get")
        return {"state": "absent"} if record.get("code") == "not_found" else record

    async def _call(self, verb: str, **members: Any) -> Json:
        return await self._cluster.call(verb, {"record": self._record, **members})
