"""Durable functions, against PostgreSQL, an SMTP server and an HTTP provider."""

import sys
from subprocess import PIPE
from types import SimpleNamespace

import pytest
from aiosmtpd.controller import Controller
from conftest import PYTHON, USERS
from kit import ROOT, WAIT_S, need_tools, start_postgres

# The handler, its effects, a scenario, that scenario's verdict, and words of its detail or cause.
MISTAKES = [
    ("id_outside_steps", "orders charges", "kill-after-provider.1", "changed", "resend step `charge` uses a value"),
    ("time_in_the_call", "charges", "kill-after-provider.1", "changed", "other content: order was"),
    ("own_provider_key", "charges", "error-after-provider.1", "twice", "another key: the key was"),
    ("retry_loop_in_once", "mails", "drop-after-smtp.1", "twice", "retry loop"),
    ("timeout_as_decline", "charges", "timeout-after-provider.1", "partial", "`charge` is turned into a refusal"),
    ("swallowed_error", "charges", "refuse-provider", "lost", "does not stop the request"),
    ("mail_in_a_transaction", "orders mails", "kill-after-smtp.1", "twice", "mails changes in the transaction step"),
    ("write_beside_the_transaction", "orders", "kill-before-database.2", "twice", "not rolled back"),
    ("mail_in_a_thread", "mails", "kill-before-smtp.1", "lost", "does not wait for it"),
    ("two_effects_in_a_resend", "charges mails", "kill-after-smtp.1", "twice", "mails changes in the resend step"),
    ("check_outside_its_step", "orders", "kill-after-database.1", "stuck", "without the step `order`"),
    ("result_in_a_variable", "charges mails", "kill-before-claim-3", "stuck", "once step `mail` fails"),
    ("error_as_redirect", "charges mails", "drop-after-provider.1", "partial", "charges took effect"),
    ("short_window", "charges", "kill-after-provider.1", "stuck", "The window of the resend step"),
]
SAMPLE = {"time_in_the_call", "retry_loop_in_once", "timeout_as_decline"}
TLS_PROVIDER = """
import provider, ssl, sys
context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
context.load_cert_chain("cert.pem", "key.pem")
server = provider.ThreadingHTTPServer(("127.0.0.1", int(sys.argv[1])), provider.Handler)
server.socket = context.wrap_socket(server.socket, server_side=True)
server.serve_forever()
"""


def orders(box):
    need_tools("psql")
    box.env["DATABASE_URL"] = start_postgres(box)
    box.run(box.env["DATABASE_URL"], "-c", "CREATE TABLE orders (id text PRIMARY KEY)", binary="psql")
    return "DATABASE_URL=$DATABASE_URL", "psql $DATABASE_URL -Atc 'SELECT count(*) FROM orders'"


def rows(box):
    need_tools("mariadbd", "mariadb")
    command = ("env", "-u", "TMPDIR", ROOT / "scripts/with-mysql", "sh", "-c", "echo $SEMEL_TEST_MYSQL; cat")
    server = box.spawn("mysql", *command, stdin=PIPE, stdout=PIPE, stderr=None)
    box.callback(server.communicate, timeout=WAIT_S)
    sql = "CREATE TABLE IF NOT EXISTS orders (id varchar(200) PRIMARY KEY); SELECT count(*) FROM orders"
    return f"MYSQL={server.stdout.readline()}", f"mariadb -h 127.0.0.1 -P $MYSQL_PORT -u root test -Ne '{sql}'"


def charges(box):
    url = box.serve(port := box.port(), sys.executable, ROOT / "examples/apps/provider.py", port)
    return f"PROVIDER_URL={url}", "curl -fsS $PROVIDER_URL/charges"


def mails(box):
    async def accept(server, session, envelope):
        with (box.dir / "mails").open("a") as outbox:
            print(envelope.content, file=outbox)
        return "250 OK"

    server = Controller(SimpleNamespace(handle_DATA=accept), "127.0.0.1", box.port(), server_hostname="localhost")
    server.start()
    box.callback(server.stop)
    return f"SMTP=smtp://127.0.0.1:{server.port}", "wc -l < mails"


def run(shop, handler, effects, *options, module="handlers"):
    """Starts the server of each effect, with the function of its name."""
    for name in effects.split():
        dependency, count = globals()[name](shop.box)
        options += (f"--dependency={dependency}", f"--effect={name}={count}")
    return shop.report(f"{PYTHON} -m {module} {handler}", "", "--wait=15s", *options)


def check(report, scenario, verdict, words):
    assert (report["status"], report["error"], report["verdicts"][scenario]) == (1, None, verdict)
    assert words in "{detail} {cause}".format(**report["scenarios"][scenario])


@pytest.mark.parametrize(
    "mistake", [pytest.param(row, id=row[0], marks=[] if row[0] in SAMPLE else pytest.mark.slow) for row in MISTAKES]
)
def test_its_scenario_exposes_a_mistake(shop, mistake):
    handler, effects, *expected = mistake
    check(run(shop, handler, effects, "--only", expected[0]), *expected)


