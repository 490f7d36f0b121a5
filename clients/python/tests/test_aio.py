"""The asyncio client. Failover and lost answers are covered by conformance/clients."""

from __future__ import annotations

import asyncio
import contextlib
import threading
import time
import unittest
from unittest import mock

import semel
from hypothesis import given, settings
from hypothesis import strategies as st
from semel._transport.asynchronous import REQUESTS_MAX, read_response

from .node import LONG_S, port
from .support import ClientTest, must_not_run
from .test_transport import HALF, LOSE, SILENCE, Fake, granted


async def parse(data):
    reader = asyncio.StreamReader()
    reader.feed_data(data)
    reader.feed_eof()
    return await read_response(reader)


@settings(deadline=None, database=None, derandomize=True)
@given(st.lists(st.binary(min_size=1)), st.booleans(), st.integers(0, 120), st.binary(max_size=4))
def test_responses_are_read_whole_or_refused(chunks, chunked, at, noise):
    body = b"".join(chunks)
    data = b"HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n%s" % (len(body), body)
    if chunked:
        data = b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n"
        data += b"".join(b"%x;a=b\r\n%s\r\n" % (len(chunk), chunk) for chunk in [*chunks, b""])
    assert asyncio.run(parse(data))[::2] == (200, body)
    unittest.TestCase().assertRaises(EOFError, asyncio.run, parse(data[: at % len(data)]))
    with contextlib.suppress(EOFError, ValueError):  # The errors that the transport reports as a lost answer.
        asyncio.run(parse(data[:at] + noise + data[at:]))


class Aio(ClientTest, unittest.IsolatedAsyncioTestCase):
    async def asyncSetUp(self):
        asyncio.get_running_loop().set_debug(False)
        self.aio = semel.AsyncClient(self.node.endpoint)
        self.addAsyncCleanup(self.aio.aclose)

    def serve(self, script):
        fake = Fake(script)
        self.addCleanup(fake.stop)
        return fake

    async def test_waiting_twins_block_neither_the_loop_nor_the_owner(self):
        async def handler(claim):
            await asyncio.sleep(0.3)
            return claim.fence

        runs = [self.aio.run(self.operation, "k", handler, request=1, wait_s=30) for _ in range(REQUESTS_MAX + 20)]
        results = await asyncio.gather(*runs)
        self.assertEqual((sum(not done.replayed for done in results), len({done.value for done in results})), (1, 1))

    async def test_queued_claims_spend_no_retries_and_do_not_delay_owners(self):
        go_on = threading.Event()
        fake = self.serve(lambda _, path, body: (path != "/v1/claim" or go_on.wait(LONG_S)) and granted(body))
        with mock.patch("semel._transport.asynchronous.REQUESTS_MAX", 1):
            async with semel.AsyncClient(fake.endpoint, attempt_s=LONG_S, deadline_s=LONG_S) as client:
                client.blocking.budget.withdraw = lambda owner: False
                first = asyncio.create_task(client.records.claim(self.record(), request=1))
                await asyncio.sleep(0)
                client.blocking.attempt_s = 2
                queued = asyncio.create_task(client.records.claim(self.record(), request=1))
                try:
                    await client.records.begin(self.record(), "7")
                    await asyncio.sleep(2)
                finally:
                    go_on.set()
                self.assertEqual([answer["answer"] for answer in await asyncio.gather(first, queued)], ["new", "new"])

    async def test_once_and_the_records(self):
        for key in "abb":
            async with self.aio.once(self.operation, key, request=1) as once:
                if once.claim:
                    await once.claim.checkpoint("sent", b"1")
                    await once.claim.complete(201, key)
        self.assertEqual((once.replayed, once.outcome.body), (True, b"b"))
        listed = [one["record"]["key"] async for one in self.aio.records.list(operation=self.operation, page_size=1)]
        self.assertEqual(sorted(listed), ["a", "b"])
        self.assertIn("checkpointed", [event["kind"] async for event in self.aio.records.history(self.record("a"))])

    async def test_both_decorators_take_coroutines_on_any_loop(self):
        async def pay(key, claim):
            await claim.renew()
            return claim.fence

        for key, client in [("a", self.client), ("b", self.aio)]:
            decorated = client.idempotent(self.operation, key=str)(pay)
            self.assertEqual(await asyncio.to_thread(asyncio.run, decorated(key)), await decorated(key))

    async def test_the_lease_outlives_a_blocked_loop(self):
        done = await self.aio.run(self.operation, "k", lambda _: time.sleep(2.2) or self.state(), request=1, lease_s=2)
        self.assertEqual(done.value, "in_progress")

    async def test_a_cancelled_handler_may_be_in_flight(self):
        async def handler(claim):
            task.cancel()
            await asyncio.sleep(LONG_S)

        task = asyncio.create_task(self.aio.run(self.operation, "k", handler, request=1, lease_s=2))
        with self.assertRaises(asyncio.CancelledError):
            await task
        self.assert_in_flight()

    async def test_cancellation_does_not_lose_a_finished_effect(self):
        cancelled, arrived, threads = threading.Event(), threading.Event(), []

        def answer(before, path, body):
            threads.append(threading.current_thread())
            # The repeated report can overtake the cancelled one, which is on the first connection.
            if threading.current_thread() is not threads[0]:
                arrived.wait(LONG_S)
            elif before >= 2:
                arrived.set()
                return cancelled.wait(LONG_S) and LOSE
            return granted(body)

        fake = self.serve(answer)
        async with semel.AsyncClient(fake.endpoint) as client:
            task = asyncio.create_task(client.run("op", "k", lambda _: task.cancel(), request=1))
            with self.assertRaises(asyncio.CancelledError):
                await task
            cancelled.set()
        self.assertEqual((fake.paths, fake.connections), (["claim", "begin", "complete", "complete"], 2))

    async def test_closing_waits_for_a_cancelled_report_of_a_shared_client(self):
        fake = self.serve(lambda before, path, body: LOSE if before in (2, 3) else granted(body))
        with semel.Client(fake.endpoint) as blocking:
            async with semel.AsyncClient(blocking) as client:
                task = asyncio.create_task(client.run("op", "k", lambda _: task.cancel(), request=1))
                with self.assertRaises(asyncio.CancelledError):
                    await task
            self.assertEqual(fake.paths, ["claim", "begin", "complete", "complete", "complete"])

    async def test_an_unanswered_call_is_unknown_and_an_unsent_one_is_not(self):
        for reply in [SILENCE, LOSE, HALF]:
            async with semel.AsyncClient(self.serve(lambda *_, reply=reply: reply).endpoint, deadline_s=0.7) as client:
                with self.assertRaises((semel.Lost, semel.TimedOut)):
                    await client.records.begin(self.record(), "7")
        async with semel.AsyncClient(f"127.0.0.1:{port()}", deadline_s=0.2) as client:
            with self.assertRaises(semel.Unreachable):
                await client.run("op", "k", must_not_run, request=1)

    async def test_the_blocking_client_says_when_it_is_misused(self):
        with self.assertWarnsRegex(RuntimeWarning, "AsyncClient"), self.assertRaises(semel.ConfigurationError):
            self.client.run(self.operation, "k", lambda _: asyncio.sleep(0), request=1, wait_s=1)
        self.assertNotEqual(self.state(), "completed")
