"""The nodes that a client knows, and the choice of the one that gets the next call."""

from __future__ import annotations

import http.client
import ipaddress
import threading
import time
from urllib.parse import urlsplit

from ..errors import ConfigurationError
from .settings import Tls
from .sharing import Support

ENDPOINTS_MAX = 32
#: How long the client is content with any node after the leader could not be reached from where it is.
LEADER_UNREACHABLE_S = 300.0
#: The same after a node has fallen silent.
ELECTION_S = 5.0


def is_loopback(host: str) -> bool:
    """Whether a host is this machine: an address literal, or `localhost`."""
    if host.lower() == "localhost":
        return True
    try:
        return ipaddress.ip_address(host).is_loopback
    except ValueError:
        return False


class Node:
    """A node, by its address for clients."""

    def __init__(self, scheme: str, host: str, port: int, told: bool) -> None:
        self.scheme = scheme
        self.host = host
        self.port = port
        #: Whether another node told its address.
        self.told = told
        shown = f"[{host}]" if ":" in host else host
        self.endpoint = f"{scheme}://{shown}:{port}"
        self.idle: list[tuple[http.client.HTTPConnection, float]] = []
        self.sharing = Support()

    def take_idle(self) -> tuple[http.client.HTTPConnection, float] | None:
        """Takes no lock: under gevent, polling or closing a socket while holding a native lock would deadlock."""
        try:
            return self.idle.pop()
        except IndexError:
            return None


class Nodes:
    """The nodes that a client knows, and the one that it talks to now."""

    def __init__(self, endpoints: list[str], plaintext_anywhere: bool, tls: Tls | None) -> None:
        self._plaintext_anywhere = plaintext_anywhere
        self._tls = tls
        self._lock = threading.Lock()
        self._nodes = [self._parse(endpoint, told=False) for endpoint in endpoints]
        self._current = 0
        self._leader_unreachable_until = 0.0
        if not 0 < len(self._nodes) <= ENDPOINTS_MAX:
            raise ConfigurationError(f"endpoint: give 1 to {ENDPOINTS_MAX} addresses, such as http://127.0.0.1:7171")

    def _parse(self, endpoint: str, told: bool) -> Node:
        text = endpoint.strip()
        try:
            parts = urlsplit(text if "://" in text else f"http://{text}")
            host, port = parts.hostname, parts.port
        except ValueError:
            host, port, parts = None, None, None
        if (
            parts is None
            or not host
            or parts.path not in ("", "/")
            or parts.query
            or parts.fragment
            or "@" in parts.netloc
        ):
            raise ConfigurationError(f"endpoint: {text!r} is not a valid address; use the form http://127.0.0.1:7171")
        if parts.scheme == "http":
            if not self._plaintext_anywhere and not is_loopback(host):
                raise ConfigurationError(
                    f"endpoint: refusing plain HTTP to {host} with a token or TLS configured; "
                    "use https://, or insecure_plaintext=True"
                )
        elif parts.scheme == "https":
            if self._tls is None:
                raise ConfigurationError(
                    f"endpoint: {text!r} uses TLS, but the client was created with http:// endpoints"
                )
        else:
            raise ConfigurationError(f"endpoint: {text!r} must start with http:// or https://")
        return Node(parts.scheme, host, port or (443 if parts.scheme == "https" else 80), told)

    def __len__(self) -> int:
        return len(self._nodes)

    def current(self) -> Node:
        with self._lock:
            return self._nodes[self._current]

    def failed(self, node: Node) -> None:
        """This node failed: the next one is talked to, unless somebody else has moved on already."""
        with self._lock:
            if self._nodes[self._current] is node:
                self._current = (self._current + 1) % len(self._nodes)

    def unreachable(self, node: Node) -> None:
        """No connection to this node came about. Where it is a leader that another node named, its address may be none
        that is reachable from here: then the others are let forward."""
        self.failed(node)
        if node.told:
            with self._lock:
                self._leader_unreachable_until = time.monotonic() + LEADER_UNREACHABLE_S

    def await_election(self) -> None:
        """Lets followers forward for a moment. Until they have elected another, they would name a silent leader."""
        with self._lock:
            self._leader_unreachable_until = max(self._leader_unreachable_until, time.monotonic() + ELECTION_S)

    def asks_for_leader(self) -> bool:
        """Whether a node that doesn't lead is to name the leader instead of forwarding."""
        return time.monotonic() >= self._leader_unreachable_until

    def follow(self, endpoint: str) -> None:
        """A node said that this one leads. An address that the client would not accept is not followed."""
        try:
            leader = self._parse(endpoint, told=True)
        except ConfigurationError:
            with self._lock:
                self._leader_unreachable_until = time.monotonic() + LEADER_UNREACHABLE_S
            return
        with self._lock:
            for at, node in enumerate(self._nodes):
                if node.endpoint == leader.endpoint:
                    self._current = at
                    return
            if len(self._nodes) < ENDPOINTS_MAX:
                self._nodes.append(leader)
                self._current = len(self._nodes) - 1

    def drop_idle(self) -> None:
        for node in list(self._nodes):
            while kept := node.take_idle():
                kept[0].close()
