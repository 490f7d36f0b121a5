"""Every process gives a durable function the same values, also from what a release of the Python SDK has stored."""

import base64
import itertools
import json
import lzma
import re
import zlib

import pytest
from harness import HERE
from kit import ROOT
from kit.releases import COMMITS
from make_values import COUNT, WRITERS_SEED, run

FIXTURES = {release: path for release, commit in COMMITS.items() for path in HERE.glob(f"{commit}/values.json.xz")}
NOTE = re.compile(r',"\$python":"([^"]*)"')
hash_seeds = itertools.count(WRITERS_SEED + 1)


def read(deploy, cases):
    return run(ROOT / "clients", "read", deploy, cases=cases, hash_seed=next(hash_seeds))


def released(release, count):
    return json.loads(lzma.decompress(FIXTURES[release].read_bytes()))[:count]


def stored(case):
    """With the notes decompressed, because builds of zlib differ."""

    def text(note):
        return zlib.decompress(base64.b64decode(note)).decode()

    headers = {name: text(one) if name.endswith("-note") else one for name, one in case["outcome"]["headers"].items()}
    kept = NOTE.sub(lambda found: text(found[1]), case.get("kept", ""))
    return case["outcome"] | {"headers": headers}, kept, case.get("digest")


@pytest.fixture(scope="module", params=[120, pytest.param(COUNT, marks=pytest.mark.slow)])
def written(request):
    return run(ROOT / "clients", "write", request.param)


def test_the_first_attempt_gets_what_was_given(written):
    for case in written:
        assert case.get("validations") == 0, case
        for given, got in case["changes"]:
            assert got == given, case["seed"]


@pytest.mark.parametrize("deploy", ["same", "defaults", "fields"])
def test_another_process_gets_what_the_first_attempt_got(written, deploy):
    for case, seen in zip(written, read(deploy, written), strict=True):
        assert seen["argument"] == case["argument"], case["seed"]
        assert seen["result"] == case["result"], case["seed"]
        assert deploy == "fields" or seen["validations"] == 0, case["seed"]


@pytest.mark.parametrize("release", FIXTURES)
def test_a_value_is_stored_as_by_the_release(written, release):
    """So a retry has its fingerprint, and during a rolling deploy the last release can read what today's SDK stores."""
    cases = released(release, len(written))
    assert sum("kept" in case for case in cases) > len(written) / 2
    for old, new in zip(cases, written, strict=True):
        if release != "0.5.0":
            assert stored(new) == stored(old), new["seed"]
            continue
        assert new["outcome"]["body"] == old["outcome"]["body"], new["seed"]
        assert old["outcome"]["headers"].items() <= new["outcome"]["headers"].items(), new["seed"]
        if "kept" in old:
            assert new["digest"] == old["digest"], new["seed"]
            # For the unset tag of a union's class, the release stored every unset field or none.
            assert '"tag"' in new["kept"] or NOTE.sub("", new["kept"]) == old["kept"], new["seed"]


@pytest.mark.parametrize("release", FIXTURES)
def test_a_stored_value_is_read_as_by_the_release(written, release):
    cases = released(release, len(written))
    for case, seen in zip(cases, read("same", cases), strict=True):
        if release != "0.5.0":
            assert seen == case["read"], case["seed"]
            continue
        for part in ("sorted result", "sorted argument") if "kept" in case else ("sorted result",):
            # The release ignored an annotation with one of these.
            if not re.search("Counter|OrderedDict|defaultdict", seen[part]):
                assert seen[part] == case["read"][part], case["seed"]
