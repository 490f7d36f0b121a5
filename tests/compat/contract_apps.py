"""The SDKs' test applications for conformance/http, which serve every middleware with any options."""

import json
import re
import socket
from functools import partial

from builds import build, once
from harness import WINDOW_S, b64
from key_cases import MOVED, WEBHOOKS
from proxies import send_to

USER = {"principal": {"header": "X-User"}}
# These stand for users' configurations: add profiles, but don't change one.
PROFILES = {
    "default": {},
    "user": USER,
    "readable": USER | {"hash_principal": False},
    "named": USER | {"operation": "order.create"},
    "renamed": USER | {"operation": "order.place", "formerly": ["order.create"]},
    "window": {"duplicate_window": WINDOW_S},
    "user-window": USER | {"duplicate_window": WINDOW_S},
    "parts": {"key_from": [{"json": "/ref"}, {"query": "line"}]},
    "webhook": {"preset": "webhook", "key_from": {"json": "/ref"}, "replay_s": WINDOW_S},
    "tuned": {
        "fingerprint_headers": ["X-Currency"],
        "fingerprint_without": ["/sent_at"],
        "credential_headers": ["X-Badge"],
        "ignore_cookies": ["_ga*"],
    },
    "tenant": USER | {"tenant": {"header": "X-Shop"}},
    "fixed": {"principal": {"fixed": "back-office"}},
    "read": USER | {"upgrade": "read"},
    "done": USER | {"upgrade": "done"},
    "other-key": {"key_headers": ["X-Request-Key"], "methods": ["POST", "PUT", "DELETE"]},
    "form-key": {"key_from": {"form": "ref"}, "fingerprint": "none"},
    "login": USER | {"credential_headers": ["Authorization", "X-Merchant-Id"]},
}
# The step of release 0.7.0 for a route that doesn't say who its callers are.
for _options in PROFILES.values():
    if not _options.keys() & {"principal", "credential_headers", "preset"}:
        _options["credential_headers"] = ["Authorization"]
PRESET_PROFILES = {name: {"preset": name, "replay_s": WINDOW_S} for name in WEBHOOKS}
# The step of release 0.8.0 for a webhook, and for a route that identifies no user.
for _options in (PROFILES | PRESET_PROFILES).values():
    if "header" not in _options.get("principal", ()):
        _options["release"] = [401]
FRAMEWORKS = {
    "rust": ["axum"],
    "python": ["fastapi", "flask", "django", "fastapi-route", "drf"],
    "typescript": ["express", "fastify", "hono", "nestjs"],
    "go": ["go"],
    "java": ["servlet"],
}
SCRIPT = json.dumps({"id": "1", "status": 201, "headers": [["content-type", "text/plain"]], "body": b64(b"created")})
REDIRECT = json.dumps({"id": "1", "status": 307, "headers": [["location", "/orders"]], "body": ""})


class ContractApp:
    def __init__(self, box, sdk, clients, endpoint, binary):
        directory, manifest = box.dir, {"build": [], "run": [binary.parent / "conformance_http"]}
        if sdk != "rust":
            directory = clients / sdk
            manifest = json.loads((directory / "conformance-http.json").read_text())

        def build_application(_):
            for command in manifest["build"]:
                build(directory, *command)
            return []

        once(directory, "contract", build_application)
        self.ports = {name: box.port() for name in FRAMEWORKS[sdk]}
        env = {
            "SEMEL_ENDPOINT": endpoint,
            "CONFORMANCE_PORTS": ",".join(f"{name}={port}" for name, port in self.ports.items()),
            "CONFORMANCE_PROFILES": str(box.file("profiles.json", json.dumps(PROFILES | PRESET_PROFILES))),
        }
        self.process = box.spawn(sdk, *manifest["run"], env=env, cwd=directory, start_new_session=True)
        for name, port in self.ports.items():
            self.process.until(partial(socket.create_connection, ("127.0.0.1", port)), f"{name} to listen").close()

    def send(self, entry, case):
        url = f"http://127.0.0.1:{self.ports[entry.partition('/')[0]]}"
        script = REDIRECT if case["path"] == MOVED else SCRIPT
        return send_to(url, case | {"headers": case["headers"] | {"X-Script": script}})

    def effects(self):
        return len(re.findall(rb"effect 1 ", self.process.log.read_bytes()))
