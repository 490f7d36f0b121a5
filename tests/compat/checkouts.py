"""Runs the `checkout` program of an SDK against a mock provider, for the fixtures and tests of steps and calls."""

from __future__ import annotations

import json
import sys
import threading
import uuid
from collections import defaultdict
from pathlib import Path
from typing import Any, TypedDict

from builds import BUILDERS, SOURCES
from kit import SEMEL, Node, Sandbox, need, request, start_mock
from kit.web import Response
from writing import good

USER = "User@Example.com"
#: An argument that the durable function returns.
NOTE = "größer €"
#: The calls that the steps make: a transaction, a resend, a `once` step for each of two items, and an optional one.
EFFECTS = ["order", "charge", "parcel", "pallet", "mail"]
#: The operation of each entry point. `path` is a route with a path parameter, which is the name of the cart.
OPERATIONS = {
    "route": "POST /route",
    "path": "POST /carts/{name}/checkout",
    "run": "checkout",
    "decorator": "buy",
    "call": "purchase",
    "place": "place",
    "mailing": "mailing",
}
#: Each SDK's entry points, and fingerprint schemes that their records must have.
SCHEMES = {
    "python": {"route": {3}, "path": {3}, "run": {4}, "decorator": {101, 103}},
    "typescript": {"route": {3}, "path": {3}, "run": {4}},
    "go": {"route": {3}, "path": {3}, "run": {4}},
    "java": {"route": {3}, "path": {3}, "run": {4}},
    "rust": {"route": {3}, "path": {3}, "run": {4, 5}},
}


class Call(TypedDict):
    point: str
    argument: str
    result: str


class Case(TypedDict):
    #: The idempotency key, and the name of the cart.
    name: str
    entry: str
    #: `finished`, `cancelled`, `failed`, `crashed` or `abandoned`.
    ending: str
    #: The call at which the last three stopped.
    point: str
    calls: list[Call]


class Checkout:
    def __init__(self, box: Sandbox, sdk: str, clients: Path, node: Node, database_url: str, **settings: str) -> None:
        #: What the provider has received for each cart.
        self.calls: defaultdict[str, list[Call]] = defaultdict(list)
        #: The carts and points at which the provider acts and then fails, or waits for `unblocked`.
        self.failing: set[tuple[str, str]] = set()
        self.blocking: set[tuple[str, str]] = set()
        self.unblocked = threading.Event()
        #: Those at which it answers 402, which the program turns into `Declined`.
        self.declining: set[tuple[str, str]] = set()
        provider, _ = start_mock(box, self._provide)
        box.callback(self.unblocked.set)

        env = {"SEMEL_ENDPOINT": node.url, "DATABASE_URL": database_url, "PROVIDER_URL": f"http://{provider}"}
        command: list[object]
        if sdk == "python":
            command, env["PYTHONPATH"] = [sys.executable, SOURCES / "checkout.py"], str(clients / "python/src")
        elif sdk == "rust":
            command = [example := SEMEL.parent / "compat_checkout"]
            need(example.exists(), f"{example}: run cargo build --workspace")
        else:
            command = [*BUILDERS[sdk](clients / sdk, "checkout", SOURCES)]
        port = box.port()
        self.url = box.serve(port, *command, port, **env | settings)

    def send(self, case: Case, key: str = "") -> Response:
        headers = {"Idempotency-Key": key or case["name"], "X-User": USER, "X-Merchant-Id": "m1"}
        cart = {"name": case["name"], "count": 0} | ({"note": NOTE} if case["entry"] == "call" else {})
        path = f"carts/{case['name']}/checkout" if case["entry"] == "path" else case["entry"]
        return request(f"{self.url}/{path}", cart, headers=headers)

    def _provide(self, path: str) -> tuple[int, str]:
        _, cart, point, argument = path.split("/", 3)
        result = uuid.uuid4().hex[:12]
        self.calls[cart].append({"point": point, "argument": argument, "result": result})
        if (cart, point) in self.blocking:
            self.unblocked.wait()
        return 500 if (cart, point) in self.failing else 402 if (cart, point) in self.declining else 200, result


def about(node: Node, verb: str, case: Case, key: str = "") -> Any:
    """Calls `key-status` or `cancel`, which take a key by the names that the application knows."""
    operation = OPERATIONS[case["entry"]].format(name=case["name"])
    record = {"operation": operation, "key": key or case["name"], "principal": USER}
    return node.api(verb, {"record": record})


def record_of(node: Node, case: Case, key: str = "") -> Any:
    return node.api("get", {"record": about(node, "key-status", case, key)["record"]["record"]})


def last_step(node: Node, case: Case) -> Any:
    return node.api("get", {"record": record_of(node, case)["steps"][-1]["record"]})


def resolve_last_step(node: Node, case: Case) -> None:
    """As an operator does who has found the result at the provider."""
    step, outcome = last_step(node, case), {"status": 200, "body_text": json.dumps(case["calls"][-1]["result"])}
    verdict = {"verdict": "completed", "outcome": outcome, "evidence": "found at the provider"}
    good(node.api("resolve", {"record": step["record"], "version": step["version"], **verdict}))


def fingerprints(node: Node, case: Case, key: str = "") -> dict[int, str]:
    return {one["scheme"]: one["digest"] for one in record_of(node, case, key)["fingerprints"]}
