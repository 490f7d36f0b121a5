"""Installs and builds each language's application, with the SDKs of this working tree or of an earlier release.

An application listens on $PORT, and reads $POSTGRES_URL, $POOL_SIZE and $PROVIDER_URL. $SYSTEM is `plain`, `semel`,
`dbos` or `restate`. `POST /checkout` takes {"id": CART}, and returns the numbers of the order, charge and mail.
With Restate, that route calls $RESTATE_URL, and the same process serves the handler on $SERVICE_PORT.
"""

from __future__ import annotations

import json
import os
import shutil
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from kit import ROOT
from kit.releases import extract_release

HERE = Path(__file__).resolve().parent
GO_PROGRAMS = ROOT / "clients/go/bench/build"
NODE_MODULES = HERE / "typescript/node_modules"
#: The release of Semel that runs as a peer.
RELEASE = "0.5.0"
RELEASE_TREE = ROOT / "target/checkout" / RELEASE

#: Returns the command that starts the application for a system.
Command = Callable[[str], list[object]]


@dataclass(frozen=True)
class Application:
    title: str
    #: Takes the source tree whose SDK to use.
    build: Callable[[Path], Command]
    #: For each variant.
    warm_up_s: float
    runs_on_release: bool = True
    has_rivals: bool = False
    restate_over_http1: bool = False
    #: Whether one process serves every variant at /VARIANT, so that only one JVM has to warm up.
    is_shared: bool = False


def run(directory: Path, *command: object) -> None:
    subprocess.run(list(map(str, command)), cwd=directory, stdout=sys.stderr, check=True)


@contextmanager
def installation(pins: Path, directory: Path) -> Iterator[bool]:
    """Yields whether the pins have changed since the last successful installation into the directory."""
    stamp = directory / pins.name
    yield not stamp.exists() or stamp.read_bytes() != pins.read_bytes()
    shutil.copy(pins, stamp)


def install_npm_packages() -> None:
    with installation(HERE / "typescript/package-lock.json", NODE_MODULES) as is_stale:
        if is_stale:
            run(HERE / "typescript", "npm", "ci", "--ignore-scripts")


def release_tree() -> Path:
    if not RELEASE_TREE.exists():
        extract_release(RELEASE, RELEASE_TREE.with_name("partial")).rename(RELEASE_TREE)
    return RELEASE_TREE


def build_release_server() -> Path:
    variable = "SEMEL_BIN_" + RELEASE.replace(".", "_")
    if not (given := os.environ.get(variable)):
        run(release_tree(), *"cargo build --release --locked --bin=semel --target-dir=target".split())
        return RELEASE_TREE / "target/release/semel"
    if RELEASE not in subprocess.check_output([server := Path(given).resolve(), "--version"], text=True).split():
        sys.exit(f"{variable} must name a server of release {RELEASE}")
    return server


def build_go(tree: Path, program: str = "shop") -> Command:
    run(tree / "clients/go/bench", "go", "build", "-o", "build/", f"./{program}")
    return lambda _: [tree / "clients/go/bench/build" / program]


def build_python(tree: Path, *arguments: str) -> Command:
    install_npm_packages()  # For Restate's server.
    pins, python = HERE / "python/requirements.txt", HERE / ".venv/bin/python"
    with installation(pins, HERE / ".venv") as is_stale:
        if is_stale:
            run(HERE, sys.executable, "-m", "venv", ".venv")
            run(HERE, python, "-m", "pip", "install", "--quiet", "--requirement", pins)
    sdk = f"PYTHONPATH={tree / 'clients/python/src'}"
    return lambda system: ["env", sdk, python, HERE / f"python/{system}_shop.py", *arguments]


def link(path: Path, target: Path) -> None:
    path.parent.mkdir(exist_ok=True)
    path.unlink(missing_ok=True)
    path.symlink_to(target)


def build_typescript(tree: Path) -> Command:
    install_npm_packages()
    sdk, shop = tree / "clients/typescript", tree / "benches/checkout/typescript"
    run(sdk, "node", "build.js", "--if-stale")
    link(shop / "node_modules/semel", sdk)
    if tree != ROOT:  # Node.js looks for the other packages in the parent directory.
        link(shop.parent / "node_modules", NODE_MODULES)
    run(shop, sdk / "node_modules/.bin/tsc")
    return lambda system: ["node", shop / f"build/{system}-shop.js"]


def build_java(tree: Path) -> Command:
    target = tree / "clients/java/bench/target"
    shutil.rmtree(target / "dependency", ignore_errors=True)  # Maven leaves the JARs of earlier builds there.
    run(tree / "clients/java", *"mvn --batch-mode --quiet -P bench --projects bench --also-make package".split())
    # The JIT compiler would otherwise still be starting on methods after the warm-up.
    flag = "-XX:CompileThresholdScaling=0.2"
    return lambda _: ["java", flag, "-cp", f"{target}/classes:{target}/dependency/*", "dev.semel.bench.Shop"]


def build_rust(tree: Path) -> Command:
    if not (path := os.environ.get("CHECKOUT_RUST_BIN", "")):
        command = "cargo bench --locked --bench checkout --no-run --message-format=json-render-diagnostics".split()
        messages = map(json.loads, subprocess.check_output(command, cwd=tree).splitlines())
        [path] = (one["executable"] for one in messages if one.get("executable") and "bench" in one["target"]["kind"])
    binary = Path(path).resolve(strict=True)
    return lambda _: [binary]


def python_application(title: str, *arguments: str) -> Application:
    return Application(
        title,
        lambda tree: build_python(tree, *arguments),
        1,
        runs_on_release="webhook" not in arguments,  # The release cannot wait.
        has_rivals=True,
        restate_over_http1=True,
    )


APPLICATIONS = {
    "python": python_application("Python", "blocking"),
    "python-async": python_application("Python, async", "async"),
    "python-webhook": python_application("Python, webhook", "blocking", "webhook"),
    "python-async-webhook": python_application("Python, async, webhook", "async", "webhook"),
    "typescript": Application("TypeScript", build_typescript, 25, has_rivals=True),
    "go": Application("Go", build_go, 0.5),
    "java": Application("Java", build_java, 25, is_shared=True),
    "rust": Application("Rust", build_rust, 0.5, runs_on_release=False),
}
