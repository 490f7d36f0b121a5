"""A key that a release recorded is replayed by today's version of the same entry point, and runs nothing."""

import json
import shutil
import tarfile
from pathlib import Path

import entry_points
import pytest
from databases import start_databases
from entry_points import KEPT_FILES, attempt
from harness import HERE, cli, scratch
from key_cases import UNREPORTED, with_new_key
from kit import ROOT, Sandbox, start_dev

# For scripts/test: the programs that need no build and no database.
QUICK = {
    "042485f": ("proxy", "tower", "rust", "python", "wsgi"),
    "9dd30155": ("proxy-options", "rust-options"),
    "ac250e3c": ("proxy-options",),
}


def recordings():
    for archive in sorted(HERE.glob("*/keys*.tar.xz")):
        with tarfile.open(archive) as tar:
            names = [Path(member).stem for member in tar.getnames() if Path(member).match("keys/*.json")]
        for name in names:
            marks = [] if name in QUICK.get(archive.parent.name, ()) else pytest.mark.slow
            yield pytest.param(archive, name, marks=marks, id=f"{archive.parent.name}-{name}")


@pytest.fixture(scope="module")
def node(archive):
    with scratch(archive) as root, Sandbox(root) as box:
        cli("restore", "backup", "--data-dir", "data", "--no-gap", cwd=root)
        yield start_dev(box, name="data")


def failures(program, name, entry, cases):
    for case in cases:
        answer, effects = attempt(program, entry, case["request"])
        if "replayed" in answer and UNREPORTED in json.dumps(case["request"]):
            answer["replayed"] = False  # The fixture has the first response, since no retry was sent.
        # A retry that the release refused may get another refusal, or now be recognized. It must not run.
        if effects or case["answer"] not in (None, answer):
            yield f"{'RAN AGAIN' if effects else 'not replayed'}: {case}, got {answer}"
    # Shows that effects are counted, and that the store would have let a forgotten key run.
    usual = next((case for case in cases if case["request"].get("path") == "/orders"), cases[0])
    fresh = with_new_key(name, usual["request"])
    if (counts := [attempt(program, entry, fresh)[1] for _ in range(2)]) != [1, 0]:
        yield f"a new key and its retry had {counts} effects: {fresh}"


@pytest.mark.parametrize(("archive", "name"), list(recordings()), scope="module")
def test_recorded_keys_replay(box, node, name):
    saved, databases = node.box.dir / "keys", start_databases(box, name)
    for path in (path for pattern in KEPT_FILES for path in saved.glob(pattern)):
        shutil.copy(path, box.dir)
    for database in databases:
        database.load(saved / f"{name}.{database.suffix}")
    program = entry_points.start(box, name, ROOT / "clients", node.url, databases)
    recorded = json.loads((saved / f"{name}.json").read_text())
    failed = [text for entry, cases in recorded.items() for text in failures(program, name, entry, cases)]
    assert not failed, f"{len(failed)} failures, starting with:\n" + "\n".join(failed[:20])
