"""One shop's customers, its provider, and the audit of both."""

import asyncio
import time
from collections import defaultdict
from collections.abc import Callable, Coroutine, Iterable
from contextlib import AsyncExitStack

import aiohttp
import psycopg
from aiohttp import web
from checkout.audit import Order, audit
from checkout.customers import Customers, back_off
from checkout.provider import Charge, Provider
from checkout.timing import DEFAULT, STALL_S
from checkout.waits import Waits
from deployment import Service

#: Nobody else arrives while this many customers are retrying, so that an outage doesn't swamp a small machine.
WAITING_MAX = 10
#: Concurrent requests while a large group of checkouts is started or repeated.
CONCURRENCY = 32
LOGIN = {"Authorization": "Bearer customer"}
TOO_SLOW = "a held request ended before the fault; use an idle machine or lower DRILL_IN_FLIGHT"


async def wait_for(what: str, condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + STALL_S
    while not condition():
        assert time.monotonic() < deadline, f"waited {STALL_S} s for {what}"
        await asyncio.sleep(0.05)


class ReliableProvider(Provider):
    def _choose_fault(self, checkout: int) -> None:
        return None


class Workload:
    def __init__(self, service: Service, stack: AsyncExitStack, tasks: asyncio.TaskGroup) -> None:
        self.service, self.name, self._stack, self._tasks = service, service.name, stack, tasks
        self.customers = Customers(Waits())
        #: How many checkouts have started, which is also the number of the next.
        self.started = 0
        self._provider = ReliableProvider(service.provider_has_keys, DEFAULT, 0, Waits())
        self._front, self._shop = self.session(service.url), self.session(service.shop_url)
        self._holding = self.session(service.url, STALL_S)
        self._holding.headers["X-Hold"] = "yes"
        self._waiting: set[asyncio.Task[None]] = set()
        self._held: dict[int, asyncio.Task[bool]] = {}

    def session(self, url: str, timeout_s: float = DEFAULT.customer_timeout_s) -> aiohttp.ClientSession:
        timeout = aiohttp.ClientTimeout(timeout_s)
        session = aiohttp.ClientSession(url, headers=LOGIN, timeout=timeout, connector=aiohttp.TCPConnector(limit=0))
        self._stack.push_async_callback(session.close)
        return session

    async def start(self, per_second: float) -> None:
        async def arrivals() -> None:
            while True:
                if len(self._waiting) < WAITING_MAX:
                    self._admit(self.customers.check_out(self._front, self.new_checkout()))
                await asyncio.sleep(1 / per_second)

        runner = web.AppRunner(self._provider.app, access_log=None, shutdown_timeout=0.1)
        await runner.setup()
        self._stack.push_async_callback(runner.cleanup)
        await web.TCPSite(runner, "127.0.0.1", self.service.provider_port).start()
        self._arrivals = self._tasks.create_task(arrivals())

    def insist(self, checkout: int) -> None:
        """Adds a customer who never gives up."""
        self._admit(self.order([checkout]))

    def _admit(self, customer: Coroutine[None, None, None]) -> None:
        self._waiting.add(task := self._tasks.create_task(customer))
        task.add_done_callback(self._waiting.remove)

    async def finish(self) -> None:
        self._arrivals.cancel()
        await wait_for(f"the last customers of {self.name}", lambda: not self._waiting)

    def new_checkout(self) -> int:
        self.started += 1
        return self.started - 1

    def key(self, checkout: int) -> str:
        return self.customers.purchases[checkout].key

    def confirmed(self, first: int = 0) -> list[int]:
        return [one for one in range(first, self.started) if one in self.customers.confirmations]

    async def new_orders(self, count: int) -> list[int]:
        """Waits until `count` checkouts that start from now on have an order number."""
        first = self.started
        await wait_for(f"new orders at {self.name}", lambda: len(self.confirmed(first)) >= count)
        return self.confirmed(first)

    async def order(self, checkouts: Iterable[int]) -> None:
        """Sends each checkout until it gets an order number, even if it has one already."""

        async def work() -> None:
            for checkout in queue:
                since = time.monotonic()
                while not await self.customers.attempt(self._front, checkout):
                    assert time.monotonic() - since < STALL_S, f"no order for {self.service.record(self.key(checkout))}"
                    await back_off(since)

        queue = iter(checkouts)
        await asyncio.gather(*(work() for _ in range(CONCURRENCY)))

    async def hold(self, count: int) -> list[int]:
        """Starts checkouts until the shop holds `count` responses back. One that fails before that is replaced."""
        requests = self._held
        async with asyncio.timeout(STALL_S):
            while len(held := await (await self._shop.get("/held")).json()) < count:
                for failed in [checkout for checkout, request in requests.items() if request.done()]:
                    assert failed not in held, TOO_SLOW
                    del requests[failed]
                    self.insist(failed)
                while len(requests) < min(count, len(held) + CONCURRENCY - len(self._waiting)):
                    checkout = self.new_checkout()
                    requests[checkout] = self._tasks.create_task(self.customers.attempt(self._holding, checkout))
                await asyncio.sleep(0.1)
        return list(requests)

    async def release(self) -> None:
        """Lets the shop send the responses that it holds. Their customers don't retry by themselves."""
        assert not any(request.done() for request in self._held.values()), TOO_SLOW
        (await self._shop.delete("/held")).raise_for_status()
        self._held = {}

    def audit(self) -> dict[str, int]:
        charges = defaultdict(list, {checkout: [*found] for checkout, found in self._provider.charges.items()})
        with psycopg.connect(self.service.database) as connection:
            orders = [Order(*row) for row in connection.execute("SELECT * FROM orders")]
            for debit, checkout, cents in connection.execute("SELECT * FROM debits"):
                charges[checkout].append(Charge(id=debit, checkout=checkout, cents=cents))
        return audit(self.started, orders, charges, self.customers.confirmations)
