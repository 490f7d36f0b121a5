"""The parts of the kit whose failure would let other tests pass."""

import sys

import pytest

from kit import ROOT, Ledger, Relay, request, start_dev, start_proxy, until


def test_the_ledger_counts_an_effect_whose_response_is_lost(box):
    ledger = Ledger(box)
    for url, path in [(ledger.url, "/direct"), (start_proxy(box, start_dev(box).url, ledger.url), "/proxied")]:
        relay = Relay(box, int(url.rpartition(":")[2]))
        relay.drops_responses = True
        for _ in range(2):
            with pytest.raises(ConnectionError):
                request(relay.url + path, {}, headers={"Idempotency-Key": "k"})
    assert ledger.counts() == {"/direct": 2, "/proxied": 1}


def test_a_wait_fails_at_its_deadline_or_when_the_server_exits(box):
    with pytest.raises(AssertionError, match="for nothing"):
        until(lambda: None, "nothing", wait_s=0)
    with pytest.raises(AssertionError, match="exited:\nbroken"):
        box.serve(box.port(), "echo", "broken")


@pytest.mark.parametrize("source, status", [("def test(): pytest.skip()", 1), ("pytest.importorskip('absent')", 2)])
def test_a_skip_fails_in_ci(box, source, status):
    command = [
        "-m",
        "pytest",
        "-c",
        ROOT / "pytest.ini",
        "--rootdir=.",
        box.file("test_it.py", f"import pytest\n{source}"),
    ]
    done = box.run(*command, binary=sys.executable, status=status, CI="true", PYTEST_DISABLE_PLUGIN_AUTOLOAD="1")
    assert "nothing may be skipped" in done.stdout
