"""The binary to package, and the files that accompany it."""

from __future__ import annotations

import gzip
import os
import re
import shutil
import subprocess
from functools import cached_property
from pathlib import Path

from .archive import File, Tree

ROOT = Path(__file__).resolve().parents[2]
SUMMARY = "Replicated idempotency store: a retried request takes effect at most once"
LICENSE = "Apache-2.0 OR MIT"
REPOSITORY = "https://github.com/semel-db/semel"
# ELF e_machine: the kernel's name for the architecture, and that of Debian and OCI.
ARCHITECTURES = {62: ("x86_64", "amd64"), 183: ("aarch64", "arm64")}
ZIP_EPOCH_S = 315532800


class PackageError(Exception):
    """A problem that the user can correct."""


def require(program: str, remedy: str) -> None:
    if not shutil.which(program):
        raise PackageError(f"{program} was not found; {remedy}")


def run(*command: str | Path, cwd: Path | None = None, **variables: str) -> str:
    # Help texts show the values of SEMEL_* variables, which must not end up in the man pages.
    env = {name: value for name, value in os.environ.items() if not name.startswith("SEMEL_")}
    done = subprocess.run(command, cwd=cwd, env={**env, "LC_ALL": "C", **variables}, stdout=subprocess.PIPE)
    if done.returncode:
        raise PackageError(f"`{' '.join(map(str, command))}` exited with status {done.returncode}")
    return done.stdout.decode()


def timestamp(binary: Path) -> int:
    """The time of every packaged file, fixed so that the same inputs give the same packages."""
    text = os.environ.get("SOURCE_DATE_EPOCH") or str(int(binary.stat().st_mtime))
    if not text.strip().isdecimal():
        raise PackageError(f"SOURCE_DATE_EPOCH must be a number of seconds, not {text!r}")
    return max(int(text), ZIP_EPOCH_S)


class Release:
    def __init__(self, binary: Path, scratch: Path, fast: bool) -> None:
        self.binary = binary
        self.scratch = scratch
        self.compression = 0 if fast else 9
        self.program = File(binary.read_bytes(), 0o755)
        machine = int.from_bytes(self.program.data[18:20], "little")
        if not self.program.data.startswith(b"\x7fELF") or machine not in ARCHITECTURES:
            raise PackageError(f"{binary} is not a Linux executable for x86-64 or arm64")
        self.machine, self.architecture = ARCHITECTURES[machine]
        version = re.match(r"semel (\d+\.\d+\.\d+(-(alpha|beta|rc)\.\d+)?)\s", run(binary, "--version"))
        if not version:
            raise PackageError(f"{binary} is not Semel: --version must print `semel X.Y.Z` or `semel X.Y.Z-rc.N`")
        self.version = version[1]
        self.time = timestamp(binary)
        self.licenses = {path.name: File(path.read_bytes()) for path in ROOT.glob("LICENSE-*")}

    @cached_property
    def share(self) -> Tree:
        """Man pages and shell completions, relative to PREFIX/share."""
        pages = self.scratch / "man"
        run(self.binary, "man", "--out", pages)
        files = {
            f"man/man1/{page.name}.gz": File(gzip.compress(page.read_bytes(), mtime=0)) for page in pages.iterdir()
        }
        for shell, path in (
            ("bash", "bash-completion/completions/semel"),
            ("zsh", "zsh/site-functions/_semel"),
            ("fish", "fish/vendor_completions.d/semel.fish"),
        ):
            files[path] = File(run(self.binary, "completions", shell).encode())
        return files


def source(path: str, mode: int = 0o644) -> File:
    return File((ROOT / path).read_bytes(), mode)
