"""How a command gets to a node and back: connections that are kept, which node is talked to, whose answers are believed."""

from __future__ import annotations

import contextlib
import functools
import http.client
import json
import os
import select
import socket
import threading
import time
from typing import Any, Callable, Dict, Iterator, Mapping, Optional, Tuple, Union

from ..errors import ClusterChanged, ConfigurationError, Lost, ProtocolError, Refused, SemelError, TimedOut, Unreachable
from ..errors import refused as refusal_of
from .cancellation import Cancellation
from .cluster import EXPECT_CLUSTER, Cluster
from .connections import Connection, TlsConnection
from .groups import Group
from .nodes import Node, Nodes
from .settings import Tls, Token
from .sharing import Reply, is_shareable
from .thread_sharing import ThreadSharing

CONNECT_S = 3.0
#: Connections that are kept for one node while nobody uses them.
IDLE_CONNECTIONS_MAX = 128
#: A connection that was idle for longer is not used again: the node ends it after a few minutes by itself.
IDLE_S_MAX = 60.0
ANSWER_BYTES_MAX = 32 << 20
CLUSTER_ID = "semel-cluster-id"
LINEAGE = "semel-lineage"

_to_json = json.JSONEncoder(ensure_ascii=False, allow_nan=False, separators=(",", ":")).encode
#: The feature level whose rules this SDK relies on.
NEEDS_LEVEL = 8


def _with_level(path: str, body: Mapping[str, Any]) -> Mapping[str, Any]:
    """Makes an older node refuse each claim. The member comes first: a node names only one unknown member."""
    if path == "/v1/claim":
        return {"needs_level": NEEDS_LEVEL, **body}
    if path == "/v1/batch":
        items = [{verb: _with_level(f"/v1/{verb}", one) for verb, one in item.items()} for item in body["items"]]
        return {**body, "items": items}
    return body


