"""Serves PaymentIntents and full refunds on loopback, by the rules that Stripe documents for API v1.

https://docs.stripe.com/api/idempotent_requests
https://docs.stripe.com/api/refunds/create
https://docs.stripe.com/error-low-level
https://docs.stripe.com/payments/paymentintents/lifecycle
https://docs.stripe.com/payments/3d-secure/authentication-flow
https://docs.stripe.com/webhooks#verify-manually
"""

import hmac
import json
import threading
import time
from collections.abc import Callable
from dataclasses import dataclass
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any, Literal
from urllib.parse import parse_qsl, urlsplit

KEY_LIFE_S = 24 * 3600
WEBHOOK_SECRET = "whsec_fake"
OPEN = ("requires_payment_method", "requires_confirmation", "requires_action")
#: The customer to whom each saved card is attached.
SAVED_CARDS = {"pm_saved": "cus_ann"}
Response = tuple[int, dict[str, Any]]
Fault = Literal["lost request", "lost response", "still running", "429", "500 before", "500 after"]


def error(status: int, kind: str, code: str | None = None) -> Response:
    return status, {"error": {"type": kind, "code": code, "message": code or kind}}


def sign(body: bytes, secret: str = WEBHOOK_SECRET, age_s: int = 0) -> str:
    """The `Stripe-Signature` header."""
    at = int(time.time()) - age_s
    return f"t={at},v1={hmac.new(secret.encode(), b'%d.%s' % (at, body), 'sha256').hexdigest()}"


@dataclass
class Key:
    request: tuple[str, dict[str, str]]
    age_s: int = 0
    #: None while the first request runs.
    response: Response | None = None


