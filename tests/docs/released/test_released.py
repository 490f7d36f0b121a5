"""The last release's manual works with today's binary and SDKs, except where breaks.toml cites the changelog."""

import subprocess
import tempfile
from pathlib import Path

import pytest
from checks import checks_of, is_code, run_check
from kit import ROOT, Sandbox
from manual import Manual, listed_breaks

BREAKS = listed_breaks(Path(__file__).with_name("breaks.toml").read_text(), (ROOT / "CHANGELOG.md").read_text())
with tempfile.TemporaryDirectory() as directory:
    EXAMPLES = {str(example): example for example in Manual(Path(directory), []).examples}
RUNS = dict.fromkeys((example.page, check) for example in EXAMPLES.values() for check in checks_of(example))


@pytest.fixture(scope="module")
def manual(tmp_path_factory):
    return Manual(tmp_path_factory.mktemp("release"), BREAKS)


def test_all_code_has_a_check():
    assert [name for name, example in EXAMPLES.items() if is_code(example) and not checks_of(example)] == []


@pytest.mark.parametrize(("page", "check"), RUNS)
def test_page(box, manual, page, check):
    run_check(box, check, manual, page)


@pytest.mark.parametrize("listed", BREAKS, ids=lambda listed: listed.example)
def test_a_listed_example_fails_without_its_step(tmp_path, listed):
    assert listed.example in EXAMPLES, f"the release's examples there are {[n for n in EXAMPLES if listed.page in n]}"
    manual = Manual(tmp_path / "release", [other for other in BREAKS if other is not listed])
    for check in checks_of(EXAMPLES[listed.example]):
        try:
            with Sandbox(tmp_path / check.__name__) as box:
                run_check(box, check, manual, listed.page)
        except AssertionError, subprocess.CalledProcessError:
            return
    pytest.fail(f"{listed.example} works as it was written, so take it out of breaks.toml")


# pytest would skip a test without cases, and with CI=true a skip is a failure.
test_a_listed_example_fails_without_its_step.__test__ = bool(BREAKS)
