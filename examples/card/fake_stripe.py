"""Creates and searches PaymentIntents on loopback, by the rules that Stripe documents for API v1.

https://docs.stripe.com/api/idempotent_requests
https://docs.stripe.com/error-low-level
"""

import json
import re
import threading
from dataclasses import dataclass
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any, Literal
from urllib.parse import parse_qsl, urlsplit

KEY_LIFE_S = 24 * 3600
SEARCH_LAG_S = 60
Response = tuple[int, dict[str, Any]]
Fault = Literal["lost request", "lost response", "still running", "429", "500 before", "500 after", "processing"]


def error(status: int, kind: str, code: str | None = None) -> Response:
    return status, {"error": {"type": kind, "code": code, "message": code or kind}}


@dataclass
class Key:
    parameters: dict[str, str]
    created: int
    #: None while the first request runs.
    response: Response | None = None


class FakeStripe(ThreadingHTTPServer):
    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), Handler)
        #: In seconds. Only the test advances it.
        self.now = 0
        #: What happens to the next POST.
        self.fault: Fault | None = None
        self.posts = 0
        self.intents: list[dict[str, Any]] = []
        self.lock = threading.Lock()
        self._keys: dict[str, Key] = {}

    def create(self, key: str, parameters: dict[str, str]) -> Response | None:
        """None closes the connection without a response."""
        self.posts += 1
        fault, self.fault = self.fault, None
        if fault == "lost request":
            return None
        # Rate limits and validation come before the idempotency layer, so their errors are not stored.
        if fault == "429":
            return error(429, "invalid_request_error", "rate_limit")
        if int(parameters["amount"]) < 1:
            return error(400, "invalid_request_error", "parameter_invalid_integer")
        if (known := self._keys.get(key)) and self.now - known.created < KEY_LIFE_S:
            if known.parameters != parameters:
                return error(400, "idempotency_error")
            return known.response or error(409, "invalid_request_error", "idempotency_key_in_use")

        entry = self._keys[key] = Key(parameters, self.now)
        if fault not in ("still running", "500 before"):
            entry.response = self._charge(parameters, "processing" if fault == "processing" else "succeeded")
        if fault in ("500 before", "500 after"):
            entry.response = error(500, "api_error")
        return None if fault == "lost response" else entry.response

    def finish_running(self) -> None:
        for entry in self._keys.values():
            entry.response = entry.response or self._charge(entry.parameters, "succeeded")

    def search(self, query: str) -> Response:
        if not (match := re.fullmatch(r"metadata\['(\w+)'\]:'([^']*)'", query)):
            return error(400, "invalid_request_error")
        indexed = [intent for intent in self.intents if self.now - intent["created"] >= SEARCH_LAG_S]
        found = [intent for intent in indexed if intent["metadata"].get(match[1]) == match[2]]
        return 200, {"object": "search_result", "data": found, "has_more": False}

    def _charge(self, parameters: dict[str, str], status: str) -> Response:
        declined = parameters["payment_method"] == "pm_declined"
        intent = {
            "object": "payment_intent",
            "id": f"pi_{len(self.intents) + 1}",
            "amount": int(parameters["amount"]),
            "created": self.now,
            "metadata": {"reference": parameters.get("metadata[reference]")},
            "status": "requires_payment_method" if declined else status,
        }
        self.intents.append(intent)
        return error(402, "card_error", "card_declined") if declined else (200, dict(intent))


class Handler(BaseHTTPRequestHandler):
    server: FakeStripe

    def do_POST(self) -> None:
        assert self.path == "/v1/payment_intents"
        parameters = dict(parse_qsl(self.rfile.read(int(self.headers["Content-Length"])).decode()))
        with self.server.lock:
            if response := self.server.create(self.headers["Idempotency-Key"], parameters):
                self._send(*response)

    def do_GET(self) -> None:
        url = urlsplit(self.path)
        assert url.path == "/v1/payment_intents/search"
        self._send(*self.server.search(dict(parse_qsl(url.query))["query"]))

    def _send(self, status: int, body: dict[str, Any]) -> None:
        self.send_response_only(status)
        self.send_header("Content-Type", "application/json")
        self.end_headers()
        self.wfile.write(json.dumps(body).encode())
