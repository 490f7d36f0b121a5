"""Controls `gunicorn_app.py` and `node_server.mjs`, which answer from a script and list the requests they handled."""

import base64
import json
from pathlib import Path

import requests
from kit import WAIT_S, until

HERE = Path(__file__).resolve().parent


def reply(status=200, body=None, headers=None, *, chunks=None, hold=None, drop=None, early_hints=False):
    """One scripted response.

    Before the chunk with index `hold` the server waits for `Upstream.proceed`, and before that with index `drop` it
    closes the connection. The headers are sent with chunk 0.
    """
    chunks = chunks or [json.dumps(body or {"id": "first"}).encode()]
    return {
        "status": status,
        "headers": {"Content-Type": "application/json", **(headers or {})},
        "chunks": [base64.b64encode(chunk).decode() for chunk in chunks],
        "hold": hold,
        "drop": drop,
        "early_hints": early_hints,
    }


def post(url, key, headers=None, **options):
    return requests.post(url, headers={"Idempotency-Key": key, **(headers or {})}, timeout=WAIT_S / 2, **options)


def is_replay(response):
    return response.headers.get("Idempotent-Replayed") == "true"


class Upstream:
    def __init__(self, url):
        self.url = url

    def script(self, *replies, origin=None):
        """Forgets earlier calls and sets the next responses. The Node server allows CORS requests from `origin`."""
        replies = [*(replies or [reply()]), reply(body={"id": "unexpected"})]
        self._control("script", {"replies": replies, "origin": origin})

    def proceed(self):
        self._control("proceed")

    @property
    def calls(self):
        return self._control("calls")

    def wait_for_call(self):
        until(lambda: self.calls, "a request to reach the upstream")

    def _control(self, verb, body=None):
        response = requests.post(f"{self.url}/control/{verb}", json=body or {}, timeout=WAIT_S)
        response.raise_for_status()
        return response.json()
