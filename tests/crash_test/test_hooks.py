"""The commands that prepare a request and check a scenario."""

import pytest
from conftest import PYTHON

LOG_IN = "curl -fsS 127.0.0.1:$PORT/login -d {} | tr -d '\"'"
FORM = ["--request", "curl localhost/orders -H 'X-CSRF: {{prepared.token}}' -d count=1"]


def prepare(user):
    return f'id=$({LOG_IN.format(user)}); echo "Cookie: session=$id"; echo token=$id; [ $RETRY ] || touch carts/{user}'


def run(shop, application, *options):
    return shop.report(f"{PYTHON} -m forms {application}", "mails", *FORM, "--prepare", prepare("a"), *options)


@pytest.mark.parametrize(
    "options", [["--only=other-user,renewed-credentials,kill-before-claim"], pytest.param([], marks=pytest.mark.slow)]
)
def test_a_form_with_a_login_a_csrf_token_and_a_cart_is_tested(shop, options):
    report = run(shop, "carts", "--prepare-other-user", prepare("b"), *options)
    assert (report["status"], set(report["verdicts"].values()) - {"held"}) == (0, {"once"})


@pytest.mark.parametrize(
    ("option", "verdict"),
    [
        (f"--other-user=Cookie: session=$({LOG_IN.format('b')})", "untested"),
        pytest.param(f"--prepare-other-user={prepare('b')}", "leaked", marks=pytest.mark.slow),
    ],
    ids=["stopped", "prepared"],
)
def test_a_csrf_check_does_not_hide_a_leak(shop, option, verdict):
    assert run(shop, "leaking_carts", option, "--only=other-user")["verdicts"]["other-user"] == verdict


@pytest.mark.slow
def test_a_webhook_is_signed_for_each_key(shop):
    request = "curl localhost/events -H 'Authorization: Bearer a.0.signature' -d {{key}}"
    sign = "grep -q Bearer $HEADERS && echo Signature: $(openssl dgst -sha256 -hmac secret -r $BODY | cut -c-64)"
    options = ["--request", request, "--prepare", sign, "--only=lost-response,kill-before-claim"]
    report = shop.report(f"{PYTHON} -m forms webhook", "mails", *options)
    assert list(report["verdicts"].values()) == ["once"] * 3


def test_a_broken_invariant_fails_the_scenario_that_broke_it(shop):
    check = r"[ $VERDICT$STATUS = held409 ] && printf 'no \033[1m mail' > broken; ! cat broken"
    done = shop.run("hold", "mails", "--check", check, "--only=kill-before-complete,lost-response")
    assert done.returncode == 1 and "1 once, 1 broken, 1 skipped" in done.stdout
    assert r"broken in kill-before-complete: --check fails: no \u{1b}[1m mail" in done.stdout
    assert "Not tested:\n  - lost-response: --check still fails" in done.stdout


@pytest.mark.parametrize(
    ("options", "message"),
    [
        (FORM, "give a --prepare command that prints token=VALUE"),
        (["--prepare=echo no cart | tr a-z A-Z >&2; false"], "NO CART"),
        pytest.param(["--prepare=echo INSERT 0 1"], "send other output to /dev/null", marks=pytest.mark.slow),
        pytest.param([*FORM, "--prepare=true"], "must print a line token=VALUE", marks=pytest.mark.slow),
        pytest.param(["--check=./missing"], "not found", marks=pytest.mark.slow),
        pytest.param(["--check=false"], "before any failure is injected", marks=pytest.mark.slow),
    ],
)
def test_a_command_that_cannot_run_stops_the_test(shop, options, message):
    done = shop.run("hold", "mails", *options)
    assert done.returncode == 2 and message in done.stderr
