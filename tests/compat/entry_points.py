"""Starts each program that records keys, and counts its effects."""

import json
import re
import subprocess
import sys
import uuid

from builds import BUILDERS, SOURCES
from contract_apps import FRAMEWORKS, PROFILES, ContractApp
from key_cases import UNREPORTED
from kit import SEMEL, WAIT_S, Relay, need
from proxies import SETTINGS, GrpcProxy, Proxy, send_to
from taps import GrpcTap, HttpTap

CALLS = ["run", "consumer", "import", "receipts"]
# Every SDK has these too, in its `shop` or its `adapters`.
MORE_CALLS = ["typed", "ignoring", "binary", "durable"]
ASYNC_CALLS = ["async", "async-decorator", "async-consumer", "async-durable"]
ADAPTER_CALLS = ["renamed", "mysql-receipts"]
SPRING_PROFILES = [f"spring/{profile}" for profile in ("header-key", "renamed", "window", "webhook")]


def modes(*frameworks):
    return [name + mode for name in frameworks for mode in ("", "-user", "-shared")]


# Each program's entry points that take HTTP requests, and those that take calls.
PROGRAMS = {
    **{name: (list(settings), []) for name, settings in SETTINGS.items()},
    "proxy-grpc": ([], ["proxy"]),
    "tower": (["layer"], []),
    "grpc": ([], ["layer"]),
    "rust": ([], ["run"]),
    "rust-shop": (["layer-user", "layer-shared", "nested"], [*CALLS[:3], *MORE_CALLS, "renamed", "moved", "wide"]),
    "rust-receipts": ([], ["receipts"]),
    "cli": ([], ["run", "identity", "renamed", "input"]),
    "claim": ([], ["claim"]),
    "python": ([], [*CALLS, *MORE_CALLS, *ASYNC_CALLS, "once", "decorator", "powertools", "batches"]),
    "psycopg": ([], ["receipts", "batches", "async-receipts", "consumer-receipts"]),
    "asgi": (modes("fastapi", "django"), []),
    "wsgi": (modes("flask", "django"), []),
    "typescript": (
        modes("express", "parsed", "fastify", "hono"),
        [*CALLS, *MORE_CALLS, "moved", "classes", "claim", "powertools"],
    ),
    "go": (modes("http"), [*CALLS, *MORE_CALLS, "moved", "pgx-receipts", "joined"]),
    "java": (
        [*modes("servlet"), "spring", "spring-user"],
        [*CALLS, *MORE_CALLS, "moved", "annotation", "claim", "batches"],
    ),
    "python-adapters": (
        ["fastapi-user", "starlette-user", "drf", "drf-user", "fastapi-receipt", "drf-receipt"],
        [*ADAPTER_CALLS, "postgres-receipts", "django-receipts", "moved"],
    ),
    "typescript-adapters": (["nestjs", "nestjs-user"], [*ADAPTER_CALLS, "postgres-receipts", "joined"]),
    "go-adapters": (
        [*(name + mode for name in ("gin", "echo", "echo5") for mode in ("", "-user")), "step"],
        [*ADAPTER_CALLS, "gorm-receipts"],
    ),
    "java-adapters": (
        ["security", "security-user", "security-receipt", *SPRING_PROFILES],
        [*ADAPTER_CALLS, "kafka", "rabbit"],
    ),
    **{
        f"{sdk}-options": ([f"{name}/{profile}" for name in names for profile in (*PROFILES, "presets")], [])
        for sdk, names in FRAMEWORKS.items()
    },
}


class Server:
    def __init__(self, box, url):
        self.url, self.log = url, box.dir / f"{url.rpartition(':')[2]}.log"

    def send(self, _, case):
        return send_to(self.url, case)

    def effects(self):
        return len(re.findall(rb"order (?:\w{8}|\d+:)", self.log.read_bytes()))


class GrpcLayer(Server):
    """The example is the server, and with arguments its client."""

    def __init__(self, box, endpoint):
        self.box, self.example, port = box, SEMEL.parent / "examples/orders_grpc", box.port()
        self.listen = f"127.0.0.1:{port}"
        super().__init__(box, box.serve(port, self.example, SEMEL_ENDPOINT=endpoint, LISTEN=self.listen))

    def send(self, _, case):
        done = self.box.run(
            case["key"], json.dumps(case["request"]), binary=self.example, status=None, LISTEN=self.listen
        )
        return {"status": done.returncode, "body": done.stdout.partition(" was made ")[0]}


