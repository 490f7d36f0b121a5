"""Continuous load through the Python client and through the old proxy, which uses the old Rust client.

Nothing here retries: whatever a client library does not hide is an error.
"""

import itertools
import threading
import time
import uuid
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import semel
from kit import request, start_mock, start_proxy, until
from kit.nodes import with_statements

TENANTS = ("acme", "globex", "initech")
CALLERS = (*TENANTS, "proxy")
PAUSE_S = 0.2


class Traffic:
    def __init__(self, cluster):
        self.tokens = {tenant: cluster.token(tenant) for tenant in (*TENANTS, "default")}
        cluster.wait_for_replication()
        endpoints = [node.url for node in cluster.nodes.values()]
        self.clients = {
            tenant: cluster.box.enter_context(semel.Client(endpoints, token=self.tokens[tenant])) for tenant in TENANTS
        }
        # Every caller uses the same keys, so an answer for the wrong tenant shows.
        self.finished = dict.fromkeys(CALLERS, 0)
        self.effects = {}
        self.stopping = threading.Event()
        self.workers = []
        upstream, _ = start_mock(cluster.box, lambda path: (201, self.effect("proxy", int(path.partition("?")[2]))))
        arguments = (",".join(endpoints), f"http://{upstream}", with_statements(""), "--token=@default.token")
        self.proxy = start_proxy(cluster.box, *arguments, binary=cluster.old)

    def effect(self, caller, number):
        receipt = uuid.uuid4().hex * (1 + number % 100)
        self.effects.setdefault((caller, number), []).append(receipt)
        # Keeps a claim open nearly all the time, and so across each restart.
        time.sleep(PAUSE_S)
        return receipt

    def call(self, caller, number):
        key = f"order-{number}"
        if caller == "proxy":
            status, receipt, _ = request(f"{self.proxy}/orders?{number}", number, headers={"idempotency-key": key})
            assert status == 201, receipt
        else:
            receipt = self.clients[caller].run("pay", key, lambda _: self.effect(caller, number), request=number).value
        assert self.effects[caller, number] == [receipt]

    def work(self, caller):
        for number in itertools.takewhile(lambda _: not self.stopping.is_set(), itertools.count()):
            self.call(caller, number)
            self.call(caller, number // 2)
            self.finished[caller] += 1

    @contextmanager
    def running(self):
        with ThreadPoolExecutor(len(CALLERS)) as pool:
            self.workers = [pool.submit(self.work, caller) for caller in CALLERS]
            try:
                yield
            finally:
                self.stopping.set()
        self.raise_errors()

    def raise_errors(self):
        for worker in self.workers:
            if worker.done() and (error := worker.exception()):
                raise AssertionError("a client saw an error") from error

    def advance(self, keys=3):
        """Waits until every caller has finished this many more keys."""
        goals = {caller: count + keys for caller, count in self.finished.items()}

        def reached():
            self.raise_errors()
            return all(self.finished[caller] >= goal for caller, goal in goals.items())

        until(reached, "the load to advance")

    def replay_finished(self, every=1):
        for caller, count in self.finished.items():
            for number in range(0, count, every):
                self.call(caller, number)
