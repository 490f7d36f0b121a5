"""HTTP/1.1 over asyncio streams, with a connection pool for each event loop."""

from __future__ import annotations

import asyncio
import collections
import contextvars
import time
from collections.abc import AsyncGenerator, Mapping
from typing import Any

from ..errors import Lost, Refused, TimedOut, Unreachable
from .blocking import ANSWER_BYTES_MAX, CONNECT_S, IDLE_S_MAX, Transport
from .groups import Group, Target, target_of
from .nodes import Node
from .sharing import PATH, Call, Reply, is_shareable

#: Concurrent requests. Claims, waiting claims and other calls queue separately, so claims never hold up an owner.
REQUESTS_MAX = 128
WAITING_CLAIMS_MAX = 512
#: Shared requests wait in no queue. Calls beyond this many in them take their own routes, and queue there.
SHARED_CALLS_MAX = 1024

Connection = tuple[asyncio.StreamReader, asyncio.StreamWriter]
#: The node, headers and body.
Request = tuple[Node, dict[str, str], bytes]


class _Pool:
    def __init__(self) -> None:
        self.idle: dict[Node, list[tuple[asyncio.StreamReader, asyncio.StreamWriter, float]]]
        self.idle = collections.defaultdict(list)
        self.claims = asyncio.Semaphore(REQUESTS_MAX)
        self.requests = asyncio.Semaphore(REQUESTS_MAX)
        self.waiting_claims = asyncio.Semaphore(WAITING_CLAIMS_MAX)
        #: Running calls that could share a request, and those of them that do.
        self.shareable = self.shared = 0
        #: The groups of this turn of the event loop.
        self.open: dict[Target, Group] = {}
        #: The event loop has only weak references to its tasks.
        self.senders: set[asyncio.Task[None]] = set()
        self.lifetime = self._close_with_loop()

    async def _close_with_loop(self) -> AsyncGenerator[None, None]:
        """An event loop finalizes async generators when it shuts down; it has no other hook for that."""
        try:
            yield
        finally:
            for connections in self.idle.values():
                for _, writer, _ in connections:
                    writer.transport.abort()
            self.idle.clear()


class _Deadlines:
    """Wakes each call of a group at its deadline, with one timer."""

    def __init__(self, group: Group) -> None:
        self._group = group
        self._timer: asyncio.TimerHandle | None = None
        self._expire()

    def _expire(self) -> None:
        now, later = time.monotonic(), []
        for call in self._group.waiting():
            if call.until <= now:
                call.wake()
            else:
                later.append(call.until)
        if later:
            self._timer = asyncio.get_running_loop().call_later(min(later) - now, self._expire)

    def cancel(self) -> None:
        if self._timer:
            self._timer.cancel()


