"""Runs a binary and reads what it offers: shared by check.py and make.py."""

import base64
import contextlib
import datetime
import hashlib
import http.client
import http.server
import json
import os
import pathlib
import re
import shutil
import socket
import sys
import tarfile
import tempfile
import threading
import time

HERE = pathlib.Path(__file__).resolve().parent
sys.path.insert(0, str(HERE.parent))
import kit  # noqa: E402
from kit import SEMEL, Sandbox, until  # noqa: E402
from kit.nodes import confirm_if_asked  # noqa: E402

DAY_S = 24 * 3600
WINDOW_S = 20 * 366 * DAY_S  # the longest that a policy allows
EDGE_S = 900  # so near to the end of a lease or a token, either answer may come: not judged
OTHER_REQUEST = {"another": "request"}


class Failed(Exception):
    pass


def need(truth, text):
    if not truth:
        raise Failed(text)


def within(want, got, at="answer"):
    """Everything in `want` is in `got`; objects may have more members."""
    if isinstance(want, dict) and isinstance(got, dict):
        for name, value in want.items():
            need(name in got, f"{at}.{name} is missing in {json.dumps(got)[:300]}")
            within(value, got[name], f"{at}.{name}")
    elif isinstance(want, list) and isinstance(got, list):
        need(len(want) == len(got), f"{at}: expected {len(want)} items, got {len(got)}")
        for i, (one, other) in enumerate(zip(want, got, strict=False)):
            within(one, other, f"{at}[{i}]")
    else:
        need(want == got, f"{at}: expected {want!r:.200}, got {got!r:.200}")


def b64(data):
    return base64.b64encode(data).decode()


def sha(data):
    return hashlib.sha256(data).hexdigest()


def digested(answer):
    """The answer without its position, and with the outcome's body as a digest."""
    answer = {name: value for name, value in answer.items() if name != "index"}
    if (answer.get("outcome") or {}).get("body") is not None:
        answer["outcome"] = {**answer["outcome"], "body": "sha256:" + sha(base64.b64decode(answer["outcome"]["body"]))}
    return answer


def unix_s(text):
    return datetime.datetime.fromisoformat(text.replace("Z", "+00:00")).timestamp()


def left_s(text):
    return unix_s(text) - time.time()


def clock(at_s):
    """The environment of a process whose clock starts at this Unix time."""
    library = kit.need(next(pathlib.Path("/usr/lib").glob("*/faketime/libfaketimeMT.so.1"), None), "libfaketime")
    return {"LD_PRELOAD": str(library), "FAKETIME": f"{at_s - time.time():+.0f}", "FAKETIME_DONT_FAKE_MONOTONIC": "1"}


def confirm_now():
    """The flag that the restore of an old backup needs."""
    return f"--confirm-time={datetime.datetime.now(datetime.UTC).isoformat()}"


# ---- processes


def cli(*argv, cwd=HERE):
    return Sandbox(cwd).run(*argv).stdout


def store_position(root):
    """The last entry that the store in root/data has applied."""
    return int(cli("inspect", "store", "data", "--dump", "--index", cwd=root).split(maxsplit=2)[1])


def is_free(port):
    with socket.socket() as one:
        one.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        try:
            one.bind(("127.0.0.1", port))
            return True
        except OSError:
            return False


def request(port, method, path, body=None, headers=None, read=True):
    with contextlib.closing(http.client.HTTPConnection("127.0.0.1", port, timeout=60)) as connection:
        connection.request(method, path, body, headers or {})
        got = connection.getresponse()
        return got.status, {name.lower(): value for name, value in got.getheaders()}, got.read() if read else b""


def post(port, path, value, token=None):
    """A call's JSON answer. What an election has refused or interrupted is sent again, as by a client."""
    headers = {"content-type": "application/json", **({"authorization": f"Bearer {token}"} if token else {})}

    def answered():
        nonlocal value
        answer = json.loads(request(port, "POST", path, json.dumps(value).encode(), headers)[2])
        refused = answer.get("code") in ("unavailable", "rate_limited") and answer.get("effect") == "none"
        if is_unknown := answer.get("code") == "result_unknown":
            value = value | ({"attempt_id": answer["attempt_id"]} if path == "/v1/claim" else {})
        return None if refused or is_unknown else [answer]

    return until(answered, path)[0]


