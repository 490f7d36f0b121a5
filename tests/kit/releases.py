"""The sources and the binary of each release."""

import os
import subprocess
from pathlib import Path

from .sandbox import ROOT, need

COMMITS = {"0.1.0": "bcc8ebc", "0.2.0": "042485f", "0.3.0": "9dd30155", "0.4.0": "ac250e3c", "0.5.0": "0ba3a178"}


def extract_release(version: str, directory: Path, *paths: str) -> Path:
    archive = subprocess.run(["git", "archive", COMMITS[version], *paths], cwd=ROOT, capture_output=True)
    need(archive.returncode == 0, f"commit {COMMITS[version]}: run git fetch --unshallow")
    directory.mkdir(parents=True, exist_ok=True)
    subprocess.run(["tar", "-x"], cwd=directory, input=archive.stdout, check=True)
    return directory


def release_binary(version: str, *examples: str) -> Path:
    """From SEMEL_BIN_0_1_0 and so on, or else built from the history. Cargo examples are in `examples/` beside it."""
    if given := os.environ.get("SEMEL_BIN_" + version.replace(".", "_")):
        return Path(given).resolve()
    target = Path(os.environ.get("CARGO_TARGET_DIR", ROOT / "target")).resolve()
    source = extract_release(version, target / f"release-{COMMITS[version]}")
    programs = ["--bin=semel", *(f"--example={name}" for name in examples)]
    subprocess.run(["cargo", "build", "--locked", *programs, "--target-dir=target"], cwd=source, check=True)
    return source / "target/debug/semel"
