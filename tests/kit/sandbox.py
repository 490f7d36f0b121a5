"""The processes, ports and files of one test or suite."""

from __future__ import annotations

import json
import os
import pty
import shutil
import signal
import socket
import subprocess
from collections.abc import Callable
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Any, TypeVar
from unittest import SkipTest

from .waiting import WAIT_S, until

ROOT = Path(__file__).resolve().parents[2]
SEMEL = Path(os.environ.get("SEMEL_BIN") or ROOT / "target/debug/semel").resolve()
T = TypeVar("T")


def need(found: T | None, what: str) -> T:
    """Skips the test unless `found` is true. With CI=true it fails instead."""
    if not found:
        raise (AssertionError if os.environ.get("CI") == "true" else SkipTest)(f"needs {what}")
    return found


def need_tools(*programs: str, root: bool = False) -> None:
    need(not root or os.geteuid() == 0, "root")
    for program in programs:
        need(shutil.which(program), program)


class Process(subprocess.Popen[str]):
    log: Path

    def until(self, probe: Callable[[], T | None], what: str = "") -> T:
        """Like `until`, but fails as soon as the process has exited."""

        def while_running() -> T | None:
            assert self.poll() is None, f"{self.args!r} exited:\n{self.log.read_text(errors='replace')[-3000:]}"
            return probe()

        return until(while_running, what)

    def close(self) -> None:
        """Kills the process, and its process group if it leads one."""
        if self.returncode is None:
            with suppress(ProcessLookupError):
                os.killpg(self.pid, signal.SIGKILL)
            self.kill()
            self.wait()


class Sandbox(ExitStack):
    def __init__(self, directory: Path) -> None:
        super().__init__()
        directory.mkdir(parents=True, exist_ok=True)
        self.dir = directory
        #: Leaves out the developer's own variables, which could point a command at a real cluster or bucket.
        #: Most test clusters have no encryption key and no backup.
        self.env = {"PATH": os.environ["PATH"], "SEMEL_ALLOW_UNENCRYPTED": "true", "SEMEL_NO_BACKUP": "true"}

    def port(self) -> int:
        """Reserves a port on every IP, also while its server is down.

        The system gives the port of a bound socket to no other process, but a server can still listen there.
        """
        holder = self.enter_context(socket.socket())
        holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        holder.bind(("", 0))
        return int(holder.getsockname()[1])

    def address(self) -> str:
        return f"127.0.0.1:{self.port()}"

    def file(self, name: str, text: str) -> Path:
        path = self.dir / name
        path.touch(0o600)
        path.write_text(text)
        return path

    def spawn(self, name: str, *command: object, env: dict[str, str] | None = None, **options: Any) -> Process:
        """Starts a program whose output is appended to NAME.log. `options` go to `Popen`."""
        with (log := self.dir / f"{name}.log").open("a") as output:
            defaults = {"cwd": self.dir, "stdin": subprocess.DEVNULL, "stdout": output, "stderr": subprocess.STDOUT}
            options = {**defaults, **options}
            process = Process(list(map(str, command)), env=self.env | (env or {}), text=True, **options)
        process.log = log
        if "FAKETIME" in self.env | (env or {}):
            # libfaketime leaves these behind when its process is killed.
            for prefix in ("faketime_shm", "sem.faketime_sem"):
                self.callback(Path(f"/dev/shm/{prefix}_{process.pid}").unlink, missing_ok=True)
        self.callback(process.close)
        return process

    def serve(self, port: int, *command: object, **env: str) -> str:
        """Starts a server, which may fork workers, and returns its URL once it accepts connections."""
        process = self.spawn(str(port), *command, env=env, start_new_session=True)
        process.until(lambda: socket.create_connection(("127.0.0.1", port)), f"{command[0]} to listen").close()
        return f"http://127.0.0.1:{port}"

    def log(self, url: str) -> str:
        """The output of a server that `serve` started."""
        return (self.dir / f"{url.rpartition(':')[2]}.log").read_text()

    def run(
        self, *arguments: object, status: int | None = 0, binary: Path | str = SEMEL, **env: str
    ) -> subprocess.CompletedProcess[str]:
        """Runs `semel` to its end, and checks its exit status unless `status` is None."""
        command, env = list(map(str, [binary, *arguments])), self.env | env
        done = subprocess.run(
            command, cwd=self.dir, env=env, input="", capture_output=True, text=True, timeout=5 * WAIT_S
        )
        assert status in (None, done.returncode), f"{command} exited with {done.returncode}: {done.stdout}{done.stderr}"
        return done

    def in_terminal(self, *arguments: object) -> str:
        """What `semel` prints to a terminal. It must succeed."""
        reader, terminal = pty.openpty()
        process, output = self.spawn("terminal", SEMEL, *arguments, stdout=terminal, stderr=subprocess.DEVNULL), b""
        os.close(terminal)
        # Linux reports the end of the output as an error.
        with open(reader, "rb", buffering=0) as screen, suppress(OSError):
            while chunk := screen.read(65536):
                output += chunk
        assert process.wait(WAIT_S) == 0, output
        return output.decode().replace("\r\n", "\n")

    def json(self, *arguments: object, **options: Any) -> Any:
        return json.loads(self.run(*arguments, "--json", **options).stdout)
