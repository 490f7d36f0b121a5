"""scripts/test runs, compiles or collects every suite, so that the long ones cannot break unnoticed."""

import re
import subprocess
import tomllib
from pathlib import PurePosixPath

import pytest

from kit import ROOT, WAIT_S

#: The folders that a `check` script covers besides its own, if scripts/test runs it.
ALSO_CHECKED = {
    "clients/go/check": ["clients/go/bench", "clients/go/internal/integration", "clients/go/semelpgx"],
    "clients/java/check": ["clients/java/bench"],
    "clients/python/check": ["clients/python/tests"],
    "clients/typescript/check": ["clients/typescript/src"],
    "clients/typescript/check-long": ["clients/typescript/test/orms"],
    "examples/apps/python/check": ["examples/apps/python/tests"],
    "examples/workers/check": ["examples/workers/tests"],
}
#: The file that marks a folder as a suite or a program of each language, and the commands that can check such a folder.
KINDS = {
    "test_*.py": "pytest|unittest|collect_python",
    "go.mod": "collect_go",
    "pom.xml": "collect_java",
    "tsconfig.json": "collect_typescript",
    "Cargo.toml": "collect_rust",
}


def output(*command):
    return subprocess.check_output(command, cwd=ROOT, text=True, timeout=WAIT_S).splitlines()


@pytest.fixture(scope="module")
def commands():
    """The steps of every part of scripts/test, without running them."""
    definitions = (ROOT / "scripts/test").read_text().partition("\nrun_all() ")[0]
    dry_run = """
        step() { echo "$*"; }
        for name in needs has after hash_inputs first_seed run_part; do eval "$name() { :; }"; done
        for part in "${gate[@]}"; do "part_$part"; done; true
    """
    return output("bash", "-c", definitions + dry_run, "scripts/test")


def covered(commands, checkers):
    folders = set()
    for command in commands:
        for word in command.replace("github.com/semel-db/semel/", "").split():
            if re.fullmatch(r".*/check(-long)?", word):
                folders |= {word.rpartition("/")[0], *ALSO_CHECKED.get(word, [])}
            elif re.search(rf"\b({checkers})\b", command):
                folders.add(word.removesuffix("/src"))
    modules = re.search(r"(?s)<modules>.*?</modules>", (ROOT / "clients/java/pom.xml").read_text())[0]
    folders |= {f"clients/java/{name}" for name in re.findall(r"<module>(.*)</module>", modules)}
    members = tomllib.loads((ROOT / "Cargo.toml").read_text())["workspace"]["members"]
    return folders | {".", *(str(path.relative_to(ROOT)) for one in members if one != "." for path in ROOT.glob(one))}


@pytest.mark.parametrize("marker", KINDS)
def test_every_suite_is_run_or_collected(commands, marker):
    files = output("git", "ls-files", "--cached", "--others", "--exclude-standard", f":(glob)**/{marker}")
    folders = {str(PurePosixPath(name).parent) for name in files if (ROOT / name).exists()}
    assert folders
    assert sorted(folders - covered(commands, KINDS[marker])) == [], "add these to part_collect in scripts/test"


def test_every_build_tag_of_go_is_compiled(commands):
    lines = output("git", "grep", "--untracked", "--no-color", "-h", "^//go:build", "--", "*.go")
    tags = {tag for line in lines for tag in re.findall(r"\w+", line.removeprefix("//go:build"))}
    compiled = {tag for given in re.findall(r"-tags=(\S+)", "\n".join(commands)) for tag in given.split(",")}
    assert tags - {"linux", "unix"} <= compiled
