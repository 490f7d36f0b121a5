"""Today's entry points replay every key that a release has recorded, and give a new key the last release's names."""

import copy
import difflib
import itertools
import json
import re
import shutil
import zlib
from typing import NamedTuple

import entry_points
import pytest
import vectors
from databases import start_databases
from entry_points import attempt, start_tap
from harness import sha
from key_cases import HASHED_IDS, UNREPORTED, with_new_key
from kit import ROOT, Sandbox, start_dev
from names import Store, claim_lines, derived, name_of, names_in
from recordings import LAST, RECORDINGS, Nodes, describe, stem_of, stored_records
from taps import HttpTap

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


def is_of_0_2_0(former):
    return former.get("optional") and any(one["scheme"] == 1 for one in former.get("fingerprints") or ())


def is_only_of_0_2_0(claim, former):
    """Whether no later release has this former name."""
    if not former.get("optional") or former["key"].startswith(("guest:", "user:")):
        return False
    if former.get("shared"):
        # A preset's old key has no digest of scheme 1. Nor has middleware without a principal, which is still in use.
        return is_of_0_2_0(former) or name_of(former)[2] == name_of(claim["record"])[2]
    # The proxy and the tower layer add that release's digests to current names too. Only the readable user is old.
    return is_of_0_2_0(former) and sha(name_of(former)[2].encode()) == name_of(claim["record"])[2]


def without_reserving_0_2_0(entry, case):
    """The release's records and claims, except that 0.2.0's names are only looked up, and its digests not stored."""
    records, claims = copy.deepcopy((case.get("records", []), case["claims"]))
    for claim in claims:
        for former in claim.get("formerly") or ():
            if is_of_0_2_0(former) and former.pop("keep_fingerprints", False):
                dropped = [one for one in former["fingerprints"] if one not in claim["fingerprints"]]
                for record in records:
                    record["fingerprints"] = [one for one in record["fingerprints"] if one not in dropped]
            if is_only_of_0_2_0(claim, former):
                former["reserve"] = False
            elif entry == "nestjs/read" and former.get("shared") and former.get("fingerprints"):
                # "read" is the default now, so it keeps that default's reservation for middleware without a principal.
                former |= {"reserve": True, "keep_fingerprints": True}
    return records, claims


def reserving_the_name_without_a_principal(claims, folds):
    """A route's user now reserves the key's name without a principal, in place of the `guest:` and `user:` names."""
    for claim in claims:
        own = claim["record"]
        if not own.get("principal"):
            continue
        formerly = [one for one in claim.get("formerly") or () if not one["key"].startswith(("guest:", "user:"))]
        # The proxy and the layer name a record by its path as sent, and reserve the folded path too.
        hashed = [one for one in formerly if re.fullmatch("[0-9a-f]{64}", one.get("principal") or "")]
        folded = [one for one in hashed if folds and one.get("optional") and one.get("reserve", True)]
        for operation in {one["operation"] for one in (own, *folded) if one["key"] == own["key"]}:
            unknown = {"operation": operation, "key": own["key"], "shared": True, "optional": True}
            # An adapter that takes over from middleware has listed it before, with that middleware's fingerprints.
            listed = [one for one in formerly if name_of(one) == name_of(unknown) and not is_of_0_2_0(one)]
            for former in listed:
                former["reserve"] = True
            formerly += [] if listed else [unknown]
        claim["formerly"] = formerly


def without_digests_of_0_2_0(claims):
    """An SDK's middleware sends them only in a second claim. The retries of that release's keys check them."""
    claims = copy.deepcopy(claims)
    for claim in claims:
        for former in filter(is_of_0_2_0, claim.get("formerly") or ()):
            former["fingerprints"] = [one for one in former["fingerprints"] if one in claim["fingerprints"]]
    return claims


