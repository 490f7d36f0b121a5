"""Planted mistakes. Each gets the scenario that exposes it, and two for each seed also get a whole run."""

import pytest
from conftest import PYTHON, SEED, SEEDS, USERS
from kit import need_tools, start_redis

# The application, its effects, a scenario, that scenario's verdict, and words of the likely cause.
MISTAKES = [
    ("write_outside_the_receipt", "orders mails", "lost-response", "twice", "outside the protected code"),
    ("new_provider_key_for_each_attempt", "charges", "kill-before-complete", "twice", "downstream key"),
    ("client_key_as_provider_key", "charges", "other-user", "leaked", "one key space"),
    ("middleware_outside_authentication", "mails", "forged-credentials", "leaked", "inside authentication"),
    ("constant_principal", "mails", "other-user", "leaked", "principal"),
    ("token_as_principal", "mails", "renewed-credentials", "twice", "changes with the token"),
    ("placeholder_for_guests", "mails", "no-credentials", "twice", "guest"),
    ("retry_for_a_mail", "mails", "kill-before-complete", "twice", "on_failure=retry"),
    ("mail_outside_a_step", "mails", "kill-before-complete", "twice", "outside a step"),
    ("rate_limit_after_the_effect", "mails", "plain", "twice", "freed after the effect"),
    ("runs_while_the_store_is_down", "mails", "store-down", "twice", "store is down"),
    ("in_progress_as_success", "orders", "early-retry", "lost", "in progress"),
    ("mail_after_the_response", "mails", "kill-after-response", "lost", "background task"),
    ("body_not_in_the_fingerprint", "orders", "changed-body", "lost", "fingerprint"),
]
SAMPLE = {"new_provider_key_for_each_attempt", "constant_principal", "mail_outside_a_step"}
WHOLE = [row for index, row in enumerate(MISTAKES) if (index - SEED) % len(MISTAKES) < 2 * SEEDS]
CADDY = """{
    admin off
    auto_https off
}
http://:{$PORT} {
    bind 127.0.0.1
    reverse_proxy {$UPSTREAM}
}
"""


def failures(report):
    return {name: verdict for name, verdict in report["verdicts"].items() if verdict in ("twice", "lost", "leaked")}


def check(report, scenario, verdict, cause):
    assert (report["status"], report["passed"], report["error"]) == (1, False, None)
    assert report["verdicts"][scenario] == verdict
    assert cause in report["scenarios"][scenario]["cause"]


@pytest.mark.parametrize(
    "mistake", [pytest.param(row, id=row[0], marks=[] if row[0] in SAMPLE else pytest.mark.slow) for row in MISTAKES]
)
def test_its_scenario_exposes_a_mistake(shop, mistake):
    application, effects, *expected = mistake
    check(shop.report(application, effects, *USERS, "--only", expected[0]), *expected)


@pytest.mark.slow
@pytest.mark.parametrize("mistake", WHOLE, ids=lambda row: row[0])
def test_a_whole_run_finds_a_mistake(shop, mistake):
    application, effects, *expected = mistake
    check(shop.report(application, effects, *USERS), *expected)


@pytest.mark.slow
def test_a_session_cookie_is_forged_too(shop):
    options = ["--request", "curl -X POST localhost/orders", "--login=Cookie: session=a.signature"]
    report = shop.report("unverified_cookie_as_principal", "mails", *options, "--only=forged-credentials")
    check(report, "forged-credentials", "leaked", "inside authentication")


@pytest.mark.slow
def test_an_expired_pasted_cookie_is_replaced_by_the_login(shop):
    options = ["--request", "curl -X POST localhost/orders -b session=expired", "--login=Cookie: session=a.signature"]
    report = shop.report("unverified_cookie_as_principal", "mails", *options, "--only=lost-response")
    assert (report["status"], report["verdicts"]["lost-response"]) == (0, "once")


@pytest.mark.slow
def test_the_proxy_does_not_know_an_unusual_identity_header(shop):
    request = ["--request", "curl localhost/orders -H 'X-Shopper: a' -d item=tea", "--other-user=X-Shopper: b"]
    check(shop.report("unprotected", "mails", "--proxy", *request), "other-user", "leaked", "credential_headers")


@pytest.mark.slow
def test_caddy_does_not_resend_behind_the_proxy(shop):
    need_tools("caddy")
    shop.box.file("Caddyfile", CADDY)
    options = ["--proxy", "--gateway=caddy run", "--request", "curl -X POST localhost/orders/7/capture"]
    report = shop.report(f"{PYTHON} -m kept_alive", "mails", *options)
    assert (report["status"], report["verdicts"]["dropped-connection"]) == (0, "held")


@pytest.mark.slow
def test_a_gateway_that_retries_behind_the_proxy_is_found(shop):
    need_tools("caddy")
    retrying = "{$UPSTREAM} {\n lb_retries 2\n lb_retry_match {\n method POST\n }\n }"
    shop.box.file("Caddyfile", CADDY.replace("{$UPSTREAM}", retrying))
    options = ["--proxy", "--gateway=caddy run", "--request", "curl -X POST localhost/orders/7/capture"]
    check(shop.report(f"{PYTHON} -m kept_alive", "mails", *options), "dropped-connection", "twice", "retries off")


@pytest.mark.slow
def test_timed_kills_break_a_redis_lock(shop):
    shop.box.env["REDIS_PORT"] = start_redis(shop.box).rpartition(":")[2]
    report = shop.report("redis_lock", "mails", "--without-semel", "--request", "curl -X POST localhost/orders")
    assert report["status"] == 1
    assert {(name[:8], verdict) for name, verdict in failures(report).items()} >= {("kill-at-", "twice")}
    assert report["verdicts"]["lost-response"] == "once"


@pytest.mark.slow
def test_a_kill_at_an_exchange_breaks_a_redis_lock(shop):
    options = ["--without-semel", f"--dependency=REDIS={start_redis(shop.box)}", "--only=kill-before-redis.3"]
    check(shop.report("redis_lock", "mails", *options), "kill-before-redis.3", "twice", "lets its lock expire")


@pytest.mark.slow
def test_keys_in_memory_protect_one_process_only(shop):
    report = shop.report("keys_in_memory", "mails", "--without-semel")
    check(report, "concurrent", "twice", "all instances share")
    assert report["verdicts"]["kill-before-response"] == "twice"


@pytest.mark.slow
def test_a_key_that_is_saved_first_loses_the_effect(shop):
    report = shop.report("key_saved_before_the_effect", "mails", "--without-semel")
    assert ("kill-at-", "lost") in {(name[:8], verdict) for name, verdict in failures(report).items()}
