"""Finds driver programs and speaks the driver protocol with them."""

from __future__ import annotations

import asyncio
import json
import logging
import os
import signal
from collections import defaultdict
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from .cluster import ENVIRONMENT, Cluster, Json
from .waiting import Failure, bounded

DEADLINE_MS = 30_000
STDERR_BYTES_SHOWN = 2000

log = logging.getLogger("conformance")


@dataclass(frozen=True)
class Program:
    sdk: str
    command: list[str]
    directory: Path


def discover(
    root: Path, binary: Path, file: str = "conformance.json", rust: str = "conformance_driver"
) -> dict[str, Program]:
    programs = {"rust": Program("rust", [str(binary.parent / rust)], root)}
    for manifest in sorted(root.glob(f"clients/*/{file}")):
        for name, command in json.loads(manifest.read_bytes()).items():
            programs[name] = Program(manifest.parent.name, command, manifest.parent)
    return programs


def choose(programs: dict[str, Program], names: list[str]) -> dict[str, Program]:
    """The drivers with these names or of these SDKs. Without a name, all."""
    known = sorted({*programs, *(program.sdk for program in programs.values())})
    if unknown := [name for name in names if name not in known]:
        raise ValueError(f"unknown SDK or driver {unknown[0]!r}: choose from {', '.join(known)}")
    return {name: program for name, program in programs.items() if not names or name in names or program.sdk in names}


class Driver:
    def __init__(self, name: str, program: Program, cluster: Cluster, directory: Path) -> None:
        self.name = name
        #: What the driver has declared in its `ready` event.
        self.capabilities: set[str] = set()
        self._program = program
        self._cluster = cluster
        self._stderr = directory / f"{name}.stderr"
        self._deadline_ms = DEADLINE_MS
        self._process: asyncio.subprocess.Process | None = None
        self._reader: asyncio.Task[None] | None = None
        #: Unread events by run id. `ready` has the empty id.
        self._events: defaultdict[str, asyncio.Queue[Json]] = defaultdict(asyncio.Queue)

    async def start(self, deadline_ms: int = DEADLINE_MS) -> None:
        """Starts the program, unless it already runs with this deadline."""
        if self._process is not None and self._deadline_ms == deadline_ms:
            return
        await self.kill()
        self._deadline_ms = deadline_ms
        self._events.clear()
        settings = {
            "SEMEL_ENDPOINT": self._cluster.endpoints,
            "SEMEL_TOKEN": self._cluster.token,
            "CONFORMANCE_DEADLINE_MS": str(deadline_ms),
        }
        try:
            with self._stderr.open("wb") as stderr:
                self._process = await asyncio.create_subprocess_exec(
                    *self._program.command,
                    cwd=self._program.directory,
                    env=ENVIRONMENT | settings,
                    stdin=asyncio.subprocess.PIPE,
                    stdout=asyncio.subprocess.PIPE,
                    stderr=stderr,
                    start_new_session=True,
                )
        except OSError as error:
            raise Failure(str(error)) from error
        assert self._process.stdout is not None
        self._reader = asyncio.create_task(self._read(self._process.stdout))
        self.capabilities = {name for name, value in (await self.event("")).items() if value is True}

    def send(self, command: Json) -> None:
        if self._process is None or self._process.stdin is None:
            raise Failure(f"the {self.name} driver is not running")
        line = json.dumps(command, ensure_ascii=False)
        log.debug("%s → %s", self.name, line)
        self._process.stdin.write(line.encode() + b"\n")

    async def event(self, run_id: str) -> Json:
        """The next event of a run."""
        event = await bounded(f"an event from the {self.name} driver", self._events[run_id].get())
        if "broken" in event:
            raise Failure(f"the {self.name} driver {event['broken']}")
        return event

    def unread(self, run_id: str) -> list[Json]:
        queue = self._events[run_id]
        return [queue.get_nowait() for _ in range(queue.qsize())]

    def stderr(self, last_bytes: int = STDERR_BYTES_SHOWN) -> str:
        return self._stderr.read_bytes()[-last_bytes:].decode(errors="replace")

    def send_signal(self, number: int) -> None:
        """Signals the program's process group, because its command may be a wrapper script."""
        if self._process is not None:
            with suppress(ProcessLookupError):
                os.killpg(self._process.pid, number)

    async def kill(self) -> None:
        if self._process is not None and self._reader is not None:
            self.send_signal(signal.SIGKILL)
            await self._process.wait()
            await self._reader
            self._process = None

    async def _read(self, stdout: asyncio.StreamReader) -> None:
        reason = "exited"
        async for line in stdout:
            log.debug("%s ← %s", self.name, line.decode(errors="replace").rstrip())
            try:
                event = dict(json.loads(line))
            except ValueError, TypeError:
                reason = f"printed a line that is not a JSON object: {line!r}"
                break
            self._events[event.get("id", "")].put_nowait(event)
        for queue in self._events.values():
            queue.put_nowait({"broken": reason})
