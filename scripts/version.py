#!/usr/bin/env python3
"""Checks that every package has the version of the Cargo workspace, or sets a new version everywhere.

Go takes a module's own version from a Git tag, so only the requirements on Semel's modules are listed.
"""

import argparse
import re
import sys
from pathlib import Path

ROOT = Path(__file__).resolve().parents[1]
VERSION = r"\d+\.\d+\.\d+"
WORKSPACE = r'^\[workspace\.package\]\n(?:.+\n)*?version = "'
NPM = r'"name": "semel(?:-fetch)?",\s+"version": "'
MAVEN = r"<artifactId>semel-[\w-]+</artifactId>\s*<version>"
GO = r"semel/clients/go(?:/\w+)?[ @]v"
IMAGE = r"/semel:"
# A glob, and a regular expression for the text before each version in those files.
PLACES = [
    ("Cargo.toml", WORKSPACE),
    ("Cargo.toml", r'^semel-[\w-]+ = .*version = "='),
    ("Cargo.lock", r'^name = "semel(?:-[\w-]+)?"\nversion = "'),
    ("crates/api/openapi.json", r'^    "version": "'),
    ("clients/python/pyproject.toml", r'^version = "'),
    ("clients/python/src/semel/__init__.py", r'^__version__ = "'),
    ("clients/typescript/package*.json", NPM),
    ("clients/fetch/package*.json", NPM),
    ("examples/*/package-lock.json", NPM),
    ("clients/go/**/*.mod", GO),
    ("examples/*/go/go.mod", GO),
    ("clients/go/README.md", GO),
    ("clients/java/pom.xml", MAVEN),
    ("clients/java/*/pom.xml", MAVEN),
    ("clients/java/README.md", MAVEN),
    ("examples/apps/java/pom.xml", r"<semel.version>"),
    ("deploy/helm/semel/Chart.yaml", r'^version: |^appVersion: "'),
    ("deploy/Dockerfile", IMAGE),
    ("deploy/compose/compose.yaml", IMAGE),
    ("docs/**/*.md", rf"{IMAGE}|packages/semel[-_]"),
]


def workspace_version() -> str:
    found = re.search(f"{WORKSPACE}({VERSION})", (ROOT / "Cargo.toml").read_text("utf-8"), re.M)
    return found[1] if found else sys.exit("Cargo.toml has no workspace.package.version")


def outdated_files(version: str) -> dict[Path, str]:
    """Returns the corrected text of each file that names another version."""
    corrected: dict[Path, str] = {}
    for glob, prefix in PLACES:
        matches = 0
        for path in sorted(ROOT.glob(glob)):
            before = corrected.get(path) or path.read_text("utf-8")
            after, count = re.subn(f"({prefix}){VERSION}", rf"\g<1>{version}", before, flags=re.M)
            matches += count
            if after != before:
                corrected[path] = after
        if not matches:
            sys.exit(f"found no version in {glob}; update PLACES in scripts/version.py")
    return corrected


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("version", nargs="?", help="the version to set, such as 1.2.3; without it, only check")
    wanted = parser.parse_args().version
    version = wanted.removeprefix("v") if wanted else workspace_version()
    if not re.fullmatch(VERSION, version):
        parser.error(f"{wanted!r} is not a version such as 1.2.3")
    outdated = outdated_files(version)
    if outdated and not wanted:
        names = ", ".join(str(path.relative_to(ROOT)) for path in outdated)
        sys.exit(f"not at version {version}: {names}\nrun scripts/version.py {version}")
    for path, text in outdated.items():
        path.write_text(text, "utf-8")
    print(version)


if __name__ == "__main__":
    main()
