"""Child processes that can be killed, paused and restarted on the same port."""

import asyncio
import os
import signal
import socket
import subprocess
import time
from collections.abc import Awaitable, Callable
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import TypeVar

import aiohttp

from .timing import STALL_S

T = TypeVar("T")
#: Without the settings that would point a process at another cluster.
ENVIRONMENT = {name: value for name, value in os.environ.items() if not name.startswith("SEMEL_")}


class Failure(Exception):
    """The run cannot continue."""


async def until(what: str, probe: Callable[[], Awaitable[T | None]]) -> T:
    deadline = time.monotonic() + STALL_S
    while time.monotonic() < deadline:
        with suppress(OSError, aiohttp.ClientError):
            if found := await probe():
                return found
        await asyncio.sleep(0.1)
    raise Failure(f"waited {STALL_S} s for {what}")


class Process:
    def __init__(self, log: Path, port: int, command: list[str], variables: dict[str, str]) -> None:
        self.url = f"http://127.0.0.1:{port}"
        self._log = log
        self._port = port
        self._command = command
        self._environment = {**ENVIRONMENT, **variables}
        self._child: subprocess.Popen[bytes] | None = None

    async def start(self) -> None:
        with self._log.open("ab") as log:
            self._child = subprocess.Popen(
                self._command, env=self._environment, stdout=log, stderr=log, process_group=0
            )
        await until(f"{self._log.stem} to listen", self._listens)

    def kill(self) -> None:
        if self._child:
            with suppress(ProcessLookupError):
                os.killpg(self._child.pid, signal.SIGKILL)
            self._child.wait()
            self._child = None

    async def crash(self, seconds: float) -> None:
        self.kill()
        await asyncio.sleep(seconds)
        await self.start()

    async def pause(self, seconds: float) -> None:
        assert self._child, "faults are injected one at a time"
        os.killpg(self._child.pid, signal.SIGSTOP)
        await asyncio.sleep(seconds)
        os.killpg(self._child.pid, signal.SIGCONT)

    def check(self) -> None:
        if self._child and self._child.poll() is not None:
            raise Failure(f"{self._log.stem} exited by itself:\n{self._log.read_text()[-2000:]}")

    async def _listens(self) -> bool:
        _, writer = await asyncio.open_connection("127.0.0.1", self._port)
        writer.close()
        return True


class PreforkServer(Process):
    """See `shop.serve`. A crash kills the worker."""

    def __init__(self, log: Path, port: int, command: list[str], variables: dict[str, str]) -> None:
        self._pid_file = log.with_suffix(".pid")
        super().__init__(log, port, command, variables | {"PORT": str(port), "WORKER_PID_FILE": str(self._pid_file)})

    async def crash(self, seconds: float) -> None:
        await self.replace_worker(signal.SIGKILL)

    async def replace_worker(self, how: signal.Signals) -> None:
        worker = int(self._pid_file.read_text())
        self._pid_file.unlink()
        os.kill(worker, how)
        await until("a new worker", self._listens)

    async def _listens(self) -> bool:
        return bool(self._pid_file.read_text())


class Processes(ExitStack):
    def __init__(self, directory: Path) -> None:
        super().__init__()
        directory.mkdir()
        self.directory = directory
        self._all: list[Process] = []

    def port(self) -> int:
        """Reserves a port, also while its server is down, with a socket that is bound but not listening."""
        reserved = self.enter_context(socket.socket())
        reserved.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        reserved.bind(("127.0.0.1", 0))
        return int(reserved.getsockname()[1])

    def file(self, name: str, text: str) -> Path:
        path = self.directory / name
        path.touch(0o600)
        path.write_text(text)
        return path

    async def start(
        self, name: str, port: int, command: list[str], variables: dict[str, str], kind: type[Process] = Process
    ) -> Process:
        process = kind(self.directory / f"{name}.log", port, command, variables)
        self._all.append(process)
        self.callback(process.kill)
        await process.start()
        return process

    def check(self) -> None:
        for process in self._all:
            process.check()
