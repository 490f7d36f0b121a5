"""A fake payment provider. It has either idempotency keys or a lookup that lags, never both. It also takes mails."""

import asyncio
import random
import time
from collections import Counter, defaultdict
from collections.abc import Container
from typing import TypedDict

from aiohttp import web

from .processes import until
from .timing import Timers
from .waits import Waits

PROVIDER, MAIL_SERVER = "provider", "mail server"
LATENCY_S = 0.02
ERROR = "provider: charges, answers 502"
LOST = "provider: loses the request"
HANGS = "provider: charges, then hangs"
LATE = "provider: charges late"
#: Each hits 1% of the calls.
PROVIDER_FAULTS = [ERROR, LOST, HANGS, LATE]
#: The first checkouts meet each fault twice, so that even a short run has them all.
SCRIPTED = 2 * len(PROVIDER_FAULTS)


class Charge(TypedDict):
    id: int
    checkout: int
    cents: int


class Provider:
    def __init__(self, has_keys: bool, timers: Timers, seed: int, waits: Waits, declines: Container[int] = ()) -> None:
        #: The provider's books, by checkout.
        self.charges: defaultdict[int, list[Charge]] = defaultdict(list)
        self.calls: Counter[int] = Counter()
        self.mails: Counter[int] = Counter()
        #: The checkouts that the provider and the mail server have turned away during their outages.
        self.refused: dict[str, set[int]] = {PROVIDER: set(), MAIL_SERVER: set()}
        self._down: str | None = None
        self._declines = declines
        #: Set whenever a call arrives.
        self.called = asyncio.Event()
        self.faults = 0
        self.app = web.Application()
        self.app.router.add_post("/charges", self._charge)
        self.app.router.add_post("/mails", self._mail)
        if not has_keys:
            self.app.router.add_get("/charges", self._find)
        self._has_keys = has_keys
        self._timers = timers
        self._seed = seed
        self._waits = waits
        self._last_id = 0
        self._seen: set[str] = set()
        self._by_reference: dict[str, Charge] = {}
        self._search_index: dict[str, Charge] = {}

    async def outage(self, service: str) -> None:
        """Counts from the first refusal, so that it hits a checkout on a slow machine too."""
        before, self._down = len(self.refused[service]), service

        async def has_refused() -> bool:
            return len(self.refused[service]) > before

        await until(f"a call to the {service}", has_refused)
        await asyncio.sleep(self._timers.outage_s)
        self._down = None

    def _refuse_if_down(self, service: str, checkout: int) -> None:
        if self._down == service:
            self.refused[service].add(checkout)
            self._waits.hit(checkout, f"stop the {service}")
            raise web.HTTPServiceUnavailable()

    async def _charge(self, request: web.Request) -> web.Response:
        body = await request.json()
        checkout, reference = body["checkout"], body["reference"]
        self.called.set()
        self.calls[checkout] += 1
        self._refuse_if_down(PROVIDER, checkout)
        if checkout in self._declines:
            raise web.HTTPPaymentRequired()
        if self._has_keys and reference in self._seen:
            if reference not in self._by_reference:
                raise web.HTTPConflict(text="this key is in use")
            return web.json_response(self._by_reference[reference])

        if fault := self._choose_fault(checkout):
            self.faults += 1
            self._waits.hit(checkout, fault)
        if fault != LOST:
            self._seen.add(reference)
            await asyncio.sleep(self._timers.late_s if fault == LATE else LATENCY_S)
            if not self._has_keys and time.monotonic() - body["sent_at"] > self._timers.request_life_s:
                raise web.HTTPBadGateway()
            self._last_id += 1
            charge = self._by_reference[reference] = Charge(id=self._last_id, checkout=checkout, cents=body["cents"])
            self.charges[checkout].append(charge)
            loop = asyncio.get_running_loop()
            loop.call_later(self._timers.lookup_lag_s, self._search_index.setdefault, reference, charge)
            if fault is None:
                return web.json_response(charge)
        if fault in (LOST, HANGS):
            await asyncio.sleep(self._timers.late_s)
        raise web.HTTPBadGateway()

    async def _mail(self, request: web.Request) -> web.Response:
        checkout = (await request.json())["checkout"]
        self._refuse_if_down(MAIL_SERVER, checkout)
        self.mails[checkout] += 1
        await asyncio.sleep(LATENCY_S)
        return web.json_response(None)

    def _choose_fault(self, checkout: int) -> str | None:
        if checkout < SCRIPTED and self.calls[checkout] == 1:
            return PROVIDER_FAULTS[checkout % len(PROVIDER_FAULTS)]
        roll = random.Random(f"{self._seed} {checkout} {self.calls[checkout]}").randrange(100)
        return PROVIDER_FAULTS[roll] if roll < len(PROVIDER_FAULTS) else None

    async def _find(self, request: web.Request) -> web.Response:
        return web.json_response(self._search_index.get(request.query["reference"]))
