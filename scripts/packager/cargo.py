"""Compiles the binary, and collects the licence notices of the crates that go into it."""

from __future__ import annotations

import json
import os
import subprocess
import sys
from collections.abc import Iterable
from pathlib import Path
from typing import Any

from .release import ROOT, PackageError, run

NOTICE_NAMES = ("LICENSE", "LICENCE", "COPYING", "COPYRIGHT", "NOTICE", "UNLICENSE")
#: The exit status of scripts/guided-build on a machine that lacks something. It has then said what.
NOT_SET_UP = 3


def build(pgo: str | None) -> tuple[Path, bytes]:
    """Returns the binary and its notices. `pgo` is "off", the file of a profile, or None to train if possible."""
    if pgo is None and os.environ.get("SOURCE_DATE_EPOCH"):
        reason = "training is not reproducible; run scripts/guided-build, and pass its profile with --pgo FILE"
    elif pgo == "off":
        return plain_build()
    elif built := guided_build(pgo):
        return built
    else:
        reason = "correct what is named above, or pass --pgo off to accept this"
    print(f"scripts/package: building a slower binary, without profile-guided optimization: {reason}", file=sys.stderr)
    return plain_build()


def plain_build() -> tuple[Path, bytes]:
    flags = ["--profile=dist", "--locked", "--package=semel", "--bin=semel", "--message-format=json-render-diagnostics"]
    found = artifacts(run("cargo", "build", *flags, cwd=ROOT))
    return Path(next(one["executable"] for one in found if one["executable"])), notices(dependencies(found))


def guided_build(profile: str | None) -> tuple[Path, bytes] | None:
    """None if this machine cannot train."""
    if profile is not None and not Path(profile).is_file():
        raise PackageError(f"--pgo takes `off`, or the semel.profdata of scripts/guided-build; {profile!r} is no file")
    # A developer's endpoint or token would send the training to another cluster.
    env = {
        name: value for name, value in os.environ.items() if name == "SEMEL_BENCHES" or not name.startswith("SEMEL_")
    }
    command = [str(ROOT / "scripts/guided-build"), *([profile] if profile else [])]
    done = subprocess.run(command, env=env, stdout=subprocess.PIPE, text=True)
    if done.returncode == NOT_SET_UP and profile is None:
        return None
    if done.returncode:
        raise PackageError(f"scripts/guided-build exited with status {done.returncode}; --pgo off builds without it")
    binary = Path(done.stdout.rstrip("\n"))
    return binary, notices(dependencies(artifacts(binary.with_name("messages.json").read_text())))


def artifacts(messages: str) -> list[dict[str, Any]]:
    return [one for one in map(json.loads, messages.splitlines()) if one["reason"] == "compiler-artifact"]


def dependencies(found: list[dict[str, Any]]) -> set[Path]:
    return {Path(one["manifest_path"]).parent for one in found if not one["package_id"].startswith("path+")}


def notices(crates: Iterable[Path]) -> bytes:
    """Each distinct text once, below the crates that carry it. Subdirectories count: they hold bundled C libraries."""
    users: dict[bytes, set[str]] = {}
    for crate in sorted(crates):
        files = [path for path in sorted(crate.rglob("*")) if path.name.upper().startswith(NOTICE_NAMES)]
        declared = [line for line in (crate / "Cargo.toml").read_bytes().splitlines() if line.startswith(b"license")]
        for text in [path.read_bytes().strip() for path in files if path.is_file()] or declared:
            users.setdefault(text, set()).add(crate.name)
    return b"".join(f"==== {', '.join(sorted(names))}\n\n".encode() + text + b"\n\n" for text, names in users.items())
