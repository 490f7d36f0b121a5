"""Each SDK's durable checkout across a restore, in which the application's database keeps its receipts."""

from __future__ import annotations

import json
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor, wait
from http.server import BaseHTTPRequestHandler
from typing import Any

import harness
import pytest
from checkouts import EFFECTS, SCHEMES, USER, Checkout
from databases import Postgres
from kit import ROOT, Sandbox, request, start_dev, until
from kit.web import Response
from writing import good

# For scripts/test. The others must be compiled first.
QUICK = ("python", "rust")
#: The carts that are bought after the backup, each with its function.
LOST = dict.fromkeys(("early", "late", "repeated", "postgres", "url"), "place") | {"careless": "careless"}
ONCE = Counter(EFFECTS)


class Shop:
    """A checkout whose store has been restored from a backup that lacks the carts in `LOST`."""

    def __init__(self, box: Sandbox, sdk: str) -> None:
        self.box, self.node, self.database = box, start_dev(box), Postgres(box).url
        #: The Rust client uses gRPC, which the relay can't carry.
        self.has_relay = sdk != "rust"
        #: The requests that reported a receipt, and the errors that the next ones get.
        self.reports: list[bytes] = []
        self.refusals: list[tuple[int, str]] = []
        env = {"SEMEL_FOLLOW_RESTORES": "true"}
        if self.has_relay:
            env["SEMEL_ENDPOINT"] = f"http://127.0.0.1:{box.enter_context(harness.service(self._relay)).server_port}"
        self.checkout = Checkout(box, sdk, ROOT / "clients", self.node, self.database, **env)

        assert self.send("kept").status == 200
        self.admin("backup", "--out=backup")
        for cart, function in LOST.items():
            if self.has_relay or function != "careless":
                assert self.send(cart, function).status == 200
        self.checkout.blocking.add(("running", "charge"))
        self.running = ThreadPoolExecutor(1).submit(self.send, "running")
        until(lambda: self.effects("running")["charge"], "the charge")
        self.lost = {cart: self.records(cart) for cart in ("postgres", "url", "running")}
        self.node.kill()
        self.node.name = "restored"
        box.run("restore", "backup", "--data-dir=restored")
        self.node.launch().wait_ready()
        until(lambda: self.send("kept").status == 200, "the application to follow the restore")
        self.admin("cluster", "trust-receipts")

    def admin(self, *command: str) -> None:
        self.box.run(*command, *self.node.admin_flags())

    def send(self, cart: str, function: str = "place") -> Response:
        headers = {"Idempotency-Key": cart, "X-User": USER}
        return request(f"{self.checkout.url}/{function}", {"name": cart, "count": 0}, headers=headers)

    def effects(self, cart: str) -> Counter[str]:
        """The provider recognizes a charge that comes with the same key again."""
        calls = [call for call in self.checkout.calls[cart] if call["point"] in EFFECTS]
        return Counter({call["argument"] or call["result"]: call["point"] for call in calls}.values())

    def status(self, cart: str, function: str = "place") -> Any:
        return self.node.api("key-status", {"record": {"operation": function, "key": cart, "principal": USER}})

    def records(self, cart: str) -> tuple[Any, Any]:
        """A call and its transaction step."""
        parent = self.node.api("get", {"record": self.status(cart)["record"]["record"], "with_outcome": True})
        return parent, self.node.api("get", {"record": parent["steps"][0]["record"]})

    def assert_held(self, cart: str, reason: str = "step") -> None:
        for _ in range(2):
            response = self.send(cart)
            assert self.effects(cart) == ONCE
            assert response.status == 503, response
        assert self.records(cart)[0].get("held") == reason, cart

    def _relay(self, handler: BaseHTTPRequestHandler, body: bytes) -> tuple[int, dict[str, str], bytes]:
        if b"receipt_fence" in body:
            self.reports.append(body)
            if self.refusals:
                status, code = self.refusals.pop()
                problem = {"code": code, "effect": "none", "retryable": status == 503}
                return status, {"content-type": "application/problem+json"}, json.dumps(problem).encode()
        headers = {name: value for name, value in handler.headers.items() if name.lower() != "host"}
        status, received, answer = harness.request(self.node.ports["client"], "POST", handler.path, body, headers)
        return status, {name: received[name] for name in received.keys() - {"content-length"}}, answer


