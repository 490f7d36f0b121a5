"""How threads, event loops and greenlets share requests. conformance/clients has the rules for all clients."""

import asyncio
import contextlib
import contextvars
import http.client
import json
import os
import signal
import socketserver
import subprocess
import sys
import threading
import time
import unittest
from concurrent.futures import ThreadPoolExecutor
from http.server import BaseHTTPRequestHandler
from unittest import mock

import pytest
import semel
from hypothesis import given, settings
from hypothesis import strategies as st
from semel._attempt import reports as _reports
from semel._transport import sharing as _sharing
from semel._transport import thread_sharing as _thread_sharing
from semel._transport.nodes import Nodes

from .node import LONG_S, port, until
from .support import ClientTest

trace = contextvars.ContextVar("trace", default=None)


@settings(deadline=None, database=None, derandomize=True, max_examples=30)
@given(st.lists(st.text(), min_size=1, max_size=4), st.integers(0, 99), st.binary(max_size=3))
def test_answers_are_read_whole_or_refused(texts, at, noise):
    data = "".join(f"200 {json.dumps({'a': text}, ensure_ascii=False)}\n" for text in texts).encode()
    assert [reply[2]["a"] for reply in _sharing.parse_lines({}, data, len(texts))] == texts
    for damaged in (data[: at % len(data)], data[:at] + b"\n" + data[at:]):
        pytest.raises(ValueError, _sharing.parse_lines, {}, damaged, len(texts))
    with contextlib.suppress(ValueError):
        assert len(_sharing.parse_lines({}, data[:at] + noise + data[at:], len(texts))) == len(texts)


class Relay(socketserver.ThreadingTCPServer):
    """Records requests. `on_shared(request)` may delay a shared one."""

    daemon_threads, request_queue_size = True, 128

    def __init__(self, node):
        super().__init__(("127.0.0.1", 0), Forward)
        self.node, self.endpoint = node, f"http://127.0.0.1:{self.server_address[1]}"
        self.shared, self.alone = [], []
        self.on_shared = lambda request: None
        self.parked, self.ended, self.aborted = threading.Semaphore(0), threading.Event(), threading.Event()
        threading.Thread(target=self.serve_forever, args=(0.005,), daemon=True).start()

    def stay_silent(self, request):
        with contextlib.suppress(OSError):
            request.rfile.read(1)
        self.aborted.set()
        raise ConnectionError


