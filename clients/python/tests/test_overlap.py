"""Async steps that return before their completion is answered. The rules for failures are in conformance/clients."""

import asyncio
import unittest
from unittest import mock

import pytest
import semel
from semel._transport.asynchronous import AsyncTransport
from semel.receipts import AsyncReceipts, AsyncSQLAlchemy
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine

from .databases import database_on
from .node import until
from .shops import engine_url
from .support import ClientTest


async def charge(steps):
    return await steps.resend("charge", lambda _: 1, within=3600)


class Overlap(ClientTest, unittest.IsolatedAsyncioTestCase):
    async def asyncSetUp(self):
        asyncio.get_running_loop().set_debug(False)
        self.aio = semel.AsyncClient(self.node.endpoint)
        self.addAsyncCleanup(self.aio.aclose)

    def play(self, handler, key="k"):
        return self.aio.run(self.operation, key, handler, request=1, steps=True, lease_s=600)

    def first_step(self):
        return self.client.records.get(self.record())["steps"][0]

    async def requests_of(self, handler, key="k"):
        exchange, sent = AsyncTransport._exchange, []

        def note(transport, pool, connection, path, request, until):
            verbs = "+".join(line.split()[0] for line in request[2].decode().splitlines())
            sent.append(verbs if path == "/v1/calls" else path.removeprefix("/v1/"))
            return exchange(transport, pool, connection, path, request, until)

        with mock.patch.object(AsyncTransport, "_exchange", note):
            await self.play(handler, key)
        return " ".join(sent)

    async def test_a_checkout_takes_six_round_trips(self):
        engine = create_async_engine(engine_url(database_on("SEMEL_TEST_POSTGRES")))
        self.addAsyncCleanup(engine.dispose)
        receipts = AsyncReceipts(self.aio, AsyncSQLAlchemy(engine))
        await receipts.create_table()
        async with AsyncSession(engine) as joined:
            for key, session in [("own", None), ("joined", joined)]:

                async def checkout(steps, session=session):
                    await steps.transaction("order", receipts, lambda _: asyncio.sleep(0), session=session)
                    await charge(steps)
                    await steps.once("mail", lambda: None)

                sent = await self.requests_of(checkout, key)
                assert sent == "claim claim complete+claim complete+claim complete complete"

    async def test_a_found_receipt_is_reported_before_the_next_claim_and_from_the_queue(self):
        engine = create_async_engine(engine_url(database_on("SEMEL_TEST_POSTGRES")))
        self.addAsyncCleanup(engine.dispose)
        receipts = AsyncReceipts(self.aio, AsyncSQLAlchemy(engine))
        await receipts.create_table()
        async with AsyncSession(engine) as joined:
            for key, session in [("own", None), ("joined", joined)]:

                async def checkout(steps, session=session):
                    await steps.transaction("order", receipts, lambda _: asyncio.sleep(0), session=session)
                    await steps.once("mail", lambda: None)

                reports = [await self.lose_completion(checkout, key) for _ in range(2)]
                assert [report["receipt_fence"] for report in reports] == [reports[0]["fence"]] * 2
                assert await self.requests_of(checkout, key) == "claim claim complete claim complete complete"

    async def lose_completion(self, handler, key):
        """Returns the report that was queued, after suspending its step in place of waiting for the lease."""
        send = self.aio.records._owner

        def lose(verb, *arguments, **options):
            if verb == "complete":
                raise semel.TimedOut(1)
            return send(verb, *arguments, **options)

        losing = mock.patch.object(self.aio.records, "_owner", lose)
        with losing, mock.patch.object(self.aio.blocking._reports, "add") as queue, pytest.raises(semel.Unrecorded):
            await self.play(handler, key)
        [report] = [call.args[0].body for call in queue.call_args_list]
        self.client.records.suspend(report["record"], report["fence"])
        return report

    async def test_a_completion_does_not_wait_for_another_step(self):
        async def handler(steps):
            await charge(steps)
            await asyncio.to_thread(until, "the completion", lambda: self.first_step()["state"] == "completed")

        await self.play(handler)

    async def test_a_blocking_step_comes_after_the_completion_of_an_async_one(self):
        async def handler(steps):
            await charge(steps)
            return semel.Steps.of({"semel.claim": steps._claim}).once("mail", lambda: self.first_step()["state"])

        assert (await self.play(handler)).value == "completed"

    async def test_a_cancellation_after_the_handler_does_not_lose_its_result(self):
        async def handler(steps):
            await charge(steps)
            task.cancel()

        task = asyncio.create_task(self.play(handler))
        with pytest.raises(asyncio.CancelledError):
            await task
        await self.aio.aclose()
        assert self.state() == "completed"

    async def test_a_completion_whose_task_is_cancelled_goes_to_the_queue(self):
        async def handler(steps):
            await charge(steps)
            next(task for task in asyncio.all_tasks() if task.get_name() == "semel-completion").cancel()

        with pytest.raises(semel.Indeterminate):
            await self.play(handler)
        await self.aio.aclose()
        assert self.first_step()["state"] == "completed"
