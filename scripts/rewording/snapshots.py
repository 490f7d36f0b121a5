"""Runs the commands that write generated files."""

import os
import subprocess
import sys
from collections.abc import Collection
from pathlib import Path

_REFERENCE = "SEMEL_GOLDEN=write cargo test -p semel-api --test reference"


def _run(command: str) -> None:
    print(f"running {command}", flush=True)
    if subprocess.run(command, shell=True, check=False).returncode:
        sys.exit(f"`{command}` failed; fix that, and run scripts/reword again")


def generate_rules(changed: Collection[str]) -> None:
    """Comes first, because it copies messages into each SDK, and the schema's comments into the crates."""
    if any(path.startswith("proto/") for path in changed):
        _run("cargo run -p semel-protogen")
    if "conformance/http/rules.json" in changed:
        _run("python3 conformance/http/generate.py")


def rewrite(changed: Collection[str], pages: Collection[str]) -> None:
    """`changed` are the product's files, and `pages` those whose `console` blocks may show a changed message."""
    built = [path for path in changed if path.startswith(("src/", "crates/", "proto/"))]
    commands = [f"python3 tests/docs/console.py --write {page}" for page in sorted(pages)]
    if built:
        commands.append("python3 tests/docs/generate.py")
    if any(path.startswith(("proto/", "crates/api/src/http/", "crates/core/")) for path in built):
        commands.append(_REFERENCE)
    binary = Path(os.environ.get("SEMEL_BIN") or "target/debug/semel")
    times = [Path(path).stat().st_mtime for path in built if Path(path).exists()]
    if commands and not (binary.exists() and binary.stat().st_mtime >= max(times, default=0)):
        print(f"{binary} is out of date. Run `cargo build`, and then scripts/reword again, which will run:")
        print("".join(f"  {command}\n" for command in commands), end="")
        return
    for command in commands:
        _run(command)