class AsyncTransport:
    """Sends one attempt of a command. Node choice, credentials and error mapping are the blocking transport's."""

    def __init__(self, shared: Transport) -> None:
        self._shared = shared
        self._pools: dict[asyncio.AbstractEventLoop, _Pool] = {}

    async def post(self, path: str, body: Mapping[str, Any], until: float, give_up: float) -> dict[str, Any]:
        """`until` ends this attempt and `give_up` the whole call. Time in the local queue counts only for the call."""
        pool = self._pools.get(asyncio.get_running_loop()) or await self._new_pool()
        node, headers, data = request = self._request(path, body)
        may_share = self._shared.share_requests and is_shareable(path, body) and node.sharing.takes(data)
        pool.shareable += may_share
        try:
            if may_share and pool.shareable > 1 and pool.shared < SHARED_CALLS_MAX:
                if reply := await self._share(pool, path, request, until):
                    return self._shared.interpret(node, *reply)
            return await self._post_alone(pool, path, body, request, until, give_up)
        except Refused as error:
            if not self._shared.token_was_replaced(error, headers):
                raise
        finally:
            pool.shareable -= may_share
        return await self.post(path, body, until, give_up)

    def _request(self, path: str, body: Mapping[str, Any]) -> Request:
        return self._shared.nodes.current(), *self._shared.encode(path, body)

    async def _post_alone(
        self, pool: _Pool, path: str, body: Mapping[str, Any], request: Request, until: float, give_up: float
    ) -> dict[str, Any]:
        is_callers_wait = body.get("wait_ms") and path != "/v1/due"  # The worker must not queue behind those.
        slots = pool.waiting_claims if is_callers_wait else pool.claims if path == "/v1/claim" else pool.requests
        if is_queued := slots.locked():
            queued_at = time.monotonic()
            try:
                # Some time is kept for the request, so that a local queue is not taken for a slow node.
                await asyncio.wait_for(slots.acquire(), (give_up - queued_at) * 0.9)
            except TimeoutError:
                raise Unreachable(
                    self._shared.nodes.current().endpoint, "too many concurrent calls in this client"
                ) from None
            queued_s = time.monotonic() - queued_at
            until = min(until + queued_s, give_up)
            if body.get("wait_ms"):
                body = {**body, "wait_ms": max(0, body["wait_ms"] - int(queued_s * 1000))}
        else:
            await slots.acquire()
        try:
            # The leader, the token and the wait may have changed in the queue.
            node, _, _ = request = self._request(path, body) if is_queued else request
            connection = await self._connection(pool, node, until)
            return self._shared.interpret(node, *await self._exchange(pool, connection, path, request, until))
        finally:
            slots.release()

    async def _share(self, pool: _Pool, path: str, request: Request, until: float) -> Reply | None:
        node, headers, data = request
        waiter: asyncio.Future[None] = asyncio.Future()
        call, target = Call(path, headers, data, until, waiter), target_of(node, headers)
        group = pool.open.get(target)
        if group is None or not group.add(call):
            group = pool.open[target] = Group(self._shared.nodes, node, headers, call)
            contextvars.Context().run(self._start, pool, target, group)
        pool.shared += 1
        try:
            await waiter
        except asyncio.CancelledError as error:
            call.interrupted_by(error)
            group.abort_if_unwanted()
            raise
        finally:
            pool.shared -= 1
        return group.reply_to(call)

    def _start(self, pool: _Pool, target: Target, group: Group) -> None:
        """Sends the group in the next turn of the event loop."""

        def close() -> None:
            if pool.open.get(target) is group:
                del pool.open[target]

        async def send() -> None:
            close()
            if len(calls := group.waiting()) > 1:
                await self._send_group(pool, group, max(call.until for call in calls))
            group.wake()

        def finish(task: asyncio.Task[None]) -> None:
            pool.senders.discard(task)
            # An application that cancels all tasks may do so before this one's first step.
            if error := asyncio.CancelledError() if task.cancelled() else task.exception():
                close()
                group.fail(error)
                group.wake()

        # Not create_task: an eager task factory would start it before another call has joined.
        task = asyncio.Task(send(), name="semel-calls")
        pool.senders.add(task)
        task.add_done_callback(finish)

    async def _send_group(self, pool: _Pool, group: Group, until: float) -> None:
        timer, task = _Deadlines(group), asyncio.current_task()
        try:
            connection = await self._connection(pool, group.node, until)
            if data := group.take_body():
                # Not while connecting: a node that is unreachable has to be found out.
                group.abort = task.cancel if task else None
                group.receive(*await self._exchange(pool, connection, PATH, (group.node, group.headers, data), until))
            else:
                connection[1].transport.abort()
        finally:
            group.abort = None
            timer.cancel()

    async def close(self) -> None:
        pool = self._pools.pop(asyncio.get_running_loop(), None)
        if pool is not None:
            await pool.lifetime.aclose()

    async def _new_pool(self) -> _Pool:
        for other in list(self._pools):
            if other.is_closed():
                self._pools.pop(other, None)
        pool = self._pools[asyncio.get_running_loop()] = _Pool()
        await pool.lifetime.asend(None)
        return pool

    async def _exchange(
        self, pool: _Pool, connection: Connection, path: str, request: Request, until: float
    ) -> tuple[int, dict[str, str], bytes]:
        (reader, writer), (node, headers, data), started = connection, request, time.monotonic()
        headers = {**headers, "host": node.endpoint.partition("://")[2], "content-length": str(len(data))}
        head = "".join([f"POST {path} HTTP/1.1\r\n", *(f"{name}: {value}\r\n" for name, value in headers.items())])
        timer = asyncio.get_running_loop().call_later(until - time.monotonic(), reader.set_exception, TimeoutError())
        reusable = False
        try:
            writer.write(head.encode() + b"\r\n" + data)
            status, headers, data = await read_response(reader)
            reusable = "close" not in headers.get("connection", "").lower()
        except (OSError, EOFError, ValueError, asyncio.LimitOverrunError) as error:
            self._shared.nodes.failed(node)
            if isinstance(error, TimeoutError):
                raise TimedOut(time.monotonic() - started) from None
            raise Lost(node.endpoint, "connection closed" if isinstance(error, EOFError) else str(error)) from error
        finally:
            timer.cancel()
            if reusable and len(pool.idle[node]) < 2 * REQUESTS_MAX:
                pool.idle[node].append((reader, writer, time.monotonic()))
            else:
                writer.transport.abort()
        node.sharing.observe(status, headers)
        return status, headers, data

    async def _connection(self, pool: _Pool, node: Node, until: float) -> Connection:
        while pool.idle[node]:
            reader, writer, since = pool.idle[node].pop()
            if time.monotonic() - since < IDLE_S_MAX and not reader.at_eof() and reader.exception() is None:
                return reader, writer
            writer.transport.abort()
        tls = self._shared._tls.current() if self._shared._tls and node.scheme == "https" else None
        try:
            async with asyncio.timeout(min(CONNECT_S, until - time.monotonic())):
                return await asyncio.open_connection(node.host, node.port, ssl=tls)
        except OSError as error:
            self._shared.nodes.unreachable(node)
            reason = "timed out" if isinstance(error, TimeoutError) else str(error) or type(error).__name__
            raise Unreachable(node.endpoint, reason) from error


async def read_response(reader: asyncio.StreamReader) -> tuple[int, dict[str, str], bytes]:
    """The status, headers and body of a response. The reader's own limit of 64 KiB bounds the headers."""
    status = 0
    while status < 200:
        first, *lines = (await reader.readuntil(b"\r\n\r\n"))[:-4].decode("latin-1").split("\r\n")
        if not first.startswith("HTTP/1."):
            raise ValueError("the response is not HTTP")
        status = int(first[9:12])
    headers = {name.lower(): value.strip() for name, _, value in (line.partition(":") for line in lines)}
    if first.startswith("HTTP/1.0"):
        headers["connection"] = "close"
    body = bytearray()

    def bounded(size: int) -> int:
        if len(body) + size > ANSWER_BYTES_MAX:
            raise ValueError(f"the response is larger than {ANSWER_BYTES_MAX} bytes")
        return size

    if "chunked" in headers.get("transfer-encoding", "").lower():
        while size := bounded(int((await reader.readuntil(b"\r\n")).partition(b";")[0], 16)):
            body += await reader.readexactly(size)
            await reader.readexactly(2)
        while await reader.readuntil(b"\r\n") != b"\r\n":
            pass  # Trailers.
    elif "content-length" in headers:
        body += await reader.readexactly(bounded(int(headers["content-length"])))
    elif status not in (204, 304):
        while chunk := await reader.read(1 << 16):
            bounded(len(chunk))
            body += chunk
    return status, headers, bytes(body)