@pytest.mark.parametrize(("release", "verdicts"), [([403, 429], ["twice", "twice"]), ([], ["once", "held"])])
def test_a_false_release_is_found(shop, release, verdicts):
    shop.box.file("proxy.toml", f'[proxy]\ncredential_headers = ["Authorization"]\nrelease = {[401, *release]}')
    scenarios = ["forbid-provider.1", "rate-limit-provider.1"]
    options = ["--proxy=proxy.toml", f"--dependency={charges(shop.box)[0]}", f"--only={','.join(scenarios)}"]
    report = shop.report("relays_the_providers_status", "mails", *options)
    assert (report["status"], [report["verdicts"][name] for name in scenarios]) == (1 if release else 0, verdicts)
    for name in scenarios if release else []:
        check(report, name, "twice", "out of `release`")


@pytest.mark.slow
def test_a_whole_run_finds_a_false_release(shop):
    shop.box.file("proxy.toml", '[proxy]\ncredential_headers = ["Authorization"]\nrelease = [401, 403, 429]')
    options = ["--proxy=proxy.toml", f"--dependency={charges(shop.box)[0]}"]
    verdicts = shop.report("relays_the_providers_status", "mails", *options)["verdicts"]
    assert [name for name in verdicts if verdicts[name] == "twice"] == ["forbid-provider.1", "rate-limit-provider.1"]


@pytest.mark.slow
def test_a_form_may_refuse_with_a_redirect(shop):
    assert run(shop, "error_as_redirect", "charges mails", "--only=refuse-provider")["status"] == 0


def test_a_kill_falls_on_its_side_of_a_commit_and_each_effect_has_its_step(shop):
    only = "--only=kill-before-database.1,kill-after-database.1,refuse-smtp"
    report = run(shop, "checkout", "orders charges mails", only)
    assert list(report["verdicts"].values()) == ["once", "once", "once", "held"]
    for side, count in [("before", 0), ("after", 1)]:
        assert f"is back; counts: orders +{count}" in str(report["scenarios"][f"kill-{side}-database.1"]["timeline"])
    assert report["places"] == {
        "orders": "in the transaction step `order`",
        "charges": "in the resend step `charge`",
        "mails": "in the once step `mail`",
    }
    assert "--check" in str(report["not_tested"]) and "--dependency" not in str(report["not_tested"])


@pytest.mark.slow
@pytest.mark.parametrize(
    ("handler", "effects"),
    [("checkout", "orders charges mails"), ("charges_in_a_loop", "charges mails")],
)
def test_a_whole_run_raises_no_alarm(shop, handler, effects):
    report = run(shop, handler, effects, *USERS)
    assert (report["status"], set(report["verdicts"].values())) == (0, {"once", "held"})
    faults = [f"{fault}-{side}" for fault in ("kill", "drop", "error") for side in ("before", "after")]
    assert {"refuse-provider", *(f"{fault}-provider.1" for fault in [*faults, "timeout-after"])} < {*report["verdicts"]}


@pytest.mark.slow
def test_a_kill_falls_on_its_side_of_a_mysql_commit(shop):
    report = run(shop, "key_table_in_mysql", "rows", "--only=kill-before-mysql.1,kill-after-mysql.1")
    assert (report["status"], report["exchanges"]) == (0, {"mysql.1": "COMMIT of INSERT orders"})
    for side, count in [("before", 0), ("after", 1)]:
        assert f"is back; counts: rows +{count}" in str(report["scenarios"][f"kill-{side}-mysql.1"]["timeline"])


@pytest.mark.slow
def test_a_provider_is_reached_over_tls_if_its_certificate_is_trusted(shop):
    need_tools("openssl")
    box, port = shop.box, shop.box.port()
    request = "req -x509 -newkey rsa:2048 -nodes -keyout key.pem -out cert.pem -subj /CN=provider"
    extensions = "-addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=CA:FALSE"
    box.run(*request.split(), *extensions.split(), binary="openssl")
    box.serve(port, sys.executable, "-c", TLS_PROVIDER, port, PYTHONPATH=str(ROOT / "examples/apps"))
    options = [
        f"--dependency=PROVIDER_URL=https://127.0.0.1:{port}",
        "--effect=charges=curl -fsS --cacert cert.pem $PROVIDER_URL/charges",
        "--only=drop-after-provider.1",
    ]
    assert "invalid peer certificate" in run(shop, "own_provider_key", "", *options)["error"]
    box.env["SSL_CERT_FILE"] = "cert.pem"
    check(run(shop, "own_provider_key", "", *options), "drop-after-provider.1", "twice", "another key")


@pytest.mark.slow
def test_the_check_finds_what_counts_cannot(shop):
    exists = 'psql $DATABASE_URL -Atc "SELECT to_json(id) FROM orders" | grep -qf $RESPONSE || ! echo no such order'
    report = run(shop, "id_outside_steps", "orders charges", "--check", exists, "--only=kill-before-claim-3")
    check(report, "kill-before-claim-3", "broken", "no such order")


@pytest.mark.slow
def test_a_dependency_that_is_bypassed_is_listed_as_not_tested(shop):
    report = shop.report("hold", "mails", f"--dependency={charges(shop.box)[0]}", "--only=plain")
    assert "must take its address from $PROVIDER_URL" in str(report["not_tested"])


def test_a_dependency_that_is_down_stops_the_run(shop):
    done = shop.run("hold", "mails", f"--dependency=PROVIDER_URL=http://{shop.box.address()}")
    assert done.returncode == 2 and "start the dependency PROVIDER_URL" in done.stderr