class Running:
    """`semel dev` or `semel proxy --dev` over root/data, in a process group of its own that ends with the block."""

    def __init__(self, root, flags, base_port=None, upstream=None, command="dev"):
        self.root, self.tokens, self.turn = pathlib.Path(root), {}, 0
        self.box = Sandbox(self.root)
        api, peer, admin, self.proxy, self.proxy_metrics = (self.box.port() for _ in range(5))
        self.apis, self.admins = [api], [admin]
        at = "127.0.0.1:{}".format
        if upstream:
            self.argv = [
                "proxy",
                "--dev",
                "--upstream",
                f"http://{at(upstream)}",
                "--listen",
                at(self.proxy),
                "--api-listen",
                at(api),
                "--admin-listen",
                at(admin),
                "--metrics-listen",
                at(self.proxy_metrics),
                *(() if "--config" in flags else kit.PROXY_FLAGS),
            ]
        elif base_port:
            self.apis, self.admins = [base_port + 10 * i for i in range(3)], [base_port + 10 * i + 2 for i in range(3)]
            self.argv = ["dev", "--nodes", "3", "--listen", at(base_port)]
        else:
            self.argv = [command, "--listen", at(api), "--peer-listen", at(peer), "--admin-listen", at(admin)]
        self.argv += ["--data-dir", "data", *flags]

    def __enter__(self):
        if len(self.apis) > 1:
            ports = [port + i for port in self.apis for i in range(3)]
            until(lambda: all(map(is_free, ports)), f"the ports {ports}, which this cluster's data names")
        pages = [(port, "/readyz") for port in self.admins]
        pages += [(self.proxy_metrics, "/metrics")] if self.argv[0] == "proxy" else []
        self.process = self.box.spawn("semel", SEMEL, *self.argv, start_new_session=True)
        try:
            self.process.until(lambda: all(self.is_up(port, path) for port, path in pages), "readiness")
        except BaseException:
            self.box.close()
            raise
        return self

    def is_up(self, port, path):
        """A fixture was written long ago, so its node may ask for the time."""
        status, _, body = request(port, "GET", path)
        token = self.root / "data/admin.token"
        confirm_if_asked(f"127.0.0.1:{port}", body.decode(), token.read_text().strip() if token.exists() else "")
        return status == 200

    def __exit__(self, *_):
        self.box.close()
        if len(self.apis) > 1:
            until(lambda: all(map(is_free, self.apis)), "the nodes to exit")

    def call(self, verb, body, token=None):
        """Nodes take turns. The token is the tenant's, unless one is given."""
        self.turn += 1
        tenant = body.get("tenant") or body.get("record", {}).get("tenant")
        return post(self.apis[self.turn % len(self.apis)], "/v1/" + verb, body, token or self.tokens.get(tenant))

    def operate(self, *argv, node=0):
        token = ["--token", "@data/admin.token"] if (self.root / "data/admin.token").exists() else []
        token = ["--token", self.tokens["admin"]] if "admin" in self.tokens else token
        return cli(*argv, "--admin-endpoint", f"http://127.0.0.1:{self.admins[node]}", *token, cwd=self.root)

    def audit(self, tenant):
        token = ["--token", self.tokens[tenant]] if tenant in self.tokens else []
        return cli("audit", "export", "--tenant", tenant, "--endpoint", f"http://127.0.0.1:{self.apis[0]}", *token)

    def indeterminate(self, tenant):
        return sorted(one["record"]["key"] for one in self.records(tenant, "indeterminate"))

    def records(self, tenant, state):
        page = {}
        while True:
            answer = self.call("list", {"tenant": tenant, "state": state, **page})
            need("records" in answer, f"list: {answer}")
            yield from answer["records"]
            if not answer.get("cursor"):
                return
            page = {"cursor": answer["cursor"]}


