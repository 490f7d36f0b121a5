"""Installs and builds each language's application with the SDKs of this working tree.

An application listens on $PORT, and reads $POSTGRES_URL, $POOL_SIZE and $PROVIDER_URL. $SYSTEM is `plain`, `semel`,
`dbos` or `restate`. `POST /checkout` takes {"id": CART}, and returns the numbers of the order, charge and mail.
With Restate, that route calls $RESTATE_URL, and the same process serves the handler on $SERVICE_PORT.
With $SYSTEM set to `mail`, it serves the routes that features.py describes.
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

HERE = Path(__file__).resolve().parent
GO_PROGRAMS = ROOT / "clients/go/bench/build"
NODE_MODULES = HERE / "typescript/node_modules"
FEATURES = ("middleware", "run", "durable", "steps", "each", "import")

#: Returns the command that starts the application for a system.
Command = Callable[[str], list[object]]


@dataclass(frozen=True)
class Application:
    title: str
    build: Callable[[], Command]
    #: For each variant.
    warm_up_s: float
    has_rivals: bool = False
    restate_over_http1: bool = False
    #: Whether one process serves every variant at /VARIANT, so that only one JVM has to warm up.
    is_shared: bool = False
    #: Whether it only sends the mail, behind middleware, beside a table of keys and a keyed handler of Restate.
    has_one_effect: bool = False
    #: The routes that `--features` measures. It puts the proxy in front of /plain.
    features: tuple[str, ...] = FEATURES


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


def build_go(program: str = "shop") -> Command:
    run(ROOT / "clients/go/bench", "go", "build", "-o", "build/", f"./{program}")
    return lambda _: [GO_PROGRAMS / program]


def build_python(*arguments: str) -> Command:
    install_npm_packages()  # For Restate's server.
    pins, python = HERE / "python/requirements.txt", HERE / ".venv/bin/python"
    with installation(pins, HERE / ".venv") as is_stale:
        if is_stale:
            run(HERE, sys.executable, "-m", "venv", ".venv")
            run(HERE, python, "-m", "pip", "install", "--quiet", "--requirement", pins)
    sdk = f"PYTHONPATH={ROOT / 'clients/python/src'}"
    return lambda system: ["env", sdk, python, HERE / f"python/{system}_shop.py", *arguments]


def build_typescript() -> Command:
    install_npm_packages()
    sdk, shop, link = ROOT / "clients/typescript", HERE / "typescript", NODE_MODULES / "semel"
    run(sdk, "node", "build.js", "--if-stale")
    link.unlink(missing_ok=True)
    link.symlink_to(sdk)
    run(shop, sdk / "node_modules/.bin/tsc")
    return lambda system: ["node", shop / f"build/{system}-shop.js"]


def build_java() -> Command:
    target = ROOT / "clients/java/bench/target"
    shutil.rmtree(target / "dependency", ignore_errors=True)  # Maven leaves the JARs of earlier builds there.
    run(ROOT / "clients/java", *"mvn --batch-mode --quiet -P bench --projects bench --also-make package".split())
    # The JIT compiler would otherwise still be starting on methods after the warm-up.
    flag = "-XX:CompileThresholdScaling=0.2"
    java = ["java", flag, "-cp", f"{target}/classes:{target}/dependency/*"]
    return lambda system: [*java, f"dev.semel.bench.{'Mail' if system == 'mail' else 'Shop'}"]


def build_rust() -> Command:
    if not (path := os.environ.get("CHECKOUT_RUST_BIN", "")):
        command = "cargo bench --locked --bench checkout --no-run --message-format=json-render-diagnostics".split()
        messages = map(json.loads, subprocess.check_output(command, cwd=ROOT).splitlines())
        [path] = (one["executable"] for one in messages if one.get("executable") and "bench" in one["target"]["kind"])
    binary = Path(path).resolve(strict=True)
    return lambda _: [binary]


def python_application(
    title: str, *arguments: str, has_one_effect: bool = False, features: tuple[str, ...] = ()
) -> Application:
    return Application(
        title,
        lambda: build_python(*arguments),
        1,
        has_rivals=True,
        restate_over_http1=True,
        has_one_effect=has_one_effect,
        features=features,
    )


APPLICATIONS = {
    "python": python_application("Python", "blocking", features=FEATURES),
    # An import only takes the blocking client.
    "python-async": python_application("Python, async", "async", features=FEATURES[:-1]),
    "python-webhook": python_application("Python, webhook", "blocking", "webhook"),
    "python-async-webhook": python_application("Python, async, webhook", "async", "webhook"),
    "python-route": python_application("Python, one effect", "blocking", has_one_effect=True),
    "python-async-route": python_application("Python, async, one effect", "async", has_one_effect=True),
    "typescript": Application("TypeScript", build_typescript, 25, has_rivals=True),
    "go": Application("Go", build_go, 0.5, features=(*FEATURES, "proxy")),
    "java": Application("Java", build_java, 25, is_shared=True),
    "rust": Application("Rust", build_rust, 0.5),
}