class Transport:
    """One try of one command."""

    def __init__(
        self,
        nodes: Nodes,
        cluster: Cluster,
        token: Optional[str],
        tls: Optional[Tls],
        trace: Callable[[], Dict[str, str]],
        share_requests: bool,
    ) -> None:
        self.share_requests = share_requests
        self._sharing = ThreadSharing(self)
        self.nodes = nodes
        self.cluster = cluster
        self._trace = trace
        self._tls = tls
        self._lock = threading.Lock()
        self._pid = os.getpid()
        self._headers: Dict[str, str] = {"content-type": "application/json", "accept": "application/json"}
        self._token = None if token is None else Token(token)

    def _authorized(self) -> Dict[str, str]:
        if self._token is None:
            return {**self._headers, **self._trace()}
        return {**self._headers, **self._trace(), "authorization": f"Bearer {self._token.current()}"}

    def encode(self, path: str, body: Mapping[str, Any]) -> Tuple[Dict[str, str], bytes]:
        """The headers and body of a request."""
        headers = self._authorized()
        if self.nodes.asks_for_leader():
            headers["semel-no-forward"] = "1"
        if expectation := self.cluster.expectation:
            headers[EXPECT_CLUSTER] = expectation
        return headers, _to_json(_with_level(path, body)).encode("utf-8")

    def post(self, path: str, body: Mapping[str, Any], until: float) -> Dict[str, Any]:
        """One try: the answer, or why there is none."""
        headers, text = self.encode(path, body)
        node = self.nodes.current()
        send = self._sharing.send if self.share_requests and is_shareable(path, body) else self.send_alone
        try:
            return self.interpret(node, *send(node, path, headers, text, until))
        except Refused as error:
            if not self.token_was_replaced(error, headers):
                raise
        return self.post(path, body, until)

    def post_until_cancelled(
        self, path: str, body: Mapping[str, Any], until: float, cancellation: Cancellation
    ) -> Dict[str, Any]:
        """One try, on a connection that it shares with nothing."""
        (headers, text), node = self.encode(path, body), self.nodes.current()
        connection = self._connection(node, until)
        return self.interpret(node, *self.exchange(node, connection, path, headers, text, until, cancellation))

    def token_was_replaced(self, error: Refused, sent: Mapping[str, str]) -> bool:
        """Whether a call was refused for a token that was rotated while the call was under way."""
        return error.code == "unauthenticated" and self._authorized().get("authorization") != sent.get("authorization")

    def send_alone(self, node: Node, path: str, headers: Mapping[str, str], text: bytes, until: float) -> Reply:
        return self.exchange(node, self._connection(node, until), path, headers, text, until)

    def exchange(
        self,
        node: Node,
        connection: http.client.HTTPConnection,
        path: str,
        headers: Mapping[str, str],
        text: bytes,
        until: float,
        group: Union[Group, Cancellation, None] = None,
    ) -> Tuple[int, Dict[str, str], bytes]:
        """One request and its response. The last caller to leave `group` aborts it."""
        started = time.monotonic()
        try:
            self._limit(connection, until)
            connection.request("POST", path, text, headers)
            if group:
                # Not before the request is written: `shutdown` takes TLS off a socket.
                group.abort = functools.partial(_shut_down, connection.sock)
                group.abort_if_unwanted()
            response = connection.getresponse()
            data = self._read(connection, response, until)
        except (socket.timeout, TimeoutError):
            connection.close()
            self.nodes.failed(node)
            raise TimedOut(time.monotonic() - started) from None
        except (OSError, http.client.HTTPException) as error:
            connection.close()
            if not group or group.waiting():
                self.nodes.failed(node)
            raise Lost(node.endpoint, str(error) or type(error).__name__) from error
        except BaseException:
            # Interrupted in between: whatever comes over it later is nobody's answer.
            connection.close()
            raise
        finally:
            if group:
                group.abort = None
        # If nobody waits, another thread may be about to shut the socket down.
        if response.will_close or (group and not group.waiting()):
            connection.close()
        else:
            self._keep(node, connection)
        received = {name.lower(): value for name, value in response.headers.raw_items()}
        node.sharing.observe(response.status, received)
        return response.status, received, data

    def stream(self, path: str, headers: Mapping[str, str], idle_s: float) -> Iterator[bytes]:
        """The lines of an answer that goes on, over a connection of its own."""
        node = self.nodes.current()
        connection = self._connect(node, time.monotonic() + CONNECT_S)
        try:
            assert connection.sock is not None
            connection.sock.settimeout(idle_s)
            try:
                connection.request("GET", path, headers={**self._authorized(), **headers, "accept": "text/event-stream"})
                response = connection.getresponse()
                if response.status != 200:
                    self.interpret(node, response.status, response.headers, response.read(ANSWER_BYTES_MAX))
                    raise ProtocolError(f"{node.endpoint} answered HTTP {response.status}")
                self._check_cluster(node, response.status, response.headers)
                while True:
                    line = response.readline(ANSWER_BYTES_MAX)
                    if not line:
                        return
                    yield line
            except (OSError, http.client.HTTPException) as error:
                self.nodes.failed(node)
                raise Lost(node.endpoint, str(error) or type(error).__name__) from error
        finally:
            connection.close()

    def close(self) -> None:
        """Ends what is kept."""
        self.nodes.drop_idle()

    def _connection(self, node: Node, until: float) -> http.client.HTTPConnection:
        if os.getpid() != self._pid:
            # After a fork the parent's connections are the parent's alone: closing them here ends nothing there.
            self.nodes.drop_idle()
            self._pid = os.getpid()
        while kept := node.take_idle():
            connection, since = kept
            if time.monotonic() - since < IDLE_S_MAX and _is_quiet(connection):
                return connection
            connection.close()
        return self._connect(node, until)

    def _connect(self, node: Node, until: float) -> http.client.HTTPConnection:
        timeout = max(0.001, min(CONNECT_S, until - time.monotonic()))
        if node.scheme == "https":
            assert self._tls is not None
            connection: http.client.HTTPConnection = TlsConnection(
                node.host, node.port, timeout=timeout, context=self._tls.current()
            )
        else:
            connection = Connection(node.host, node.port, timeout=timeout)
        try:
            connection.connect()
            assert connection.sock is not None
            connection.sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        except (OSError, http.client.HTTPException) as error:
            connection.close()
            self.nodes.unreachable(node)
            raise Unreachable(node.endpoint, str(error) or type(error).__name__) from error
        return connection

    def _keep(self, node: Node, connection: http.client.HTTPConnection) -> None:
        with self._lock:
            if len(node.idle) < IDLE_CONNECTIONS_MAX:
                node.idle.append((connection, time.monotonic()))
                return
        connection.close()

    @staticmethod
    def _limit(connection: http.client.HTTPConnection, until: float) -> None:
        left = until - time.monotonic()
        if left <= 0:
            raise TimeoutError
        if connection.sock is not None:
            connection.sock.settimeout(left)

    def _read(
        self, connection: http.client.HTTPConnection, response: http.client.HTTPResponse, until: float
    ) -> bytes:
        data = bytearray()
        while True:
            self._limit(connection, until)
            more = response.read(1 << 16)
            if not more:
                # It is silent about a body that broke off.
                if response.length:
                    raise http.client.IncompleteRead(bytes(data), response.length)
                return bytes(data)
            data += more
            if len(data) > ANSWER_BYTES_MAX:
                raise http.client.HTTPException(f"the response is larger than {ANSWER_BYTES_MAX} bytes")
            if response.length == 0:
                return bytes(data)

    def _check_cluster(self, node: Node, status: int, headers: Any) -> None:
        try:
            self.cluster.check(headers.get(CLUSTER_ID), headers.get(LINEAGE), status == 200)
        except ClusterChanged as error:
            if error.retryable:
                self.nodes.failed(node)
            raise

    def interpret(self, node: Node, status: int, headers: Any, data: Union[bytes, Dict[str, Any]]) -> Dict[str, Any]:
        self._check_cluster(node, status, headers)
        try:
            answer = data if isinstance(data, dict) else json.loads(data.decode())
        except ValueError:
            answer = None
        if status == 200 and isinstance(answer, dict):
            return answer
        if isinstance(answer, dict) and isinstance(answer.get("code"), str) and "effect" in answer:
            error: SemelError = refusal_of(answer)
            leader = error.leader if isinstance(error, Refused) else None
            if leader is not None:
                self.nodes.follow(leader)
            elif error.code == "unavailable":
                self.nodes.failed(node)
            raise error
        # Something in between. Its 404 says nothing of a record, its 502 nothing of the command.
        if status in (401, 403):
            code = "unauthenticated" if status == 401 else "forbidden"
            raise Refused({"code": code, "detail": f"HTTP {status} from a proxy or load balancer", "effect": "none"})
        if status >= 500 or status in (408, 429):
            self.nodes.failed(node)
            raise Lost(node.endpoint, f"HTTP {status} from a proxy or load balancer")
        if status == 413:
            detail = f"a proxy at {node.endpoint} answered HTTP 413; raise its limit on request bodies"
            raise Refused({"code": "request_too_large", "detail": detail, "effect": "none"})
        raise ProtocolError(f"{node.endpoint} answered HTTP {status} without a Semel response; check the endpoint")


def _shut_down(sock: socket.socket) -> None:
    """Unlike `close`, this wakes a thread that reads from the socket."""
    with contextlib.suppress(OSError):
        sock.shutdown(socket.SHUT_RDWR)


def _is_quiet(connection: http.client.HTTPConnection) -> bool:
    """Whether a kept connection is there and has nothing to say: one that was ended by the other side is readable."""
    if connection.sock is None:
        return False
    try:
        if hasattr(select, "poll"):
            poll = select.poll()
            poll.register(connection.sock, select.POLLIN)
            return not poll.poll(0)
        return not select.select([connection.sock], [], [], 0)[0]
    except (OSError, ValueError):
        return False
