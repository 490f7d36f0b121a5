"""The proxy's entry points: one process for each configuration, all in front of one service."""

import base64
import json
import ssl
import uuid
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from http.client import HTTPSConnection

import grpc
from harness import WINDOW_S
from key_cases import CERTIFICATES, MOVED, WEBHOOKS
from kit import WAIT_S, need_tools, request, start_mock, start_proxy
from kit.nodes import with_statements

ROUTES = """
[[proxy.route]]
match = "POST /orders"
[[proxy.route]]
match = "POST /customers/{id}/pay"
[[proxy.route]]
match = "PATCH /orders"
operation = "order.update"
"""
PRESETS = [*WEBHOOKS, "json-rpc"]
USER = 'principal = { header = "X-User" }\n'
AUTH = 'auth_url = "AUTH_URL"\n'
TLS = '[proxy.tls]\ncert = "dns.pem"\nkey = "key.pem"\nca = "ca.pem"\nclient_certificate = "required"'


def presets(*names):
    return "".join(
        f'[[proxy.route]]\nmatch = "POST /{one}"\npreset = "{one}"\nrelease = [401]\nreplay_s = {WINDOW_S}\n'
        for one in names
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
        "proxy/webhook": route(
            'preset = "webhook"', 'key_from = { json = "/ref" }', "release = [401]", f"replay_s = {WINDOW_S}"
        ),
        "proxy/tuned": 'credential_headers = ["X-Badge"]\nignore_cookies = ["_ga*"]\n'
        + route('fingerprint_headers = ["X-Currency"]', 'fingerprint_without = ["/sent_at"]'),
        "proxy/tenant": USER + 'tenant = { header = "X-Shop" }',
        "proxy/fixed": 'principal = { fixed = "back-office" }',
        "proxy/read": USER + 'upgrade = "read"',
        "proxy/done": USER + 'upgrade = "done"',
        "proxy/form-key": route('key_from = { form = "ref" }', 'fingerprint = "none"'),
        "proxy/login": USER + 'credential_headers = ["Authorization", "X-Merchant-Id"]',
        "proxy/secret": 'principal = { header = "X-Api-Key", secret = true }',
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
    """Each run has new ones, so a retry comes with a renewed certificate."""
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

        if name == "proxy-principals":
            write_certificates(box)
        (address, self.paths), (auth, _) = start_mock(box, respond), start_mock(box, lambda _: (200, ""))
        self.dir, self.urls = box.dir, {}
        for entry, text in SETTINGS[name].items():
            settings = with_statements(text.replace("AUTH_URL", f"http://{auth}/"))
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


class GrpcProxy:
    """The proxy in front of a gRPC service whose messages are plain bytes."""

    def __init__(self, box, endpoint):
        self.orders = []
        handlers = {"Create": grpc.unary_unary_rpc_method_handler(self.create)}
        server = grpc.server(ThreadPoolExecutor(2), [grpc.method_handlers_generic_handler("shop.Orders", handlers)])
        upstream = f"http://127.0.0.1:{server.add_insecure_port('127.0.0.1:0')}"
        server.start()
        box.callback(server.stop, None)
        url = start_proxy(box, endpoint, upstream)
        channel = grpc.insecure_channel(url.removeprefix("http://"), [("grpc.enable_http_proxy", 0)])
        self.call = box.enter_context(channel).unary_unary("/shop.Orders/Create")

    def create(self, *_):
        self.orders.append(uuid.uuid4().hex[:8])
        return self.orders[-1].encode()

    def send(self, _, case):
        credentials = [("authorization", f"Bearer {case['principal']}")] if case["principal"] else []
        metadata = [("idempotency-key", case["key"]), *credentials]
        if not all(value.isascii() for _, value in metadata):
            return {"status": 1, "body": "metadata must be ASCII"}
        try:
            return {"status": 0, "body": self.call(json.dumps(case["request"]).encode(), WAIT_S, metadata).decode()}
        except grpc.RpcError as error:
            return {"status": 1, "body": str(error)}

    def effects(self):
        return len(self.orders)
