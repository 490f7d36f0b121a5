"""The checkout example through an upgrade, an outage, a restore and the old cluster's return.

README.md has the method and the figures, which `pytest -s` prints.
"""

import asyncio
import os
import resource
import time
from asyncio import gather, to_thread
from contextlib import AsyncExitStack
from datetime import UTC, datetime

import pytest
from checkout.audit import ABANDONED, CORRECT
from checkout.systems import OPEN_STATES, is_open
from checkout.timing import STALL_S
from deployment import Service, Site, stop
from kit import leader_of, until
from workload import Workload, wait_for

OUTAGE_S = float(os.environ.get("DRILL_OUTAGE_S", 300))
IN_FLIGHT = int(os.environ.get("DRILL_IN_FLIGHT", 2000))
#: New customers per second at each shop.
RATE = float(os.environ.get("DRILL_RATE", 1))
#: Each shop's percentage of IN_FLIGHT. Most are under `hold`, where no retry can replace a dropped outcome.
SHOPS = {"hold": 70, "sdk": 10, "resend": 10, "receipt": 10}


def report(title, cells):
    print(f"{time.strftime('%T')} {title:<56}", *(f"{cell:>8}" for cell in cells), flush=True)


class Drill:
    def __init__(self, site, shops):
        self.site, self.shops = site, shops

    async def each(self, action, *arguments):
        return await gather(*map(action, self.shops, *arguments, strict=False))

    async def new_orders(self, count=3):
        return await self.each(lambda shop: shop.new_orders(count))

    async def upgrade(self):
        await self.new_orders()
        for node in self.site.original:
            await to_thread(self.site.upgrade, node)
            await self.new_orders()
        self.early = [shop.confirmed() for shop in self.shops]
        await self.each(lambda shop: to_thread(shop.service.upgrade))
        await self.each(Workload.order, self.early)
        report("orders through the last release, repeated after the upgrade", map(len, self.early))
        shop = self.shops[0]
        self.stale_proxy = shop.session(await to_thread(shop.service.start_stale_proxy))
        assert await shop.customers.attempt(self.stale_proxy, self.early[0][0])

    async def lose_quorum(self):
        """No reconciler runs and these customers don't retry, so only the owners' reports can complete their keys."""
        # One shop after another, so that the short leases of the last two need few renewals.
        held = [await shop.hold(IN_FLIGHT * SHOPS[shop.name] // 100) for shop in self.shops]
        leader = await to_thread(leader_of, self.site.original)
        down = [leader.kill(), next(node for node in self.site.original if node is not leader).kill()]
        await self.each(Workload.release)
        report(f"in flight when quorum is lost for {OUTAGE_S:g} s", map(len, held))
        await asyncio.sleep(OUTAGE_S)
        for shop, checkouts in zip(self.shops, held, strict=True):
            assert not shop.customers.confirmations.keys() & checkouts, "an order was confirmed without a quorum"

        since = time.monotonic()
        await gather(*(to_thread(node.launch().wait_ready) for node in down))
        left = [set(map(shop.key, checkouts)) for shop, checkouts in zip(self.shops, held, strict=True)]
        while any(left) and time.monotonic() - since < STALL_S:
            await asyncio.sleep(1)
            completed = await to_thread(self.site.records, state="completed")
            left = [keys - completed.keys() for keys in left]
        report(f"  not completed {time.monotonic() - since:.0f} s after the restart", map(len, left))
        assert not any(left), "known outcomes were dropped"
        self.reconcilers = [shop.service.start_reconciler() for shop in self.shops]
        await self.each(Workload.order, held)
        await self.new_orders()

    async def lose_everything(self):
        """Of the requests in flight, the backup gets the claims of the first half only."""
        await self.each(lambda shop: shop.hold(5))
        await to_thread(self.site.wait_for_backup)
        self.site.uplink.drops = True
        await self.new_orders(10)
        held = await self.each(lambda shop: shop.hold(10))
        for node in self.site.original:
            node.kill()
        confirmed = [shop.confirmed() for shop in self.shops]
        await self.each(Workload.release)
        await to_thread(self.site.restore, datetime.now(UTC).isoformat())
        restored = time.monotonic()

        async def first_order(shop):
            first = shop.new_checkout()
            shop.insist(first)  # This customer arrives however many are waiting.
            await wait_for(f"a new order at {shop.name}", lambda: shop.confirmed(first))
            return f"{time.monotonic() - restored:.1f}"

        async def repeat(shop, confirmed, held):
            known = await to_thread(self.site.records, operation=shop.name)
            lost = [checkout for checkout in confirmed if shop.key(checkout) not in known]
            assert lost, "the restore lost no confirmed order"
            await shop.order(lost + held)
            return len(lost)

        firsts = {shop.name: asyncio.create_task(first_order(shop)) for shop in self.shops}
        # The drill's own listings would delay these two.
        await gather(firsts["resend"], firsts["receipt"])
        lost, seconds = await self.each(repeat, confirmed, held), await gather(*firsts.values())
        report("confirmed orders that the restore lost, then repeated", lost)
        report("seconds from the restore to the first new order", seconds)
        await self.each(Workload.order, self.early)

    async def bring_back_the_original(self):
        """The original has never seen these orders, so it would charge them again."""
        shop, nodes = self.shops[0], self.site.original
        orders, self.stale_answers = await shop.new_orders(5), []

        async def come_back():
            self.site.uplink.drops = False
            await gather(*(to_thread(node.start) for node in nodes))
            await to_thread(leader_of, nodes)
            await self.new_orders(20)

        back = asyncio.create_task(come_back())
        while not back.done():
            self.stale_answers += await gather(*(shop.customers.attempt(self.stale_proxy, one) for one in orders))
            await asyncio.sleep(0.1)
        await back
        report("repeats at the proxy of the old cluster", [len(self.stale_answers)])
        report("  that it served", [sum(self.stale_answers)])

    async def end_quarantine(self):
        await self.each(Workload.finish)
        await to_thread(self.site.box.run, "cluster", "end-quarantine", *self.site.active[0].admin_flags())
        await self.each(lambda shop: shop.order([shop.new_checkout()]))

        def none_open(**filters):
            return not any(map(is_open, self.site.records(**filters).values()))

        def settled():
            # The short listings could miss a key that moves from one state to the other.
            return all(none_open(state=state) for state in OPEN_STATES) and none_open()

        await to_thread(until, settled, "the reconcilers to settle every key", wait_s=STALL_S)
        await gather(*(to_thread(stop, reconciler) for reconciler in self.reconcilers))

    def audit(self):
        findings, checkouts = [shop.audit() for shop in self.shops], [shop.started for shop in self.shops]
        report("checkouts", checkouts)
        for row in findings[0]:
            report(f"  {row}", (found[row] for found in findings))
        assert [found[CORRECT] + found[ABANDONED] for found in findings] == checkouts
        assert not any(self.stale_answers)
        assert all(node.metric("semel_cluster_inactive") for node in self.site.original)


async def run(site, services):
    async with AsyncExitStack() as stack, asyncio.TaskGroup() as tasks:
        drill = Drill(site, [Workload(service, stack, tasks) for service in services])
        report("", SHOPS)
        await drill.each(lambda shop: shop.start(RATE))
        await drill.upgrade()
        await drill.lose_quorum()
        await drill.lose_everything()
        await drill.bring_back_the_original()
        await drill.end_quarantine()
    return drill


@pytest.mark.slow
def test_every_checkout_takes_effect_once(box):
    # Each request in flight holds a connection in this process and its children.
    limits = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (max(limits[0], 4 * IN_FLIGHT), limits[1]))
    site = Site(box)
    asyncio.run(run(site, [Service(site, name) for name in SHOPS])).audit()
