"""What a user sees when the test can't run, what it reports, and what it leaves behind."""

import signal
import sys
from xml.etree import ElementTree

import pytest
from conftest import PYTHON, USERS
from kit import SEMEL, WAIT_S, Ledger, start_dev, until


def test_a_failure_has_a_timeline_a_cause_and_a_command_that_repeats_it(shop):
    shop.box.file(
        "test.toml",
        f'''start = "{PYTHON} -m shop constant_principal"
            request = "curl https://shop.example/orders -H 'Authorization: Bearer a.0.signature' -d a=1"
            other_user = "Authorization: Bearer b.0.signature"
            skip = "sigterm"
            [effect]
            "<mails>" = "wc -l mails"''',
    )
    done = shop.command("crash-test", "--config=test.toml", "--only", "other-user,sigterm", "--junit", "report.xml")
    assert done.returncode == 1
    for text in ["on 127.0.0.1, not to shop.example", "→ completed", "Likely cause:", "1 once, 1 leaked, 1 skipped"]:
        assert text in done.stdout
    suite = ElementTree.parse(shop.box.dir / "report.xml").getroot()
    assert [suite.get(name) for name in ("tests", "failures", "errors", "skipped")] == ["3", "1", "0", "1"]
    assert "counts: <mails> +1" in suite.find("testcase[@name='other-user']/failure").text
    again = shop.command("-c", done.stdout.split("Repeat it: ")[1].splitlines()[0], program="sh")
    assert again.returncode == 1 and "1 once, 1 leaked, in" in again.stdout


@pytest.mark.parametrize(
    ("start", "count", "message"),
    [
        ("echo no such module; exit 3", "echo 0", "no such module"),
        (None, "echo no such table >&2; exit 1", "no such table"),
        (None, "echo many", "but printed:\n  many"),
    ],
)
def test_a_command_that_fails_stops_the_run_with_its_output(shop, start, count, message):
    done = shop.run(start or "unprotected", "", f"--effect=orders={count}")
    assert done.returncode == 2 and message in done.stderr


@pytest.mark.slow
@pytest.mark.parametrize(
    ("options", "message"),
    [
        (["--effect=clock=date +%s"], "the count of clock changes while no request is sent"),
        (["--effect=none=echo 0"], "the count of none did not change"),
        (["--request", "curl localhost/orders -d a=1"], "the request gets 401"),
        (["--only=kill-after-claim-2"], "its calls are: claim, complete"),
    ],
)
def test_a_setup_that_would_prove_nothing_is_refused(shop, options, message):
    done = shop.run("hold", "mails", "--wait=20s", *options)
    assert done.returncode == 2 and message in done.stderr


@pytest.mark.parametrize(
    "options", [[], *(pytest.param([own], marks=pytest.mark.slow) for own in ("--proxy", "--without-semel"))]
)
def test_an_application_that_talks_to_another_semel_is_noticed(shop, options):
    start = f"SEMEL_ENDPOINT={start_dev(shop.box).url} {PYTHON} -m shop hold"
    done = shop.run(start, "mails", *options)
    assert done.returncode == 2 and "another Semel" in done.stderr


@pytest.mark.slow
def test_nothing_goes_to_the_address_in_the_request_or_to_the_users_cluster(shop):
    ledger = Ledger(shop.box)
    shop.box.env |= {"SEMEL_ENDPOINT": ledger.url, "SEMEL_CA": "missing.pem", "http_proxy": ledger.url}
    request = f"curl {ledger.url}/orders -H 'Authorization: Bearer a.0.signature' -d a=1"
    assert shop.report("hold", "mails", "--request", request, "--only=lost-response")["passed"]
    assert ledger.counts() == {}


@pytest.mark.parametrize(
    ("variable", "exceptions"),
    [("http_proxy", {}), ("HTTP_PROXY", {"NO_PROXY": "kept.example"}), ("all_proxy", {"no_proxy": "kept.example"})],
)
def test_the_users_http_proxy_gets_nothing_for_loopback(shop, variable, exceptions):
    proxy, provider = Ledger(shop.box), Ledger(shop.box)
    shop.box.env = {name: value for name, value in shop.box.env.items() if not name.lower().endswith("_proxy")}
    shop.box.env |= {variable: proxy.url, **exceptions}
    urls = [provider.url, provider.url.replace("127.0.0.1", "localhost")]
    call = f"{PYTHON} -c \"from urllib.request import urlopen; [urlopen(url, b'') for url in {urls}]\""
    call += f' && curl -sf -o /dev/null -d a {provider.url} && echo "$no_proxy $NO_PROXY ${variable}" > seen'
    report = shop.report(f"{call} && exec {PYTHON} -m shop hold", "mails", f"--prepare={call}", "--only=plain")
    assert report["passed"] and provider.counts() and proxy.counts() == {}
    seen = (shop.box.dir / "seen").read_text()
    assert proxy.url in seen and seen.count("kept.example") == 2 * len(exceptions)


@pytest.mark.skipif(sys.platform != "linux", reason="needs /proc")
@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGKILL])
def test_nothing_is_left_after_a_signal(shop, number):
    start = f"setsid sleep 1000 & {PYTHON} -m shop hold"
    process = shop.box.spawn("test", SEMEL, *shop.arguments(start, "mails", *USERS), preexec_fn=heed_ctrl_c)
    process.until(lambda: (shop.box.dir / "mails").read_text(), "the first request")
    assert any("sleep" in left for left in shop.leftovers())
    process.send_signal(number)
    if process.wait(WAIT_S) == -signal.SIGKILL:
        until(lambda: not shop.leftovers(), "the cleanup")
    assert (process.returncode, shop.leftovers()) == (2 if number == signal.SIGINT else -signal.SIGKILL, [])


def heed_ctrl_c():
    signal.signal(signal.SIGINT, signal.SIG_DFL)
