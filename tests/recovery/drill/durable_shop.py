"""The providers and customers of durable_checkout.py. An order's name starts with that of its function."""

import itertools
import math
import sqlite3
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import closing, contextmanager, suppress
from typing import Any

import kit
from installation import Cluster

FUNCTIONS = ("checked", "later", "unchecked", "unsaved")
ARRIVAL_S = 4
RETRY_S = 5
POLL_S = 3
OPEN_S_MAX = 3 * kit.WAIT_S
CUSTOMERS_MAX = 256


class Providers:
    """A payment provider with idempotency keys, and a carrier without them."""

    def __init__(self, box: kit.Sandbox) -> None:
        #: Each request, as (step, order) and for a charge its key.
        self._requests: list[tuple[str, ...]] = []
        self._stalls: dict[tuple[str, str], threading.Event] = {}
        self.shipped: list[str] = []
        #: The orders whose payment stays unconfirmed. Any other is confirmed when it is asked about again.
        self.unconfirmed: set[str] = set()
        #: The time and the order of each charge and shipment.
        self.effects: list[tuple[float, str]] = []
        address, _ = kit.start_mock(box, self._respond)
        self.url = f"http://{address}"
        box.callback(self.recover)

    def stall(self, step: str, order: str) -> None:
        """The step gets no answer until `recover`."""
        self._stalls[step, order] = threading.Event()

    def wait_for_stalls(self) -> None:
        kit.until(lambda: self._stalls.keys() <= {one[:2] for one in self._requests.copy()}, "the stalled steps")

    def recover(self) -> None:
        while self._stalls:
            self._stalls.popitem()[1].set()

    def charges(self) -> Counter[str]:
        """Declined ones count too."""
        return Counter(one[1] for one in set(self._requests.copy()) if one[0] == "charge")

    def _respond(self, path: str) -> tuple[int, str] | None:
        step, order, *_ = asked = tuple(path[1:].split("/"))
        is_first, stall = asked not in self._requests, self._stalls.get((step, order))
        if step == "ship" and not (stall and "dropped" in order):
            self.shipped.append(order)
            self.effects.append((time.time(), order))
        elif step == "charge" and is_first:
            self.effects.append((time.time(), order))
        self._requests.append(asked)
        if stall:
            stall.wait()
            if "dropped" in order or "unanswered" in order:
                return None
        return 200, {
            "charge": "declined" if "declined" in order else "charged",
            "confirm": "unconfirmed" if is_first or order in self.unconfirmed else "confirmed",
            "ship": "shipped",
            "find": "shipped" if order in self.shipped else "",
        }[step]


class Shop:
    def __init__(self, cluster: Cluster) -> None:
        self._database = cluster.box.dir / "shop.db"
        self._query("CREATE TABLE orders (name, at)")
        self._customers = cluster.box.enter_context(ThreadPoolExecutor(CUSTOMERS_MAX))
        self.providers = Providers(cluster.box)
        self._url = cluster.start_application("durable_checkout.py", self.providers.url)
        self._is_closed = threading.Event()
        cluster.box.callback(self._is_closed.set)
        self.orders: dict[str, Future[None]] = {}
        self.placed_at: dict[str, float] = {}
        #: The orders whose caller was told that they are held, after the provider had their charge.
        self.charged_and_held: set[str] = set()

    def _query(self, sql: str) -> list[Any]:
        with closing(sqlite3.connect(self._database, timeout=kit.WAIT_S)) as database:
            return database.execute(sql).fetchall()

    def rows(self) -> Counter[str]:
        return Counter(name for [name] in self._query("SELECT name FROM orders"))

    def with_effect(self, start: float = 0, end: float = math.inf) -> set[str]:
        """What the providers and the database say about a period."""
        effects = self.providers.effects + self._query("SELECT at, name FROM orders")
        return {order for at, order in effects if start <= at <= end}

    def ask(self, verb: str, order: str) -> Any:
        """`buy` calls the function, and `result` only looks."""
        was_charged = order in self.providers.charges()
        answer = kit.request(f"{self._url}/{verb}/{order}", b"").json()
        if was_charged and answer.get("held"):
            self.charged_and_held.add(order)
        return answer

    def place(self, order: str) -> None:
        """The customer retries until Semel has the call. The rest is up to the worker."""

        def buy() -> None:
            while True:
                with suppress(TimeoutError):
                    if "result" in (answer := self.ask("buy", order)) or answer.get("accepted") or answer.get("held"):
                        return
                if self._is_closed.wait(RETRY_S):
                    return

        self.placed_at.setdefault(order, time.time())
        self.orders[order] = self._customers.submit(buy)

    @contextmanager
    def arrivals(self) -> Iterator[None]:
        def arrive() -> None:
            for number, function in enumerate(itertools.cycle(FUNCTIONS)):
                if stopped.wait(ARRIVAL_S):
                    return
                self.place(f"{function}-{'paid' if (number + 1) % 5 else 'declined'}-{number}")

        stopped = threading.Event()
        arriving = self._customers.submit(arrive)
        try:
            yield
        finally:
            stopped.set()
            arriving.result()

    def wait_for_results(self, orders: Iterable[str], meanwhile: Callable[[], None] = lambda: None) -> None:
        deadline = time.monotonic() + OPEN_S_MAX
        for order in sorted(orders):
            while "result" not in (answer := self.ask("result", order)):
                assert time.monotonic() < deadline, f"{order} is still open: {answer}"
                meanwhile()
                time.sleep(POLL_S)
            assert answer["result"] == ("declined" if "declined" in order else "shipped"), order

    def audit(self) -> None:
        """Each order has its row, one charge key, and one shipment unless it was declined."""
        for customer in self.orders.values():
            customer.result(kit.WAIT_S)
        assert self.rows() == {order: 1 for order in self.orders if not order.startswith("unsaved")}
        assert self.providers.charges() == dict.fromkeys(self.orders, 1)
        assert Counter(self.providers.shipped) == {order: 1 for order in self.orders if "declined" not in order}
