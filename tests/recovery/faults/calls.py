"""The Python SDK and the operator's commands, against one node."""

import hashlib
import json
import sys
from typing import Any

from kit import ROOT, Node, Sandbox, form, token, until, write_tokens

sys.path.insert(0, str(ROOT / "clients/python/src"))
import semel  # noqa: E402

#: The arguments that name the call, for the SDK and for a command.
CALL = {"key": "cart-7", "principal": "ann"}
NAME = ["checkout", "cart-7", f"--principal={hashlib.sha256(b'ann').hexdigest()}"]


def connect(node: Node) -> semel.Client:
    client = semel.Client(node.url, token=token("acme"), follow_restores=True, drain_timeout_s=0)
    node.box.callback(client.close)
    return client


def tenant_flags(node: Node) -> list[str]:
    return [f"--endpoint={node.url}", f"--token={token('acme')}"]


def needing_a_person(node: Node) -> list[Any]:
    return list(node.box.json("list", "--needs-person", *tenant_flags(node))["records"])


def backed_up(node: Node, key: str) -> Any:
    """Completes the key, and waits until the backup in the directory `log` has it."""

    def report() -> Any:
        found = json.loads(node.box.run("verify", "log").stdout)
        return int(found["position"]) >= position and found

    position = node.complete(key)
    return until(report, "the backup", tolerate=AssertionError)


def start(box: Sandbox, config: str = "", **env: str) -> Node:
    """A node at the newest feature level, whose tenant may run a worker."""
    write_tokens(box, "acme", permissions="claim finish reconcile read_outcomes administer")
    [node] = form([Node(box, 1, config).start(**env)])
    node.complete("first", on_failure="retry")  # The option waits for the feature level to rise.
    return node