class FakeStripe(ThreadingHTTPServer):
    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), Handler)
        #: What happens to the next `create`, `confirm`, `cancel` or `refunds`, and what happens just before it.
        self.faults: dict[str, Fault] = {}
        self.before: dict[str, Callable[[], object]] = {}
        self.posts = 0
        self.intents: dict[str, dict[str, Any]] = {}
        #: The intent of each refund.
        self.refunds: list[str] = []
        #: The bodies of the webhooks. The test delivers them, because Stripe promises no time, order or number.
        self.events: list[bytes] = []
        self.lock = threading.Lock()
        self.keys: dict[str, Key] = {}

    def advance(self, seconds: int) -> None:
        """Makes every intent and key older."""
        for intent in self.intents.values():
            intent["created"] -= seconds
        for key in self.keys.values():
            key.age_s += seconds

    def post(self, path: str, key: str, parameters: dict[str, str]) -> Response | None:
        """None closes the connection without a response."""
        self.posts += 1
        action = path.rpartition("/")[2] or "create"
        self.before.pop(action, lambda: None)()
        fault = self.faults.pop(action, None)
        if fault == "lost request":
            return None
        # Rate limits and validation come before the idempotency layer, so their errors are not stored.
        if fault == "429":
            return error(429, "invalid_request_error", "rate_limit")
        if action == "create" and int(parameters["amount"]) < 1:
            return error(400, "invalid_request_error", "parameter_invalid_integer")
        if (owner := SAVED_CARDS.get(parameters.get("payment_method", ""))) and owner != parameters.get("customer"):
            return error(400, "invalid_request_error")
        if (known := self.keys.get(key)) and known.age_s < KEY_LIFE_S:
            if known.request != (path, parameters):
                return error(400, "idempotency_error")
            return known.response or error(409, "invalid_request_error", "idempotency_key_in_use")

        entry = self.keys[key] = Key((path, parameters))
        if fault not in ("still running", "500 before"):
            entry.response = self._execute(path, parameters)
        if fault in ("500 before", "500 after"):
            entry.response = error(500, "api_error")
        return None if fault == "lost response" else entry.response

    def finish_running(self) -> None:
        for entry in self.keys.values():
            entry.response = entry.response or self._execute(*entry.request)

    def decide(self, name: str, is_paid: bool = True) -> None:
        """The bank's answer, which changes nothing once the intent has ended."""
        if (intent := self.intents[name])["status"] in (*OPEN, "processing"):
            self._move(intent, "succeeded" if is_paid else "requires_payment_method")

    def _execute(self, path: str, parameters: dict[str, str]) -> Response:
        if not path:
            return self._create(parameters)
        if path == "/v1/refunds":
            return self._refund(parameters["payment_intent"])
        _, name, action = path.split("/")
        if (intent := self.intents[name])["status"] not in OPEN:
            return error(400, "invalid_request_error", "payment_intent_unexpected_state")
        intent["payment_method"] = parameters.get("payment_method", intent["payment_method"])
        if action == "cancel":
            self._move(intent, "canceled", cancellation_reason=parameters.get("cancellation_reason"))
        elif intent["payment_method"] == "pm_declined":
            self.decide(name, is_paid=False)
            return error(402, "card_error", "card_declined")
        elif intent["payment_method"] == "pm_3ds":
            url = f"http://127.0.0.1:{self.server_port}/bank/{name}?secret={intent['client_secret']}"
            to = {"url": url, "return_url": parameters["return_url"]}
            self._move(intent, "requires_action", next_action={"type": "redirect_to_url", "redirect_to_url": to})
        else:
            self._move(intent, "processing" if intent["payment_method"] == "pm_slow" else "succeeded")
        return 200, dict(intent)

    def _create(self, parameters: dict[str, str]) -> Response:
        name = f"pi_{len(self.intents) + 1}"
        self.intents[name] = {
            "object": "payment_intent",
            "id": name,
            "client_secret": f"{name}_secret_fake",
            "amount": int(parameters["amount"]),
            "payment_method": parameters["payment_method"],
            "created": int(time.time()),
            "cancellation_reason": None,
        }
        self._move(self.intents[name], "requires_confirmation")
        return 200, dict(self.intents[name])

    def _refund(self, name: str) -> Response:
        if self.intents[name]["status"] != "succeeded":
            return error(400, "invalid_request_error")
        if name in self.refunds:
            return error(400, "invalid_request_error", "charge_already_refunded")
        self.refunds.append(name)
        return 200, {"object": "refund", "id": f"re_{len(self.refunds)}", "status": "succeeded"}

    def _move(self, intent: dict[str, Any], status: str, **fields: object) -> None:
        intent.update({"status": status, "next_action": None, **fields})
        kind = {"requires_confirmation": "created", "requires_payment_method": "payment_failed"}.get(status, status)
        event = {"object": "event", "id": f"evt_{len(self.events)}", "type": f"payment_intent.{kind}"}
        self.events.append(json.dumps({**event, "data": {"object": intent}}).encode())


class Handler(BaseHTTPRequestHandler):
    server: FakeStripe

    def do_POST(self) -> None:
        path = self.path.removeprefix("/v1/payment_intents")
        parameters = dict(parse_qsl(self.rfile.read(int(self.headers["Content-Length"])).decode()))
        with self.server.lock:
            if response := self.server.post(path, self.headers["Idempotency-Key"], parameters):
                self._send(*response)

    def do_GET(self) -> None:
        """Serves an intent, or the bank's page, which authenticates the customer unless the query has `fail`."""
        url = urlsplit(self.path)
        directory, _, name = url.path.rpartition("/")
        with self.server.lock:
            intent = self.server.intents[name]
            if directory == "/v1/payment_intents":
                return self._send(200, intent)
            if not (action := intent["next_action"]):
                return self._send(410, {})
            self.server.decide(name, is_paid="fail" not in url.query.split("&"))
        self.send_response_only(302)
        self.send_header("Location", f"{action['redirect_to_url']['return_url']}?payment_intent={name}")
        self.end_headers()

    def _send(self, status: int, body: dict[str, Any]) -> None:
        self.send_response_only(status)
        self.send_header("Content-Type", "application/json")
        self.end_headers()
        self.wfile.write(json.dumps(body).encode())