class Forward(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def handle(self):
        with contextlib.suppress(OSError):
            super().handle()

    def do_POST(self):
        relay, body = self.server, self.rfile.read(int(self.headers["content-length"]))
        if b'"parked"' in body:
            relay.parked.release()
            relay.ended.wait(LONG_S)
            return self.answer(200, b"{}", {})
        (relay.shared if self.path == "/v1/calls" else relay.alone).append(body)
        if self.path == "/v1/calls":
            relay.on_shared(self)
        with contextlib.closing(http.client.HTTPConnection(relay.node.endpoint.removeprefix("http://"))) as node:
            node.request("POST", self.path, body, {"content-type": self.headers["content-type"]})
            response = node.getresponse()
            self.answer(response.status, response.read(), dict(response.headers))

    def answer(self, status, body, headers):
        headers = {**headers, "content-length": str(len(body))}
        head = "".join(f"{name}: {value}\r\n" for name, value in headers.items() if value)
        self.wfile.write(f"HTTP/1.1 {status} \r\n{head}\r\n".encode() + body)


class Rules:
    """What both clients do. One call stays unanswered throughout, so no other is a lone one, or may wait for it."""

    async def asyncSetUp(self):
        asyncio.get_running_loop().set_debug(False)
        asyncio.get_running_loop().set_default_executor(ThreadPoolExecutor(100))
        self.relay = Relay(self.node)
        self.addCleanup(self.relay.server_close)
        self.addCleanup(self.relay.shutdown)
        self.blocking = semel.Client(self.relay.endpoint, trace_context=trace.get, attempt_s=LONG_S)
        self.aio = semel.AsyncClient(self.blocking)
        self.addCleanup(self.blocking.close)
        self.blocking.records.get_policy()
        self.relay.alone.clear()
        self.addAsyncCleanup(asyncio.wait_for, self.claim("parked"), LONG_S)
        self.addCleanup(self.relay.ended.set)
        self.assertTrue(await asyncio.to_thread(self.relay.parked.acquire, timeout=LONG_S))

    def patch(self, *args, **options):
        patcher = mock.patch.object(*args, **options)
        self.addCleanup(patcher.stop)
        return patcher.start()

    def claim(self, key):
        """Starts one attempt, without retries."""
        body = {"record": self.record(str(key)), "request": 1}
        return asyncio.ensure_future(self.post("/v1/claim", body, time.monotonic() + LONG_S))

    async def together(self, *calls):
        await self.flush(calls)
        return await asyncio.gather(*calls, return_exceptions=True)

    async def until(self, condition):
        await asyncio.to_thread(until, "the condition holds", condition)

    def sizes(self):
        return sorted(body.count(b"\n") for body in self.relay.shared)

    def delay_shared(self):
        go_on = threading.Event()
        self.addCleanup(go_on.set)
        self.relay.on_shared = lambda _: go_on.wait(LONG_S)
        return go_on

    async def test_a_shared_request_runs_in_no_callers_context(self):
        contexts = []
        self.patch(_sharing.Support, "observe", lambda *_: contexts.append(trace.get()))
        trace.set({})
        await self.together(*map(self.claim, "ab"))
        self.assertEqual((self.sizes(), contexts), ([2], [None]))

    async def test_a_failed_connection_reaches_each_call_without_an_effect(self):
        self.relay.on_shared, failed = mock.Mock(side_effect=ConnectionError), self.patch(Nodes, "failed")
        await self.together(*map(self.claim, "ab"))
        failed.assert_called_once()
        self.blocking.transport.nodes.current().port = port()
        self.assertEqual(
            [type(error) for error in await self.together(*map(self.claim, "ab"))], [semel.Unreachable] * 2
        )

    async def test_a_lone_call_is_not_held(self):
        self.relay.ended.set()
        await asyncio.gather(*asyncio.all_tasks() - {asyncio.current_task()})
        self.blocking.records.get_policy()
        self.patch(_sharing.Call, "__init__", side_effect=AssertionError)
        self.assertEqual((await self.claim("k"))["answer"], "new")


class Tasks(Rules, ClientTest, unittest.IsolatedAsyncioTestCase):
    def post(self, path, body, until):
        return self.aio._transport.post(path, body, until, until)

    async def flush(self, calls):
        """Calls that start in one turn of the loop share by themselves."""

    async def test_calls_outlive_a_cancelled_sender(self):
        def cancel_sender():
            next(task for task in asyncio.all_tasks() if task.get_name() == "semel-calls").cancel()

        self.delay_shared()
        calls = asyncio.gather(*map(self.claim, "ab"))
        await asyncio.sleep(0)
        cancel_sender()
        self.assertEqual([result["answer"] for result in await calls], ["new", "new"])
        calls = asyncio.gather(*map(self.claim, "cd"), return_exceptions=True)
        await self.until(self.sizes)
        cancel_sender()
        self.assertEqual([error.effect for error in await calls], ["unknown", "unknown"])

    async def test_each_event_loop_shares_its_own_calls(self):
        async def main(keys):
            runs = [self.aio.run(self.operation, key, lambda claim: claim.record["key"], request=1) for key in keys]
            return "".join(done.value for done in await asyncio.gather(*runs))

        loops = [asyncio.to_thread(asyncio.run, main(keys)) for keys in ("abcd", "efgh")]
        self.assertEqual(await asyncio.gather(*loops), ["abcd", "efgh"])
        self.assertIn(max(self.sizes()), (3, 4))


class Threads(Rules, ClientTest, unittest.IsolatedAsyncioTestCase):
    """A hold lasts until `flush`, so the groups do not depend on the scheduler."""

    def setUp(self):
        super().setUp()
        self.patch(_thread_sharing, "HOLD_S_MAX", LONG_S)
        self.patch(_thread_sharing, "CONCURRENT_MIN", 2)

    def post(self, path, body, until):
        return asyncio.to_thread(self.blocking.transport.post, path, body, until)

    async def held(self, calls):
        groups, give_up = self.blocking.transport._sharing._open, time.monotonic() + LONG_S
        while sum(len(group.waiting()) for group, _ in list(groups.values())) != sum(not one.done() for one in calls):
            self.assertLess(time.monotonic(), give_up)
            await asyncio.sleep(0.001)

    def end_holds(self):
        for _, hold in list(self.blocking.transport._sharing._open.values()):
            hold.set_result(None)

    async def flush(self, calls):
        await self.held(calls)
        self.end_holds()

    async def test_calls_go_alone_if_no_thread_starts(self):
        with mock.patch.object(_thread_sharing, "threading", wraps=threading) as module:
            module.Thread.return_value = mock.Mock(**{"start.side_effect": RuntimeError})
            self.assertEqual((await self.claim("k"))["answer"], "new")
            module.Thread.assert_called_once()

    async def test_background_threads_inherit_no_trace_when_threading_is_instrumented(self):
        def start(thread, original=threading.Thread.start):
            inherited[thread.name] = trace.get()
            original(thread)

        inherited = {}
        self.patch(threading.Thread, "start", start)
        trace.set({})
        await self.together(*map(self.claim, "ab"))
        _reports._start(lambda: None)
        self.assertEqual((inherited["semel-calls"], inherited["semel-reports"]), (None, None))

    async def test_ctrl_c_in_the_first_caller_spares_the_others(self):
        def join_and_interrupt():
            until("the first call is held", lambda: self.blocking.transport._sharing._open)
            ((group, _),) = self.blocking.transport._sharing._open.values()
            second = pool.submit(self.blocking.records.claim, self.record("b"), request=1)
            until("both are held", lambda: len(group.calls) == 2)
            self.end_holds()
            until("both are sent", self.sizes)
            signal.pthread_kill(threading.main_thread().ident, signal.SIGINT)
            return second.result()

        go_on = self.delay_shared()
        self.addCleanup(signal.signal, signal.SIGINT, signal.signal(signal.SIGINT, signal.default_int_handler))
        with ThreadPoolExecutor() as pool:
            other = pool.submit(join_and_interrupt)
            self.assertRaises(KeyboardInterrupt, self.blocking.records.claim, self.record("a"), request=1)
            go_on.set()
        self.assertEqual((other.result()["answer"], self.sizes(), self.relay.alone), ("new", [2], []))

    async def test_a_forked_child_leaves_held_calls_to_its_parent(self):
        await self.held(calls := [*map(self.claim, "ab")])
        if not (child := os.fork()):
            try:
                self.blocking.records.claim(self.record(), request=1)
            finally:
                os._exit(0)
        os.waitpid(child, 0)
        self.assertEqual((self.state(), self.state("a")), ("in_progress", "absent"))
        await self.together(*calls)
        self.assertEqual((self.sizes(), len(self.relay.alone)), ([2], 1))

    def start_gevent(self, patches, program):
        start = f"""
import semel, sys
client = semel.Client({self.relay.endpoint!r}, attempt_s=600, deadline_s=600)
import gevent.monkey
gevent.monkey.patch_all({patches})
client.records.get_policy()
records = [semel.record_id({self.operation!r}, str(key)) for key in range(20)]
calls = [gevent.spawn(client.records.claim, record, request=1) for record in records]
"""
        process = subprocess.Popen([sys.executable, "-c", start + program], stdin=subprocess.PIPE, bufsize=0)
        self.addCleanup(process.communicate)
        self.addCleanup(process.kill)
        return process

    @pytest.mark.slow
    async def test_greenlets_share_if_threads_are_patched(self):
        for patched, answer in [(False, "new"), (True, "in_progress")]:
            program = f"assert all(call.get()['answer'] == {answer!r} for call in calls)"
            self.assertEqual(self.start_gevent(f"thread={patched}", program).wait(LONG_S), 0)
            self.assertEqual(bool(self.sizes()), patched)

    @pytest.mark.slow
    async def test_a_request_that_nobody_waits_for_is_aborted(self):
        self.relay.on_shared = self.relay.stay_silent
        process = self.start_gevent("", "gevent.socket.wait_read(0); gevent.killall(calls); gevent.sleep(600)")
        await self.until(self.sizes)
        process.stdin.write(b"\n")
        await self.until(self.relay.aborted.is_set)
        self.assertIsNone(process.poll())
