"""Runs commands with piped output on a release's `fjall` directory, for make_cli_output.py and test_cli_output.py."""

from __future__ import annotations

import json
import shlex
from collections.abc import Iterable
from pathlib import Path
from typing import TypedDict

from harness import clock, scratch, unix_s
from kit import Sandbox, start_dev

#: The clocks are set to this age of the directory, so that its records read the same at any date.
AGE_S = 3600


class Output(TypedDict):
    status: int
    lines: list[str]


def outputs(folder: Path, commands: Iterable[str]) -> dict[str, Output]:
    """Each command's exit status and standard output. The commands run in order, on one copy of the directory."""
    directory = json.loads((folder / "expected.json").read_text())["fixtures"]["fjall"]
    env = clock(unix_s(directory["made_at"]) + AGE_S)
    with scratch(folder / "fjall.tar.xz") as root, Sandbox(root) as box:
        node = start_dev(box, *directory["flags"], name="data", env=env, confirms_time=True)
        # A write moves the cluster's time to that of the clock.
        node.complete("tick")
        env |= {"SEMEL_ENDPOINT": node.url, "SEMEL_ADMIN_ENDPOINT": f"http://{node.admin}", "SEMEL_TENANT": "acme"}
        done = {command: box.run(*shlex.split(command), status=None, **env) for command in commands}
    return {command: Output(status=one.returncode, lines=one.stdout.splitlines()) for command, one in done.items()}
