"""What an operator has after `semel setup`."""

import json
import re
import shutil
import socket
import sys
from datetime import datetime
from functools import partial
from pathlib import Path
from typing import Any

import kit
from kit import until


class Cluster:
    """Nodes from the files of `semel setup`. Only their ports and data directories are changed."""

    def __init__(self, box: kit.Sandbox, size: int = 3) -> None:
        self.box, self.dir = box, box.dir / "semel-cluster"
        self._numbers = range(1, size + 1)
        for name in ("bin", "backups/log", "backups/ring"):
            (box.dir / name).mkdir(parents=True)
        (box.dir / "backups/log/semel-backup").touch()
        (box.dir / "bin/semel").symlink_to(kit.SEMEL)
        box.env["PATH"] = f"{box.dir}/bin:{box.env['PATH']}"
        hosts = "--hosts=" + ",".join(f"127.0.0.{number}" for number in self._numbers)
        box.run("setup", hosts, "--backup=/var/backups/semel/log", "--keyring=/var/backups/semel/ring")
        ports = {f":{port}": f":{box.port()}" for port in (7171, 7172, 7173)}
        for pattern in ("node-*/semel.toml", "admin.env", "init", "restore", "app/app.env"):
            for path in self.dir.glob(pattern):
                text = re.sub(r":717\d", lambda port: ports[port[0]], path.read_text())
                text = text.replace("/var/lib/semel", f"{box.dir}/data/{path.parent.name}")
                path.write_text(text.replace("/var/backups/semel", f"{box.dir}/backups"))
        self._admin_port = int(ports[":7173"][1:])
        self.start_empty()
        self.shell("sh semel-cluster/init")

    def start_empty(self) -> None:
        self._nodes = []
        for number in self._numbers:
            config = f"--config={self.dir}/node-{number}/semel.toml"
            # Linux shares the CPU among process sessions, so a busy machine does not starve the heartbeats.
            self._nodes.append(
                node := self.box.spawn(f"node-{number}", kit.SEMEL, "serve", config, start_new_session=True)
            )
            node.until(partial(socket.create_connection, (f"127.0.0.{number}", self._admin_port))).close()

    def destroy(self) -> None:
        for node in self._nodes:
            node.close()
        shutil.rmtree(self.box.dir / "data")

    def shell(self, line: str) -> str:
        return self.box.run("-c", f"source semel-cluster/admin.env; {line}", binary="bash").stdout

    def start_application(self, program: str, *arguments: str) -> str:
        """Runs a program of this directory with a copy of `app`, and returns its URL."""
        shutil.copytree(self.dir / "app", self.box.dir / "app")
        lines = (self.box.dir / "app/app.env").read_text().splitlines()
        env = dict(line.split("=", 1) for line in lines if not line.startswith("#"))
        command = [sys.executable, Path(__file__).with_name(program), port := self.box.port(), *arguments]
        return self.box.serve(port, *command, PYTHONPATH=f"{kit.ROOT}/clients/python/src", **env)

    def held(self) -> list[Any]:
        return list(json.loads(self.shell("semel list --state indeterminate --page-size 1000 --json"))["records"])

    def wait_for_backup(self, moment: datetime) -> None:
        def has_arrived() -> bool:
            newest = json.loads(self.box.run("verify", "backups/log").stdout)["cluster_time"]
            return datetime.fromisoformat(newest) > moment

        until(has_arrived, "the backup", tolerate=AssertionError)
