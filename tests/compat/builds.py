"""Builds the programs in `programs/` against an SDK's sources. Each builder returns the command to run."""

import os
import re
import shutil
import subprocess
import threading

from harness import HERE
from kit import need_tools

SOURCES = HERE / "programs"
# The module that has Spring Security also has these, which would be configured at start-up.
UNUSED_JARS = re.compile("kafka|amqp|rabbit|jpa|hibernate-core|spring-orm|actuator")
LOCKS = {}


def build_lock(sdk):
    """Builds write into the SDK's directory, so its programs take turns."""
    return LOCKS.setdefault(sdk, threading.Lock())


def build(directory, *command):
    """Unlike the programs, build tools get the developer's environment, with its caches and mirrors."""
    need_tools(command[0])
    subprocess.run(command, cwd=directory, check=True, timeout=900)


def build_typescript(sdk, out, program):
    if not (sdk / "node_modules").exists():
        build(sdk, "npm", "ci", "--ignore-scripts", "--prefer-offline", "--loglevel=error")
    build(sdk, "node", "node_modules/typescript/bin/tsc", "--project", "src", "--noCheck", "--outDir", out / "dist/esm")
    shutil.copy(sdk / "package.json", out)
    (out / "node_modules").symlink_to(sdk / "node_modules")
    return ["node", shutil.copy(SOURCES / f"{program}.mjs", out)]


def build_go(sdk, out, program):
    module = "internal/frameworks" if program == "adapters" else "internal/integration"
    build(sdk / module, "go", "build", "-o", out / program, SOURCES / f"{program}.go")
    return [out / program]


def build_java(sdk, out, program):
    # Every module writes this file. The last one has the tests, and depends on all that the program needs.
    goal = "org.apache.maven.plugins:maven-dependency-plugin:3.8.1:build-classpath"
    flags = [f"-Dmdep.outputFile={out}/classpath", *(["--activate-profiles=long"] if program == "adapters" else [])]
    build(sdk, "mvn", "--batch-mode", "--quiet", "compile", goal, *flags)
    jars = (out / "classpath").read_text().split(os.pathsep)
    path = os.pathsep.join([f"{out}/classes", *(jar for jar in jars if not UNUSED_JARS.search(os.path.basename(jar)))])
    build(out, "javac", "-parameters", "-proc:none", "-cp", path, "-d", "classes", SOURCES / f"{program.title()}.java")
    return ["java", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-cp", path, f"{program}.{program.title()}"]


BUILDERS = {"typescript": build_typescript, "go": build_go, "java": build_java}
