"""The proxy's entry points: one process for each configuration, all in front of one service."""

import base64
import json
import ssl
import uuid
from contextlib import closing
from http.client import HTTPSConnection

from harness import WINDOW_S
from key_cases import CERTIFICATES, MOVED
from kit import WAIT_S, need_tools, request, start_mock, start_proxy

ROUTES = """
[[proxy.route]]
match = "POST /orders"
[[proxy.route]]
match = "POST /customers/{id}/pay"
[[proxy.route]]
match = "PATCH /orders"
operation = "order.update"
"""
PRESETS = "stripe-webhook github-webhook standard-webhooks shopify-webhook slack-events twilio json-rpc".split()
USER = 'principal = { header = "X-User" }\n'
AUTH = 'auth_url = "AUTH_URL"\n'
TLS = '[proxy.tls]\ncert = "dns.pem"\nkey = "key.pem"\nca = "ca.pem"\nclient_certificate = "required"'


def presets(*names):
    return "".join(
        f'[[proxy.route]]\nmatch = "POST /{one}"\npreset = "{one}"\nreplay_s = {WINDOW_S}\n' for one in names
    )


def route(*settings):
    return "\n".join(['[[proxy.route]]\nmatch = "POST /{*path}"', *settings, ""])


# For each program, the settings of its entry points.
SETTINGS = {
    "proxy": {
        "default": "",
        "routes": ROUTES,
        "shared": 'principal = "shared"' + ROUTES,
        "header-user": USER,
        "hashed-user": 'principal = { header = "X-User", hash = true }' + ROUTES,
        "presets": presets(*PRESETS),
    },
    "proxy-principals": {
        "cookie": 'principal = { cookie = "session" }',
        "jwt": AUTH + 'principal = { jwt_claim = "sub" }',
        "certificate": "principal = { client_certificate = true }\n" + TLS,
        "certificate-credential": TLS,
    },
    "proxy-options": {
        "subscribers": presets(*PRESETS),
        "graphql": presets("graphql"),
        "mcp": presets("json-rpc") + f"duplicate_window = {WINDOW_S}",
        # As in contract_apps.PROFILES.
        "proxy/user": USER + "hash_principal = true",
        "proxy/readable": USER,
        "proxy/named": USER + route('operation = "order.create"'),
        "proxy/renamed": USER + route('operation = "order.place"', 'formerly = ["order.create"]'),
        "proxy/window": route(f"duplicate_window = {WINDOW_S}"),
        "proxy/user-window": USER + route(f"duplicate_window = {WINDOW_S}"),
        "proxy/parts": route('key_from = [{ json = "/ref" }, { query = "line" }]'),
        "proxy/webhook": route('preset = "webhook"', 'key_from = { json = "/ref" }', f"replay_s = {WINDOW_S}"),
    },
}


def answer_of(status, body, headers):
    return {"status": status, "body": body, "replayed": "idempotent-replayed" in headers}


def send_to(url, case):
    if "path" not in case:
        return answer_of(*request(url + "/call", case))
    body = base64.b64decode(case["body"])
    return answer_of(*request(url + case["path"], body, method=case["method"], headers=case["headers"]))


def write_certificates(box):
    """A fixture keeps these files, since a retry has the first request's certificate."""
    need_tools("openssl")

    def write(name, subject, *flags):
        valid = ["-days", WINDOW_S // 86400, "-key", "key.pem"]
        box.run("req", "-x509", "-subj", subject, "-out", f"{name}.pem", *valid, *flags, binary="openssl")

    box.run("genpkey", "-algorithm", "EC", "-pkeyopt", "ec_paramgen_curve:P-256", "-out", "key.pem", binary="openssl")
    write("ca", "/CN=Fixture CA")
    for name, (subject, alternatives) in CERTIFICATES.items():
        extensions = ["-addext", "basicConstraints=CA:FALSE"]
        extensions += ["-addext", f"subjectAltName={alternatives}"] if alternatives else []
        write(name, subject, "-CA", "ca.pem", "-CAkey", "key.pem", *extensions)


class Proxy:
    def __init__(self, box, name, endpoint, binary):
        def respond(path):
            if path == MOVED:
                return 307, "", ("location", "/orders")
            return 200, json.dumps({"id": 1, "result": uuid.uuid4().hex[:8]}), ("content-type", "application/json")

        if name == "proxy-principals" and not (box.dir / "ca.pem").exists():
            write_certificates(box)
        (address, self.paths), (auth, _) = start_mock(box, respond), start_mock(box, lambda _: (200, ""))
        self.dir, self.urls = box.dir, {}
        for entry, text in SETTINGS[name].items():
            settings = text.replace("AUTH_URL", f"http://{auth}/")
            self.urls[entry] = start_proxy(box, endpoint, f"http://{address}", settings, binary=binary)

    def send(self, entry, case):
        if profile := case["headers"].get("X-Profile"):
            entry = f"proxy/{profile}"
        if "certificate" not in case:
            return send_to(self.urls[entry], case)
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.check_hostname = False
        context.load_verify_locations(self.dir / "ca.pem")
        context.load_cert_chain(self.dir / f"{case['certificate']}.pem", self.dir / "key.pem")
        address = self.urls[entry].removeprefix("http://")
        with closing(HTTPSConnection(address, context=context, timeout=WAIT_S / 2)) as connection:
            connection.request(case["method"], case["path"], base64.b64decode(case["body"]), case["headers"])
            response = connection.getresponse()
            return answer_of(response.status, response.read().decode(), response.headers)

    def effects(self):
        return len(self.paths)
