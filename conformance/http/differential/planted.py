"""Tests the suite: with a credential that no longer counts, every entry point must fail."""

from __future__ import annotations

import json
import re
import shutil
from dataclasses import replace

from kit import Node, Sandbox

from .entries import PROFILES, Application, Entry
from .suite import Suite

WORD = "merchant"
SOURCES = (".py", ".ts", ".go", ".java")
CASES_MAX = 1000


def plant(application: Application, box: Sandbox) -> Application:
    """Misspells a credential word in a copy of the SDK. Rust would need a long build, so it gets a wrong option."""
    if application.language == "rust":
        profiles = {**PROFILES, "default": {"principal": "shared", "release": [401]}}
        return replace(application, profiles=box.file("planted.json", json.dumps(profiles)))
    copy = box.dir / "clients" / application.language
    built = shutil.ignore_patterns("node_modules", "target", "build", "dist", "bin", "__pycache__", ".*_cache")
    shutil.copytree(application.directory, copy, ignore=built)
    changed = 0
    for path in (path for path in copy.rglob("*") if path.suffix in SOURCES and "rules" in path.name.lower()):
        text, count = re.subn(rf"\b{WORD}\b", WORD[::-1], path.read_text())
        path.write_text(text)
        changed += count
    assert changed, f"found no generated rules with the word {WORD!r} in {application.directory}"
    if (modules := application.directory / "node_modules").exists():
        shutil.copytree(modules, copy / modules.name, symlinks=True)
    return replace(application, directory=copy)


def is_caught(node: Node, proxy: Entry, entry: Entry, seed: int) -> bool:
    """Both a scenario and the random cases must fail, on a request with the planted credential."""
    fixed = Suite(node, proxy, [entry], quiet=True)
    fixed.run_scenarios("cases", "another_caller")
    if any(WORD in report.lower() for report in fixed.failures):
        for case in range(seed, seed + CASES_MAX):
            (random := Suite(node, proxy, [entry], quiet=True)).run_case(case)
            if any(WORD in report.lower() for report in random.failures):
                print(f"caught in {entry.name}, by a scenario and by random case {case}", flush=True)
                return True
    print(f"MISSED in {entry.name}", flush=True)
    return False
