"""The last release's proxy and Python middleware, which share their keys with today's during a deploy."""

from __future__ import annotations

import json

from kit import Node
from kit.releases import COMMITS, extract_release, release_binary

from .entries import Application, Entry, Proxy

VERSION = [*COMMITS][-1]
#: One middleware, and one adapter that claims after authentication. Python's need no build.
ENTRIES = ("fastapi", "fastapi-route")


class LastRelease:
    def __init__(self, node: Node, proxy: Entry) -> None:
        self._node, self._binary = node, release_binary(VERSION)
        directory = extract_release(VERSION, node.box.dir / VERSION, "clients/python") / "clients/python"
        run = json.loads((directory / "conformance-http.json").read_bytes())["run"]
        self.adapters = Application(f"python-{VERSION}", directory, run, {name: {} for name in ENTRIES}).start(node)
        for entry in self.adapters:
            entry.name += f"@{VERSION}"
        # A proxy's `url` and `effects` are those of its upstream.
        self.proxy = Proxy(f"proxy@{VERSION}", node, proxy, self._binary)
        for entry in (self.proxy, *self.adapters):
            entry.is_old = True

    def proxy_before(self, entry: Entry) -> Proxy:
        return Proxy(f"{self.proxy.name}+{entry.name}", self._node, entry, self._binary)