def without_digests_of_0_1_0(claims):
    """The proxy and the layer defer those that take a second pass. A claim's own name then needs no entry."""
    claims = copy.deepcopy(claims)
    for claim in claims:
        for former in filter(is_of_0_2_0, claim.get("formerly") or ()):
            former["fingerprints"] = [one for one in former["fingerprints"] if one["scheme"] != 1]
        own, *names = names_in(claim)
        listed = zip(names, claim.get("formerly") or (), strict=True)
        claim["formerly"] = [one for name, one in listed if name != own or one.get("fingerprints")]
    return claims


def adding_scheme_7(records):
    """`semel run` also stores a digest of the command and its standard input, which is empty here."""
    for record in records:
        [command] = record["fingerprints"]
        record["fingerprints"].append({"scheme": 7, "digest": sha(bytes.fromhex(command["digest"]))})


def dropping_the_lookup_by_login(claim):
    """The proxy now lists `Authorization`. With that setting, the release had that header in a webhook's digest too."""
    own, *names = names_in(claim)
    listed = zip(names, claim["formerly"], strict=True)
    claim["formerly"] = [one for name, one in listed if name != own or one.get("reserve", True) or is_of_0_2_0(one)]


def comparable(records, claims):
    """A claim always takes its own name, so it makes no difference whether a former entry for it says `reserve`."""
    claims = copy.deepcopy(claims)
    for claim in claims:
        own, *names = names_in(claim)
        for name, former in zip(names, claim.get("formerly") or (), strict=True):
            if name == own:
                former.pop("reserve", None)
    return derived(records, claims)


def names_of_lookalikes(cases):
    """A user whose id is another's hash reserved it as a name of 0.2.0, so the release refused that other user."""
    ran = [claim for _, case in cases if case["effects"] for claim in case["claims"]]
    reserved = {
        name_of(former, name_of(claim["record"])[0])
        for claim in ran
        for former in claim.get("formerly") or ()
        if former.get("principal") in HASHED_IDS and former.get("reserve", True) and is_only_of_0_2_0(claim, former)
    }
    return reserved - {name_of(claim["record"]) for claim in ran}


def new_key_failures(programs, name, node, one_in):
    """The last release's requests go to an empty store, so that their keys are new and their names the same."""
    programs.at(name, node)
    cases = [(entry, case) for entry, case in RECORDINGS[name][LAST].cases() if is_chosen(case, one_in)]
    sent = [programs.attempt(entry, case["request"]) for entry, case in cases]
    made = Store(node.ports["client"]).take_each([{"effects": one.effects, "claims": one.claims} for one in sent])
    lookalikes = names_of_lookalikes(cases)
    for (entry, case), (answer, effects, claims), records in zip(cases, sent, made, strict=True):
        request = f"{name} {entry}: {describe(case['request'])}"
        if case["answer"] is None and lookalikes & {name_of(claim["record"]) for claim in case["claims"]}:
            if effects != 1:
                yield f"{request}\n  is another user's first request, and had {effects} effects. It got {answer}"
        elif effects != case["effects"]:
            yield f"{request}\n  had {effects} effects, and in {LAST} {case['effects']}. It got {answer}"
        elif records or "records" in case:
            old_records, old_claims = without_reserving_0_2_0(entry, case)
            if name == "cli" and entry != "identity":
                adding_scheme_7(old_records)
            if entry in ("subscribers", "proxy/webhook") and "Authorization" in case["request"]["headers"]:
                dropping_the_lookup_by_login(claims[0])
            if "path" in case["request"]:
                reserving_the_name_without_a_principal(old_claims, folds=not isinstance(programs.tap, HttpTap))
                if isinstance(programs.tap, HttpTap):
                    old_claims = without_digests_of_0_2_0(old_claims)
                    claims[1:] = without_digests_of_0_2_0(claims[1:])
                elif not any(map(is_of_0_2_0, claims[0].get("formerly") or ())):
                    old_claims, claims = map(without_digests_of_0_1_0, (old_claims, claims))
            then, now = comparable(old_records, old_claims), comparable(records, claims)
            only_then, only_now = ([one for one in a if one not in b] for a, b in ((then, now), (now, then)))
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
