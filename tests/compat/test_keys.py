"""A key that a release recorded is replayed by today's version of the same entry point, and runs nothing."""

import json
import shutil

import entry_points
import pytest
from entry_points import PROGRAMS, WITH_POSTGRES, attempt
from harness import HERE, cli, scratch
from kit import ROOT, Sandbox, start_dev, start_postgres

QUICK = ("proxy", "tower", "rust", "python", "wsgi")


@pytest.fixture(scope="module", params=sorted(HERE.glob("*/keys.tar.xz")), ids=lambda path: path.parent.name)
def node(request):
    with scratch(request.param) as root, Sandbox(root) as box:
        cli("restore", "backup", "--data-dir", "data", "--no-gap", cwd=root)
        yield start_dev(box, name="data")


def failures(program, name, entry, cases):
    for case in cases:
        answer, effects = attempt(program, entry, case["request"])
        # A retry that the release refused may get another refusal, or now be recognized. It must not run.
        if effects or case["answer"] not in (None, answer):
            yield f"{'RAN AGAIN' if effects else 'not replayed'}: {case}, got {answer}"
    # Shows that effects are counted, and that the store would have let a forgotten key run.
    usual = next((case for case in cases if case["request"].get("path") == "/orders"), cases[0])
    fresh = json.loads(json.dumps(usual["request"]).replace(f".{name}.", f".{name}.new."))
    if (counts := [attempt(program, entry, fresh)[1] for _ in range(2)]) != [1, 0]:
        yield f"a new key and its retry had {counts} effects: {fresh}"


@pytest.mark.parametrize("name", [pytest.param(n, marks=[] if n in QUICK else pytest.mark.slow) for n in PROGRAMS])
def test_recorded_keys_replay(box, node, name):
    saved, database = node.box.dir / "keys", ""
    shutil.copy(saved / "receipts.db", box.dir)
    if name in WITH_POSTGRES:
        database = start_postgres(box)
        box.run("--set=ON_ERROR_STOP=1", f"--file={saved / name}.sql", database, binary="psql")
    program = entry_points.start(box, name, ROOT / "clients", node.url, database)
    recorded = json.loads((saved / f"{name}.json").read_text())
    failed = [text for entry, cases in recorded.items() for text in failures(program, name, entry, cases)]
    assert not failed, f"{len(failed)} failures, starting with:\n" + "\n".join(failed[:20])
