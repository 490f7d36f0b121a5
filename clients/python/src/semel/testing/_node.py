"""A `semel dev` process that cannot outlive this one."""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import sysconfig
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from ..errors import ConfigurationError

START_S_MAX = 60.0

# The shell becomes the node. Its child waits on a pipe, which closes even if the test process is killed.
_WATCHED = 'exec 3<&0; (read -r _ <&3; kill -9 $$; rm -rf "$0" || { sleep 1; rm -rf "$0"; }) & exec "$@" </dev/null'


def _binary() -> str:
    named = os.environ.get("SEMEL_BIN", "").strip()
    path = os.pathsep.join([sysconfig.get_path("scripts"), *os.get_exec_path()])
    if found := shutil.which(os.path.expanduser(named or "semel"), path=path):
        return os.path.abspath(found)
    problem = f"SEMEL_BIN: {named!r} is not an executable file" if named else "the semel binary was not found"
    raise ConfigurationError(f"{problem}; put the server binary on the PATH, or set SEMEL_BIN to its path")


@contextmanager
def dev_node(*flags: str, log: Path | None = None) -> Iterator[int]:
    """Yields the node's client port, and then kills it. A flag `--name=value` replaces its default."""
    binary, directory, pid = _binary(), tempfile.mkdtemp(prefix="semel-test-"), os.getpid()
    defaults = ["--data-dir=data", *(f"--{name}=127.0.0.1:0" for name in ("listen", "peer-listen", "admin-listen"))]
    by_name = {flag.partition("=")[0]: flag for flag in (*defaults, *flags)}
    log = log or Path(directory, "log")
    with log.open("wb") as output:
        process = subprocess.Popen(
            ["/bin/sh", "-c", _WATCHED, directory, binary, "dev", *by_name.values()],
            bufsize=0,
            stdin=subprocess.PIPE,
            stdout=output,
            stderr=output,
            cwd=directory,
            env={name: value for name, value in os.environ.items() if not name.startswith("SEMEL_")},
            start_new_session=True,
        )
    try:
        give_up = time.monotonic() + START_S_MAX
        while not (ready := re.search(rb"clients +https?://127\.0\.0\.1:(\d+)\D", log.read_bytes())):
            if process.poll() is not None or time.monotonic() > give_up:
                raise ConfigurationError(f"`{binary} dev` did not start: {log.read_text(errors='replace')[-2000:]}")
            time.sleep(0.005)
        yield int(ready[1])
    finally:
        if os.getpid() == pid:
            process.communicate(b"\n")  # Closing would not do while a forked child holds the pipe.
            shutil.rmtree(directory, ignore_errors=True)
