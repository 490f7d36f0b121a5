"""Backups and restores, for these tests and benches/backup.py."""

from __future__ import annotations

import base64
import json
import subprocess
from collections.abc import Iterable
from typing import Any

import kit

SEAL = '[seal]\nkey_file = "seal.keys"\n'


class Site:
    """Clusters that share a working directory and an S3 server."""

    def __init__(self, box: kit.Sandbox, s3_port: int) -> None:
        self.box, self.root = box, box.dir
        self.nodes: list[Node] = []
        (box.dir / "tmp").mkdir()
        box.env.update(kit.s3_variables(s3_port), TMPDIR=str(box.dir / "tmp"))
        box.env["AWS_SECRET_ACCESS_KEY"] += "\n"
        kit.write_tokens(box, "acme", "late", "gone", permissions="claim administer")

    def close(self) -> None:
        for node in self.nodes:
            node.kill()

    def run(self, line: str, status: int | None = 0, **env: Any) -> subprocess.CompletedProcess[str]:
        done = self.box.run(*line.split(), status=status, **env)
        if kit.S3_SECRET in done.stdout + done.stderr:
            raise RuntimeError(f"semel {line} printed the secret")
        return done

    def cluster(self, config: str = "", size: int = 1, form: str = "cluster init") -> list[Node]:
        return kit.form([Node(self, number + 1, config).start() for number in range(size)], form)

    def restore(self, arguments: str, config: str = "", wait: bool = True) -> Node:
        node = Node(self, 1, config)
        self.run(f"restore {arguments} --data-dir {node.name}")
        return node.start().wait_ready() if wait else node.start()


class Node(kit.Node):
    def __init__(self, site: Site, node_id: int, config: str) -> None:
        super().__init__(site.box, node_id, config, name=f"node-{len(site.nodes)}", wal_segment_bytes=8 << 20)
        self.site = site
        site.nodes.append(self)

    def run(self, line: str, status: int | None = 0, **env: str) -> subprocess.CompletedProcess[str]:
        return self.site.run(" ".join([line, *self.admin_flags()]), status, **env)

    def answers(self, keys: Iterable[str], tenant: str = "acme") -> list[str]:
        found = []
        for key in keys:
            answer = self.call("claim", key, tenant, request={})
            found.append(answer.get("answer") or answer["code"])
            if found[-1] == "completed":
                assert base64.b64decode(answer["outcome"]["body"]).startswith(f"receipt-{key}".encode())
        return found


def backup_config(url: str, **settings: str | int) -> str:
    return "[backup]\n" + "".join(f"{key} = {json.dumps(value)}\n" for key, value in {"url": url, **settings}.items())


def purge_log(node: Node, prefix: str) -> int:
    """Writes until the node has purged everything that is in its log now."""
    applied = node.metric("semel_applied_index")
    node.run("cluster snapshot")
    position = [node.complete(f"{prefix}-{i}") for i in range(70)][-1]
    node.run("cluster snapshot")
    kit.until(lambda: node.metric("semel_purged_index") >= applied, "the purge")
    return position


def backed_up(site: Site, source: str, position: int = 0) -> Any:
    """Waits until `semel verify` finds the position in the backup, and returns its report."""

    def report() -> Any:
        found = json.loads(site.run(f"verify {source}").stdout)
        return int(found["position"]) >= position and found

    return kit.until(report, f"position {position} in the backup", tolerate=AssertionError)
