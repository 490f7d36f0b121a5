"""The shop under one host, with its own tenant, database and provider."""

import os
import shlex
import signal
import socket
import threading
from collections import Counter, defaultdict
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path
from urllib.parse import urlsplit
from uuid import uuid4

import psycopg
from kit import ROOT, WAIT_S, need_tools, request, start_mock, start_redis, until
from kit.manual import marked

#: Set this to the source directory of another version of the SDK to test that one.
SDK = os.environ.get("SEMEL_TEST_PYTHON_SDK") or ROOT / "clients/python/src"
LEASE_MS = 3000
SLOW_MAIL_S = 0.5
CREATE_RECEIPTS = "import semel, semel.receipts as r; r.Receipts(semel.Client(), r.Psycopg('')).create_table()"


class Provider:
    """A customer's name says what happens: the first charge of `flaky…` fails, and that of `stuck…` gets no answer."""

    def __init__(self, box):
        #: The keys of each customer's charges, and the numbers of the mails.
        self.effects = defaultdict(list)
        self.pids = set()
        #: The processes that have sent each customer's mails.
        self.senders = defaultdict(set)
        #: While this is clear, mails are slow.
        self.is_fast, self._has_ended = threading.Event(), threading.Event()
        self.is_fast.set()
        self.url = f"http://{start_mock(box, self._respond)[0]}"
        box.callback(self._has_ended.set)

    def _respond(self, path):
        _, customer, effect, key, pid = path.split("/")
        self.pids.add(int(pid))
        self.effects[customer, effect].append(key)
        if effect == "mail":
            self.senders[customer].add(int(pid))
            self.is_fast.wait(SLOW_MAIL_S)
        elif len(self.effects[customer, effect]) == 1:
            if customer.startswith("stuck"):
                self._has_ended.wait()
            if customer.startswith(("stuck", "flaky")):
                return None
        return 200, ""


class Deployment:
    def __init__(self, box, node, postgres):
        self.box, self.node, self.tenant, self.port = box, node, f"t{uuid4().hex}", box.port()
        self._callers = box.enter_context(ThreadPoolExecutor(4))
        self.provider, self.first_pids, self._ordered, self._celery = Provider(box), set(), {}, None
        with psycopg.connect(postgres, autocommit=True) as db:
            db.execute(f"CREATE DATABASE {self.tenant}")
        self.db = box.enter_context(psycopg.connect(postgres, dbname=self.tenant, autocommit=True))
        self.db.execute("CREATE TABLE writes (customer text, step text, pid int, connection int)")
        self.api("policy/set", policy={"lease_ms_default": LEASE_MS})
        box.env |= {
            "PYTHONPATH": f"{box.dir}:{Path(__file__).with_name('app')}:{SDK}",
            "SEMEL_ENDPOINT": node.url,
            "SEMEL_TENANT": self.tenant,
            "PROVIDER_URL": self.provider.url,
            "PGHOST": "127.0.0.1",
            "PGPORT": str(urlsplit(postgres).port),
            "PGUSER": "postgres",
            "PGDATABASE": self.tenant,
        }
        box.run("-c", CREATE_RECEIPTS, binary="python3")

    def api(self, verb, **body):
        response = self.node.post(verb, {"tenant": self.tenant, **body})
        assert response.status == 200, response.text
        return response.json()

    def start_worker_from(self, place):
        """`hook` uses the manual's files, and `import` none."""
        self.box.env["START"] = place
        for block in marked("server-hooks") if place == "hook" else ():
            self.box.file(block.file, block.text)

    def start(self, command):
        words = shlex.split(command.format(port=self.port))
        need_tools(words[0])
        if words[0] == "celery" and not self._celery:
            from celery import Celery

            self.box.env["CELERY_BROKER_URL"] = broker = start_redis(self.box)
            self._celery = self.box.enter_context(Celery())
            self._broker = self.box.enter_context(self._celery.connection_for_write(broker))
        # A shell's background jobs ignore SIGINT, and their children inherit that.
        process = self.box.spawn("host", "env", "--default-signal=INT", *words, start_new_session=True)
        self.box.callback(kill_group, process)
        self.first_pids.add(process.pid)
        if "{port}" in command:
            process.until(lambda: socket.create_connection(("127.0.0.1", self.port)), "the host to listen").close()
        return process

    def order(self, customer, mails=1):
        """Returns once the checkout has reached its charge. Nobody retries it after that."""
        self._ordered[customer] = mails
        if self._celery:
            self._celery.send_task("order", [customer, mails], connection=self._broker)
        response = None if self._celery else self._callers.submit(self._post, customer, mails)
        until(lambda: self.provider.effects[customer, "charge"], f"the charge of {customer}")
        return response

    def _post(self, customer, mails):
        def send():
            is_started = self.provider.effects[customer, "charge"]
            return "lost" if is_started else request(f"127.0.0.1:{self.port}/{customer}/{mails}", b"").text

        return until(send, "a response")  # A worker that is being replaced may drop a new connection.

    def mails(self, customer):
        return [int(number) for number in self.provider.effects[customer, "mail"]]

    def stop(self, process, number):
        process.send_signal(number)
        process.wait(WAIT_S)

    def wait_until_due(self):
        until(lambda: self.api("due", operations=["checkout"]).get("records"), "a due call")

    def check(self):
        """Waits for all checkouts, and checks their effects. Returns the processes that have run a step."""

        def are_finished():
            calls = self.api("list", operation="checkout")["records"]
            assert not [one for one in calls if one.get("held")]
            return [one["state"] for one in calls] == ["completed"] * len(self._ordered)

        until(are_finished, "every checkout to finish")
        writes = self.db.execute("SELECT * FROM writes").fetchall()
        expected = {(customer, step): 1 for customer in self._ordered for step in ("order", "paid")}
        assert Counter(row[:2] for row in writes) == expected
        for customer, mails in self._ordered.items():
            assert len(set(self.provider.effects[customer, "charge"])) == 1
            assert self.mails(customer) == list(range(mails))
        assert len({row[2:] for row in writes}) == len({row[3] for row in writes}), "processes share a connection"
        return self.provider.pids | {row[2] for row in writes}


def kill_group(process):
    """Also ends children that have outlived their master."""
    with suppress(ProcessLookupError):
        os.killpg(process.pid, signal.SIGKILL)
    process.wait()
