"""Builds the programs in `programs/` against an SDK's sources, once in a run. A builder returns the command to run."""

from __future__ import annotations

import fcntl
import json
import os
import re
import shutil
import subprocess
import tempfile
from collections.abc import Callable
from pathlib import Path

from harness import HERE, sha
from kit import need_tools

SOURCES = HERE / "programs"
# The module that has Spring Security also has these, which would be configured at start-up.
UNUSED_JARS = re.compile("jpa|hibernate-core|boot-hibernate|boot-health|spring-orm|actuator")
# A program gets the brokers' types of messages, but no connection.
NO_BROKERS = "-Dspring.autoconfigure.exclude=" + ",".join(
    f"org.springframework.boot.{name}AutoConfiguration"
    for name in ("kafka.autoconfigure.Kafka", "rabbitmq.autoconfigure.Rabbit")
)
_own_directory = tempfile.TemporaryDirectory(prefix="semel-builds-")
#: Holds this run's builds. conftest.py gives all workers of pytest the same one.
directory = Path(_own_directory.name)


def once(sdk: Path, name: str, make: Callable[[Path], list[str]]) -> list[str]:
    """Returns what `make` has returned for a new directory. Builds write into the SDK's sources, so they take turns."""
    (builds := directory / sha(bytes(sdk))[:16]).mkdir(exist_ok=True)
    with (builds / "lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not (result := builds / f"{name}.json").exists():
            result.write_text(json.dumps(make(Path(tempfile.mkdtemp(prefix=name, dir=builds)))))
        return list(json.loads(result.read_text()))


def build(cwd: Path, *command: str | Path) -> None:
    """Unlike the programs, build tools get the developer's environment, with its caches and mirrors."""
    need_tools(str(command[0]))
    subprocess.run(command, cwd=cwd, check=True, timeout=900)


def build_typescript(sdk: Path, program: str, sources: Path = SOURCES) -> list[str]:
    def package(out: Path) -> list[str]:
        if not (sdk / "node_modules").exists():
            build(sdk, "npm", "ci", "--ignore-scripts", "--prefer-offline", "--loglevel=error")
        compiler = "node_modules/typescript/bin/tsc"
        build(sdk, "node", compiler, "--project", "src", "--noCheck", "--outDir", out / "dist/esm")
        for path in (sdk / "package.json", *sources.glob("*.mjs")):
            shutil.copy(path, out)
        (out / "node_modules").symlink_to(sdk / "node_modules")
        return [str(out)]

    [out] = once(sdk, "package", package)
    return ["node", f"{out}/{program}.mjs"]


def build_go(sdk: Path, program: str, sources: Path = SOURCES) -> list[str]:
    def link(out: Path) -> list[str]:
        module = "internal/frameworks" if program == "adapters" else "internal/integration"
        build(sdk / module, "go", "build", "-o", out / program, sources / f"{program}.go")
        return [str(out / program)]

    return once(sdk, program, link)


def build_java(sdk: Path, program: str, sources: Path = SOURCES) -> list[str]:
    profiles = ["--activate-profiles=long"] if program == "adapters" else []

    def libraries(out: Path) -> list[str]:
        # Every module writes this file. The last one has the tests, and depends on all that the program needs.
        goal = "org.apache.maven.plugins:maven-dependency-plugin:3.11.0:build-classpath"
        build(sdk, "mvn", "--batch-mode", "--quiet", "compile", goal, f"-Dmdep.outputFile={out}/classpath", *profiles)
        paths = (out / "classpath").read_text().split(os.pathsep)
        used = [path for path in paths if not UNUSED_JARS.search(os.path.basename(path))]
        # Copies, because a later build may replace the SDK's classes while a program runs.
        return [shutil.copytree(path, f"{out}/{n}") if os.path.isdir(path) else path for n, path in enumerate(used)]

    jars = once(sdk, "long-libraries" if profiles else "libraries", libraries)

    def classes(out: Path) -> list[str]:
        path = os.pathsep.join([str(out), *jars])
        build(out, "javac", "-parameters", "-proc:none", "-cp", path, "-d", out, sources / f"{program.title()}.java")
        flags = ["-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", NO_BROKERS]
        return ["java", *flags, "-cp", path, f"{program}.{program.title()}"]

    return once(sdk, program, classes)


BUILDERS = {"typescript": build_typescript, "go": build_go, "java": build_java}
