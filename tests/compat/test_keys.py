"""Today's entry points replay every key that a release has recorded, and give a new key the last release's names."""

import difflib
import itertools
import json
import shutil
import zlib
from typing import NamedTuple

import entry_points
import pytest
import vectors
from databases import start_databases
from entry_points import attempt, start_tap
from key_cases import UNREPORTED, with_new_key
from kit import ROOT, Sandbox, start_dev
from names import Store, claim_lines, derived
from recordings import LAST, RECORDINGS, Nodes, describe, stem_of, stored_records

NEW = "new"
# For scripts/test: programs that need no build and no database, the releases whose keys they get, and one in how many.
SAMPLED = {"proxy": (NEW, "0.2.0", LAST), "python": (NEW, LAST), "wsgi": (NEW, "0.2.0", LAST)}
SAMPLE_ONE_IN = 7
FAILURES_SHOWN = 10


def parameters():
    """In the order of the programs. With `--dist loadgroup`, one worker gets all the tests of each."""
    for name, releases in RECORDINGS.items():
        group = pytest.mark.xdist_group(name)
        for release in SAMPLED.get(name, ()):
            yield pytest.param(name, release, SAMPLE_ONE_IN, marks=group, id=f"{name}-{release}-sample")
        for release in (NEW, *releases):
            yield pytest.param(name, release, 1, marks=[group, pytest.mark.slow], id=f"{name}-{release}")


def is_chosen(case, one_in):
    """By the start of its key, so that a request stays with its retries."""
    return zlib.crc32(stem_of(case["request"]).encode()) % one_in == 0


class Sent(NamedTuple):
    answer: dict
    effects: int
    claims: list


class Programs:
    """Keeps the last program running, and moves it from one release's node to the next."""

    def __init__(self, box):
        self.box, self.name, self.own = box, None, Sandbox(box.dir)
        box.callback(lambda: self.own.close())

    def at(self, name, node):
        # A gRPC session stays with its node, but those programs start quickly.
        if name != self.name or not hasattr(self.tap, "port"):
            self.own.close()
            self.name, self.own = None, Sandbox(self.box.dir / f"{name}-{self.box.port()}")
            self.tap, self.databases = start_tap(self.own, name, node.ports["client"]), start_databases(self.own, name)
            self.program = entry_points.start(self.own, name, ROOT / "clients", self.tap.url, self.databases)
            self.name = name
        else:
            self.tap.port = node.ports["client"]

    def load_receipts(self, saved):
        for database in self.databases:
            database.load(saved / f"{self.name}.{database.suffix}")
        if self.name == "python":
            for path in self.own.dir.glob("receipts.db*"):
                path.unlink()
            shutil.copy(saved / "receipts.db", self.own.dir)

    def attempt(self, entry, request):
        self.tap.claims.clear()
        return Sent(*attempt(self.program, entry, request), list(self.tap.claims))


@pytest.fixture(scope="module")
def programs(tmp_path_factory):
    with Sandbox(tmp_path_factory.mktemp("programs")) as box:
        yield Programs(box)


@pytest.fixture(scope="module")
def nodes(tmp_path_factory):
    with Sandbox(tmp_path_factory.mktemp("nodes")) as box:
        yield Nodes(box)


def report(heading, sections):
    lines = [f"  {name}: {line}" for name, lines in sections.items() for line in lines]
    return "\n".join([heading, *lines])


def new_key_failures(programs, name, node, one_in):
    """The last release's requests go to an empty store, so that their keys are new and their names the same."""
    programs.at(name, node)
    cases = [(entry, case) for entry, case in RECORDINGS[name][LAST].cases() if is_chosen(case, one_in)]
    sent = [programs.attempt(entry, case["request"]) for entry, case in cases]
    made = Store(node.ports["client"]).take_each([{"effects": one.effects, "claims": one.claims} for one in sent])
    for (entry, case), (answer, effects, claims), records in zip(cases, sent, made, strict=True):
        request = f"{name} {entry}: {describe(case['request'])}"
        if effects != case["effects"]:
            yield f"{request}\n  had {effects} effects, and in {LAST} {case['effects']}. It got {answer}"
        elif records or "records" in case:
            then, now = derived(case.get("records", []), case["claims"]), derived(records, claims)
            only_then, only_now = ([one for one in a if one not in b] for a, b in ((then, now), (now, then)))
            if name == "claim":
                # Since 0.8.0, `semel claim` also reserves the name that a route would give the key.
                only_now = [one for one in only_now if not one.startswith("former")]
            if only_then or only_now:
                yield report(request, {f"only in {LAST}": only_then, "only today": only_now})


def retry_failures(programs, name, release, nodes, one_in):
    recording = RECORDINGS[name][release]
    programs.at(name, node := nodes.of(recording))
    programs.load_receipts(nodes.files(recording))
    failed = []
    for number, (entry, case) in enumerate(cases := recording.cases()):
        if not is_chosen(case, one_in):
            continue
        answer, effects, claims = programs.attempt(entry, case["request"])
        if "replayed" in answer and UNREPORTED in json.dumps(case["request"]):
            answer["replayed"] = False  # The fixture has the first response, since no retry was sent.
        # A retry that the release refused may get another refusal, or now be recognized. It must not run.
        if effects or case["answer"] not in (None, answer):
            failed.append((number, "RAN AGAIN" if effects else f"got {answer}, not {case['answer']}", claims))
    stored = stored_records(recording, Store(node.ports["client"])) if failed else []
    for number, problem, claims in failed:
        entry, case = cases[number]
        lines = {f"stored by {release}": derived(stored[number]), "asked today": claim_lines(claims)}
        yield report(f"{name} {entry}: {describe(case['request'])}\n  {problem}", lines)
    # Shows that this store would have let a forgotten key run.
    entry, case = next((one for one in cases if one[1]["request"].get("path") == "/orders"), cases[0])
    fresh = with_new_key(name, case["request"])
    if (counts := [programs.attempt(entry, fresh).effects for _ in range(2)]) != [1, 0]:
        yield f"a new key and its retry had {counts} effects: {fresh}"


@pytest.mark.parametrize(("name", "release", "one_in"), list(parameters()))
def test_keys(box, programs, nodes, name, release, one_in):
    nodes.keep_only(RECORDINGS[name].values())
    if release == NEW:
        failed = list(new_key_failures(programs, name, start_dev(box), one_in))
    else:
        failed = list(retry_failures(programs, name, release, nodes, one_in))
    if failed:
        pytest.fail(f"{len(failed)} failures, starting with:\n" + "\n".join(failed[:FAILURES_SHOWN]), pytrace=False)


@pytest.mark.slow
def test_the_vectors_are_what_the_releases_stored(box):
    """Retries add records, so this has nodes of its own."""
    for path, text in vectors.texts(Nodes(box)).items():
        changes = difflib.unified_diff(path.read_text("utf-8").splitlines(), text.splitlines(), lineterm="")
        assert not (changed := "\n".join(itertools.islice(changes, 60))), f"{path.name} and the fixtures:\n{changed}"