@contextlib.contextmanager
def scratch(archive=None):
    root = pathlib.Path(tempfile.mkdtemp(prefix="semel-compat-"))
    try:
        if archive:
            with tarfile.open(archive) as tar:
                tar.extractall(root, **({"filter": "tar"} if hasattr(tarfile, "tar_filter") else {}))
        yield root
    finally:
        if os.environ.get("SEMEL_KEEP") != "1":
            shutil.rmtree(root, ignore_errors=True)


@contextlib.contextmanager
def service(answer=lambda handler, body: (201, {}, b"the service was called")):
    """A service behind the proxy. `.seen` holds the fields of each request that reached it."""

    class Handler(http.server.BaseHTTPRequestHandler):
        protocol_version = "HTTP/1.1"
        disable_nagle_algorithm = True

        def do_POST(self):
            body = self.rfile.read(int(self.headers.get("content-length", 0)))
            server.seen.append(self.headers)
            status, headers, body = answer(self, body)
            self.send_response(status)
            for name, value in {**headers, "content-length": len(body)}.items():
                self.send_header(name, value)
            self.end_headers()
            self.wfile.write(body)

        do_PATCH = do_PUT = do_POST

        def log_message(self, *_):
            pass

    server = http.server.ThreadingHTTPServer(("127.0.0.1", 0), Handler)
    server.seen = []
    threading.Thread(target=server.serve_forever, daemon=True).start()
    try:
        yield server
    finally:
        server.shutdown()
        server.server_close()


# ---- what a binary offers


def commands(path=()):
    text, name = cli(*path, "--help"), " ".join(("semel", *path))
    found = {name}
    for short, flag in re.findall(r"^ {2,6}(?:(-\w), )?(--[a-z][\w-]*)", text.split("\nExample")[0], re.M):
        found |= {f"{name} {one}" for one in (short, flag) if one}
    found |= {f"{name} ${variable}" for variable in re.findall(r"\[env:\s+(\w+)", text)}
    for section in re.findall(
        r"^(?!Example|Options|Arguments|Usage|Connection)[A-Z][^\n]*:\n((?:  .*\n)+)", text, re.M
    ):
        aliases = re.findall(r"\[alias(?:es)?:\s+([a-z-]+)\]", section)
        for sub in re.findall(r"^  ([a-z][a-z-]*)(?:  |$)", section, re.M) + aliases:
            if sub != "help":
                found |= commands((*path, sub))
    return found


def config_keys(text):
    found, table = set(), ""
    for line in text.splitlines():
        if head := re.fullmatch(r"(?:# ?)?\[\[?([a-z_.]+)\]\]?", line):
            table = head[1] + "."
        elif key := re.match(r"(?:# ?)?([a-z_0-9]+) = ", line):
            found.add(table + key[1])
    return found


def metrics(*ports):
    texts = (request(port, "GET", "/metrics")[2].decode() for port in ports)
    return {f"{name} {kind}" for text in texts for name, kind in re.findall(r"^# TYPE (\S+) (\S+)", text, re.M)}


def send(node, one):
    return request(node.proxy, one["method"], one["path"], base64.b64decode(one["body"]), one["headers"])


def probe(node, route):
    """The status of a request that changes nothing: a POST has a body that is no JSON."""
    port, method, path = route.split()
    body, headers = (b"[", {"content-type": "application/json"}) if method == "POST" else (None, {})
    return request(node.apis[0] if port == "clients" else node.admins[0], method, path, body, headers, read=False)[0]


def filler(i):
    """The claim and the outcome of the i-th of the plain records that push the first ones out of the log."""
    return (
        {"record": {"tenant": "acme", "operation": "POST /v1/filler", "key": f"filler-{i}"}, "request": {"i": i}},
        {"status": 200, "body": b64(hashlib.sha256(str(i).encode()).digest()[: 1 + i % 32])},
    )
