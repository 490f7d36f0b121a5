"""Shared requests, with threads and with asyncio, through a relay to a real node."""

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
from semel._transport import reports as _reports
from semel._transport import sharing as _sharing
from semel._transport import thread_sharing as _thread_sharing
from semel._transport.nodes import Nodes

from .node import LONG_S, ROOT, port, until
from .support import ClientTest

VECTORS = json.loads((ROOT / "conformance/clients/calls.json").read_text())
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
    """Records requests. `on_shared(request)` may delay a shared one, or return a status and body for it."""

    daemon_threads, request_queue_size = True, 128

    def __init__(self, node):
        super().__init__(("127.0.0.1", 0), Forward)
        self.node, self.endpoint = node, f"http://127.0.0.1:{self.server_address[1]}"
        self.shared, self.alone, self.headers = [], [], {}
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
        (relay.shared if self.path == "/v1/calls" else relay.alone).append((self.headers, body))
        if self.path == "/v1/calls" and (reply := relay.on_shared(self)):
            return self.answer(*reply, {"semel-calls": "64"})
        with contextlib.closing(http.client.HTTPConnection(relay.node.endpoint.removeprefix("http://"))) as node:
            node.request("POST", self.path, body, {"content-type": self.headers["content-type"]})
            response = node.getresponse()
            self.answer(response.status, response.read(), dict(response.headers))

    def answer(self, status, body, headers):
        headers = {**headers, **self.server.headers, "content-length": str(len(body))}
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
        await self.connect()

    async def connect(self, **options):
        self.blocking = semel.Client(self.relay.endpoint, trace_context=trace.get, attempt_s=LONG_S, **options)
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

    def claim(self, key, within_s=LONG_S, **fields):
        """Starts one attempt, without retries."""
        body = {"record": self.record(str(key)), "request": 1, **fields}
        return asyncio.ensure_future(self.post("/v1/claim", body, time.monotonic() + within_s))

    async def together(self, *calls):
        await self.flush(calls)
        return await asyncio.gather(*calls, return_exceptions=True)

    async def until(self, condition):
        await asyncio.to_thread(until, "the condition holds", condition)

    def sizes(self):
        return sorted(body.count(b"\n") for _, body in self.relay.shared)

    def delay_shared(self):
        go_on = threading.Event()
        self.addCleanup(go_on.set)
        self.relay.on_shared = lambda _: go_on.wait(LONG_S) and None
        return go_on

    async def test_each_call_gets_its_own_answer(self):
        self.client.run(self.operation, "done", lambda _: 7, request=1)
        new, bad, done = await self.together(self.claim("k", request="\n\r\u2028"), self.claim(""), self.claim("done"))
        self.assertEqual((new["answer"], type(bad), done["answer"]), ("new", semel.Refused, "completed"))
        self.assertEqual((self.sizes(), self.relay.alone), ([3], []))

    async def test_vectors(self):
        node = self.blocking.transport.nodes.current()
        self.patch(self.blocking.transport, "interpret", lambda node, status, headers, body: [status, body])
        for vector in VECTORS:
            node.sharing._paused_until, kind, reply = 0, vector["result"], [vector["status"], vector["body"].encode()]
            self.relay.on_shared = lambda _, reply=reply: reply
            results = await self.together(*map(self.claim, range(vector["calls"])))
            order = [json.loads(line.split(b" ", 2)[2]) for line in self.relay.shared.pop()[1].splitlines()]
            for call, expected in zip(order, vector.get("lines") or [kind] * len(results)):
                result = results[int(call["record"]["key"])]
                if expected == "unknown":
                    assert (type(result), result.effect) == (semel.Lost, "unknown"), vector
                elif expected == "alone":
                    assert json.loads(result[1])["answer"] in ("new", "in_progress"), vector
                else:
                    assert result == (reply if kind == "all" else [expected[0], json.loads(expected[1])]), vector
            assert node.sharing.takes(b"") == (kind in ("lines", "all")), vector

    async def test_a_pause_outlasts_successes_and_then_ends(self):
        self.relay.on_shared = lambda _: (404, b"")
        await self.together(*map(self.claim, "ab"))
        await self.together(*map(self.claim, "cd"))
        self.assertEqual((self.sizes(), len(self.relay.alone)), ([2], 4))
        self.blocking.transport.nodes.current().sharing._paused_until -= 60
        await self.together(*map(self.claim, "ef"))
        self.assertEqual(self.sizes(), [2, 2])

    async def test_it_pauses_when_only_shared_requests_keep_failing(self):
        drop, reject, refuse = ConnectionError, (503, b""), (503, b'{"code":"unavailable","effect":"none"}')
        # Failures with no success between them are an outage, and count once.
        for replies in ([drop] * 3, [drop, None], [drop], [drop, refuse], [drop], [reject], [drop]):
            self.blocking.records.get_policy()
            self.relay.on_shared, self.relay.shared = mock.Mock(side_effect=replies), []
            for _ in replies:
                await self.together(*map(self.claim, "ab"))
            self.assertEqual(self.sizes(), [2] * len(replies))
        self.relay.on_shared, self.relay.shared = lambda _: None, []
        results = await self.together(*map(self.claim, "cd"))
        self.assertEqual(([result["answer"] for result in results], self.sizes()), (["new", "new"], []))

    async def test_the_latest_success_sets_the_limit(self):
        for advertised, count, sizes in [("3", 5, [2, 3]), (None, 2, []), ("²", 2, []), ("999", 66, [2, 64])]:
            self.relay.headers["semel-calls"], self.relay.shared = advertised, []
            self.blocking.records.get_policy()
            await self.together(*map(self.claim, range(count)))
            self.assertEqual(self.sizes(), sizes)

    async def test_large_calls_and_a_group_of_one_go_alone(self):
        calls = [self.claim(key, request="é" * 7_500) for key in range(5)]
        results = await self.together(*calls, self.claim("large", request="é" * 8_200))
        self.assertEqual([result["answer"] for result in results], ["new"] * 6)
        self.assertEqual((self.sizes(), len(self.relay.alone)), ([4], 2))

    async def test_a_large_outcome_is_fetched_alone(self):
        self.client.run(self.operation, "a", lambda _: "x" * 100_000, request=1)
        replay, _ = await self.together(*map(self.claim, "ab"))
        self.assertEqual(semel.Outcome.of_wire(replay["outcome"]).value(), "x" * 100_000)
        self.assertEqual((self.sizes(), len(self.relay.alone)), ([2], 1))

    async def test_a_waiting_claim_holds_up_nobody(self):
        owner = self.client.claim(self.operation, "k", request=1, begun=True).claim
        waiting = self.claim("k", wait_ms=30_000)
        await self.together(*map(self.claim, "ab"))
        owner.complete(200)
        self.assertEqual(((await waiting)["answer"], self.sizes()), ("completed", [2]))

    async def test_tokens_and_traces_stay_apart(self):
        self.blocking.transport._token = mock.Mock(current=lambda: trace.get()["token"])
        contexts, calls, parents = [], [], {}
        self.patch(_sharing.Support, "observe", lambda *_: contexts.append(trace.get()))
        for key in ("a1", "b1", "a2", "b2"):
            parents[key] = "-" if key == "b2" else f"00-{key * 16}-{key * 8}-01"
            trace.set({"token": key[0], "traceparent": "x\ny" if key == "b2" else parents[key], "tracestate": "a=b"})
            calls.append(self.claim(key))
        await self.together(*calls)
        self.assertEqual((self.sizes(), contexts), ([2, 2], [None, None]))
        for headers, body in self.relay.shared:
            self.assertEqual((headers["traceparent"], headers["tracestate"]), (None, None))
            for _, parent, call in (line.split(" ", 2) for line in body.decode().splitlines()):
                key = json.loads(call)["record"]["key"]
                self.assertEqual((headers["authorization"], parent), (f"Bearer {key[0]}", parents[key]))

    async def test_calls_are_sent_again_only_if_their_refused_token_was_replaced(self):
        def refuse(_):
            token.current.return_value = "new"
            self.patch(_sharing.Support, "takes", return_value=False)
            return 401, b'{"code":"unauthenticated","effect":"none"}'

        token = self.blocking.transport._token = mock.Mock(**{"current.return_value": "old"})
        self.relay.on_shared = refuse
        results = await self.together(*map(self.claim, "ab"))
        self.assertEqual([headers["authorization"] for headers, _ in self.relay.alone], ["Bearer new"] * 2)
        self.assertEqual([result["answer"] for result in results], ["new"] * 2)
        _sharing.Support.takes.return_value = True
        results = await self.together(*map(self.claim, "cd"))
        self.assertEqual([error.code for error in results], ["unauthenticated"] * 2)

    async def test_failures_reach_each_call_as_its_own_error(self):
        async def expect(kind):
            first, second = await self.together(*map(self.claim, "ab"))
            self.assertEqual((type(first), type(second), first is second), (kind, kind, False))

        self.relay.headers["semel-cluster-id"] = "another"
        await expect(semel.ClusterChanged)
        self.relay.headers.clear()
        self.relay.on_shared = mock.Mock(side_effect=ConnectionError)
        failed = self.patch(Nodes, "failed")
        await expect(semel.Lost)
        failed.assert_called_once()
        self.blocking.transport.nodes.current().port = port()
        await expect(semel.Unreachable)
        self.assertEqual(self.sizes(), [2, 2])

    async def test_a_call_that_times_out_while_held_is_never_sent(self):
        failed = self.patch(Nodes, "failed")
        late, *_ = await self.together(self.claim("k", within_s=0), *map(self.claim, "ab"))
        self.assertEqual((late.effect, self.state(), self.sizes(), failed.called), ("none", "absent", [2], False))

    @pytest.mark.slow
    async def test_a_deadline_ends_only_its_own_call(self):
        go_on = self.delay_shared()
        await self.flush(calls := [self.claim("a", within_s=2), self.claim("b")])
        with self.assertRaises(semel.TimedOut):
            await calls[0]
        go_on.set()
        self.assertEqual((await calls[1])["answer"], "new")

    async def test_it_can_be_turned_off(self):
        for variable, option, sizes in [(" Off ", None, []), ("", False, []), ("0", True, [2])]:
            with mock.patch.dict(os.environ, SEMEL_SHARE_REQUESTS=variable):
                await self.connect(share_requests=option)
            await self.together(*map(self.claim, "ab"))
            self.assertEqual(self.sizes(), sizes)
        with mock.patch.dict(os.environ, SEMEL_SHARE_REQUESTS="maybe"):
            self.assertRaisesRegex(semel.ConfigurationError, "SEMEL_SHARE_REQUESTS", semel.Client)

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

    async def test_a_claim_that_is_cancelled_while_held_is_neither_sent_nor_withdrawn(self):
        calls = [asyncio.create_task(self.aio.claim(self.operation, "k", request=1)), *map(self.claim, "ab")]
        await asyncio.sleep(0)
        calls[0].cancel()
        await self.together(*calls)
        self.blocking.close()
        self.assertEqual((self.sizes(), self.relay.alone, self.state()), ([2], [], "absent"))

    async def test_a_claim_that_is_cancelled_later_is_withdrawn_and_the_others_go_on(self):
        go_on, queued = self.delay_shared(), self.patch(self.blocking._reports, "add")
        first, second = asyncio.create_task(self.aio.claim(self.operation, "k", request=1)), self.claim("b")
        await self.until(self.sizes)
        first.cancel()
        await asyncio.wait([first])
        go_on.set()
        self.assertEqual(((await second)["answer"], queued.call_args[0][0].verb), ("new", "release"))

    async def test_a_request_that_nobody_waits_for_is_aborted(self):
        self.relay.on_shared, failed = self.relay.stay_silent, self.patch(Nodes, "failed")
        calls = [self.claim(key, within_s=2 * LONG_S) for key in "ab"]
        await self.until(self.sizes)
        for call in calls:
            call.cancel()
        await self.until(self.relay.aborted.is_set)
        failed.assert_not_called()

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