@pytest.fixture(
    scope="module", params=[pytest.param(sdk, marks=[] if sdk in QUICK else pytest.mark.slow) for sdk in SCHEMES]
)
def shop(request: pytest.FixtureRequest) -> Iterator[Shop]:
    with harness.scratch() as root, Sandbox(root) as box:
        yield Shop(box, request.param)


def test_a_restore_holds_the_lost_orders_and_no_others(shop: Shop) -> None:
    check_new_orders(shop)
    for state in ("indeterminate", "in_progress"):
        assert shop.node.api("list", {"state": state})["records"] == []
    shop.assert_held("early", "restored")
    check_late_step(shop)

    shop.admin("cluster", "end-quarantine")
    stored = shop.lost["running"][0]["record"]
    refused = shop.node.api("cancel", {"record": stored})
    assert "another principal" in refused.get("detail", ""), refused
    cancelled = shop.node.api("cancel", {"record": stored | {"principal": USER}})
    assert cancelled.get("state") == "indeterminate", cancelled
    shop.assert_held("late")
    check_reconciler(shop, "postgres", shop.database)
    if shop.has_relay:
        check_reconciler(shop, "url", f"{shop.checkout.url}/resolve")
        check_failed_reports(shop)


def check_new_orders(shop: Shop) -> None:
    """A refusal is recorded too, whether the transaction has committed or rolled back."""
    assert (shop.send("new").status, shop.effects("new")) == (200, ONCE)
    for cart, points in {"sold-out": ["order"], "declined": ["order", "charge"]}.items():
        shop.checkout.declining.add((cart, points[-1]))
        for _ in range(2):
            assert (shop.send(cart).status, shop.effects(cart)) == (422, Counter(points)), cart
            assert shop.status(cart)["state"] == "completed", cart


def check_late_step(shop: Shop) -> None:
    """A step that was running during the restore reports enough for the store to recreate its call."""
    shop.checkout.unblocked.set()
    wait([shop.running])
    until(lambda: shop.node.api("get", {"record": shop.lost["running"][0]["record"]}).get("steps"), "the report")
    parent, step = shop.records("running")
    assert (step["record"]["operation"], step["state"]) == ("charge", "completed")
    assert parent["fingerprints"] == shop.lost["running"][0]["fingerprints"]


def check_reconciler(shop: Shop, flag: str, source: str) -> None:
    """A retry has failed before it read the receipt, so the reconciler is the only one to see it."""
    parent, step = shop.lost[flag]

    def claim(record: Any, **members: object) -> dict[str, Any]:
        same = {name: record[name] for name in ("record", "fingerprints", "service") if name in record}
        return {"record": record["record"], "fence": good(shop.node.api("claim", same | members))["fence"]}

    # Only an open call has its arguments, which each SDK writes in its own way.
    arguments = shop.lost["running"][0]["kept_request"].replace("running", flag)
    owner = claim(parent, steps=True, durable=True, kept_request=arguments)
    for attempt in (claim(step, on_failure="receipt", step_of=owner), owner):
        good(shop.node.api("suspend", attempt))
    selection = ["--operation=order", "--service=*", f"--endpoint={shop.node.url}"]
    shop.box.run("reconcile", "--once", f"--{flag}={source}", *selection)
    assert shop.records(flag)[1]["state"] == "completed"
    shop.assert_held(flag)


def check_failed_reports(shop: Shop) -> None:
    """No step is claimed until the store has the receipt that was found, even if the function ignores the error."""
    shop.reports, shop.refusals = [], [(503, "unavailable")]
    shop.assert_held("repeated")
    assert len(shop.reports) >= 2
    assert not any(b"step_of" in body for body in shop.reports)

    shop.refusals = [(409, "wrong_state")]
    response = shop.send("careless", "careless")
    assert (response.status, shop.effects("careless")) == (503, {"order": 1, "parcel": 1})