class CommandLine:
    def __init__(self, box, endpoint):
        self.box, self.endpoint, self.ledger = box, endpoint, box.file("effects", "")

    def send(self, _, case):
        entry, text = case["entry"], json.dumps(case["request"], ensure_ascii=False)
        flags = [f"--endpoint={self.endpoint}", *([f"--principal={case['principal']}"] if case["principal"] else [])]
        name = [case["operation"], case["key"]]
        if entry == "claim":
            return self.claim([*flags, *name], text)
        if entry == "renamed":
            name = [f"--formerly={case['operation']}", "order.place", case["key"]]
        flags += [f"--identity={text}"] if entry == "identity" else []
        command = ["sh", "-c", "echo $SEMEL_FENCE | tee -a effects", text]
        arguments = ["run", *flags, *name, "--", *command]
        if entry == "input":
            self.box.file("input", text)
            done = self.box.run("-c", '"$@" <input', "sh", SEMEL, *arguments, binary="sh", status=None)
        else:
            done = self.box.run(*arguments, status=None)
        return {"status": done.returncode, "body": done.stdout}

    def claim(self, arguments, text):
        done = self.box.run("claim", *arguments, "--json", "--request", self.box.file("request", text), status=None)
        if not done.returncode and (answer := json.loads(done.stdout))["answer"] == "new":
            self.ledger.write_text(f"{self.ledger.read_text()}{answer['fence']}\n")
            self.box.run("complete", *arguments, "--fence", answer["fence"], "--status", 201)
        return {"status": done.returncode, "body": ""}

    def effects(self):
        return len(self.ledger.read_text().split())


class RustClient:
    """Through its driver for conformance/clients, which has no principals."""

    def __init__(self, box, endpoint):
        env = {"SEMEL_ENDPOINT": endpoint, "CONFORMANCE_DEADLINE_MS": "60000"}
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": None}
        self.driver = box.spawn("driver", SEMEL.parent / "conformance_driver", env=env, **pipes)
        self.driver.stdout.readline()
        self.handled = 0

    def exchange(self, **message):
        print(json.dumps(message), file=self.driver.stdin, flush=True)
        return json.loads(self.driver.stdout.readline())

    def send(self, _, case):
        run = uuid.uuid4().hex[:8]
        event = self.exchange(op="run", id=run, lease_ms=30_000, wait_ms=0, **case)
        if event["event"] == "handler":
            self.handled += 1
            event = self.exchange(op="return", id=run, value=run)
        return {"status": 0 if event["result"] in ("ran", "replayed") else event["result"], "body": event.get("value")}

    def effects(self):
        return self.handled


class RustReceipts:
    """One process for each call. The HTTP relay that loses other programs' reports can't carry gRPC."""

    def __init__(self, box, endpoint, env):
        self.box, self.relay, self.handled = box, Relay(box, int(endpoint.rpartition(":")[2])), 0
        self.example, self.env = SEMEL.parent / "compat_receipts", env | {"SEMEL_ENDPOINT": self.relay.url}
        need(self.example.exists(), f"{self.example}: run cargo build --workspace")

    def send(self, _, case):
        arguments = [case["operation"], case["key"], case["principal"] or "", json.dumps(case["request"])]
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
        with self.box.spawn("receipts", self.example, *arguments, env=self.env, stderr=None, **pipes) as process:
            if (line := process.stdout.readline()).startswith("order "):
                self.handled += 1
                self.relay.drops = UNREPORTED in case["key"]
                line = process.communicate(timeout=WAIT_S)[0]
        self.relay.drops = False
        return {"status": process.returncode, "body": line}

    def effects(self):
        return self.handled


CALLERS = {"cli": CommandLine, "claim": CommandLine, "rust": RustClient, "grpc": GrpcLayer, "proxy-grpc": GrpcProxy}


def start_tap(box, name, port):
    """The relay for a program's calls to the node at this port."""
    return (GrpcTap if name.partition("-")[0] in ("proxy", "tower", "grpc", "rust", "cli") else HttpTap)(box, port)


def start(box, name, clients, endpoint, databases=(), binary=SEMEL, sources=SOURCES):
    """Returns an object with `send(entry, case)` and `effects()`. `clients` is the directory of the SDKs' sources."""
    sdk, _, kind = name.partition("-")
    env = {"SEMEL_ENDPOINT": endpoint} | {database.variable: database.url for database in databases}
    if name in SETTINGS:
        return Proxy(box, name, endpoint, binary)
    if kind == "options":
        return ContractApp(box, sdk, clients, endpoint, binary)
    if name == "rust-receipts":
        return RustReceipts(box, endpoint, env)
    if caller := CALLERS.get(name):
        return caller(box, endpoint)
    port = box.port()
    if name == "tower":
        command, env["LISTEN"] = [binary.parent / "examples/orders"], f"127.0.0.1:{port}"
    elif name == "rust-shop":
        command = [binary.parent / "compat_shop", port]
        need(command[0].exists(), f"{command[0]}: run cargo build --workspace")
    elif builder := BUILDERS.get(sdk):
        command = [*builder(clients / sdk, kind or "shop", sources), port]
    else:
        env["PYTHONPATH"] = str(clients / "python/src")
        shop = [sources / "shop.py", name if name in ("asgi", "wsgi") else "calls"]
        command = [sys.executable, *([sources / "adapters.py"] if kind else shop), port]
    return Server(box, box.serve(port, *command, **env))


def attempt(program, entry, case):
    """Returns the answer, and the number of effects that the request had."""
    before = program.effects()
    return program.send(entry, case), program.effects() - before
