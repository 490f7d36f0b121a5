"""The sources and the binary of each release.

`PYTHONPATH=tests python3 -m kit.releases [VERSION…]` builds binaries ahead of the tests, by default the last release's.
"""

import fcntl
import os
import shutil
import subprocess
import sys
from pathlib import Path

from .sandbox import ROOT, need

COMMITS = {
    "0.1.0": "bcc8ebc",
    "0.2.0": "042485f",
    "0.3.0": "9dd30155",
    "0.4.0": "ac250e3c",
    "0.5.0": "0ba3a178",
    "0.6.0": "3df070fd",
    "0.7.0": "82bc1009",
}
LAST = list(COMMITS)[-1]
PROGRAMS = ("semel", "examples/orders")


def extract_release(version: str, directory: Path, *paths: str) -> Path:
    return extract_commit(COMMITS[version], directory, *paths)


def extract_commit(commit: str, directory: Path, *paths: str) -> Path:
    archive = subprocess.run(["git", "archive", commit, *paths], cwd=ROOT, capture_output=True)
    need(archive.returncode == 0, f"commit {commit}: run git fetch --unshallow")
    directory.mkdir(parents=True, exist_ok=True)
    subprocess.run(["tar", "-x"], cwd=directory, input=archive.stdout, check=True)
    return directory


def release_binary(version: str) -> Path:
    """From SEMEL_BIN_0_1_0 and so on, or else built once and kept in SEMEL_TOOLS. `examples/orders` is beside it."""
    if given := os.environ.get("SEMEL_BIN_" + version.replace(".", "_")):
        return Path(given).resolve()
    tools = Path(os.environ.get("SEMEL_TOOLS") or Path.home() / ".cache/semel-tools").resolve()
    kept = tools / "releases" / COMMITS[version]
    kept.parent.mkdir(parents=True, exist_ok=True)
    with kept.with_suffix(".lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not kept.exists():
            work = kept.with_suffix(".building")
            shutil.rmtree(work, ignore_errors=True)
            # The rename is atomic, so an interrupted build leaves nothing that looks complete.
            _build(extract_release(version, work)).rename(kept)
            shutil.rmtree(work)
    return kept / "semel"


def _build(source: Path) -> Path:
    """Builds with the checkout's compiled dependencies, and returns a new directory with the programs."""
    # Cargo tells a workspace's crates apart by name and version, which two commits can share. It also hashes the
    # path of this wrapper into their file names, and into those of no other crate.
    wrapper = source / "rustc-wrapper"
    wrapper.write_text('#!/bin/sh\nexec "$@"\n')
    wrapper.chmod(0o755)
    shared = os.environ.get("CARGO_BUILD_BUILD_DIR") or os.environ.get("CARGO_TARGET_DIR") or ROOT / "target"
    env = {
        "CARGO_BUILD_BUILD_DIR": str(Path(shared).resolve()),
        "RUSTC_WORKSPACE_WRAPPER": str(wrapper),
        "CARGO_INCREMENTAL": "0",
        # Today's setting. Release 0.1.0 has another.
        "CARGO_PROFILE_DEV_DEBUG": os.environ.get("CARGO_PROFILE_DEV_DEBUG", "false"),
    }
    # With --workspace and an example, the dependencies get the same features as in the checkout's build.
    command = ["cargo", "build", "--locked", "--workspace", "--bin=semel", "--example=orders", "--target-dir=target"]
    subprocess.run(command, cwd=source, env=os.environ | env, check=True)
    (source / "programs/examples").mkdir(parents=True)
    for program in PROGRAMS:
        shutil.copy(source / "target/debug" / program, source / "programs" / program)
    return source / "programs"


if __name__ == "__main__":
    for name in sys.argv[1:] or [LAST]:
        print(name, release_binary(name), flush=True)
