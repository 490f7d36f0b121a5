"""The example applications pass with their own crash-test.toml, on five seeds each."""

import os
import subprocess
import sys

import pytest
from conftest import read_report
from kit import ROOT, need_tools, start_postgres

pytestmark = pytest.mark.slow
APPS = ROOT / "examples/apps"
TARGET = os.environ.get("CARGO_TARGET_DIR") or str(ROOT / "target")
BUILDS = {
    "go": "go build",
    "typescript": "npm install --no-save --install-links ../../../clients/typescript && npm run build",
    "java": "mvn -B -f ../../../clients/java install -DskipTests -pl '!semel-tests' && mvn -B package -DskipTests",
    "rust": "cp ../../../Cargo.lock . && cargo build",
    "python": "python3 -m pip install --quiet --requirement requirements.txt",
}
PYTHON_DATA = (
    '[User.objects.create_user(name, password="secret") for name in "ab"]; '
    'Product.objects.create(name="tea", stock=1000)'
)
JAVA_DATA = (
    "CREATE TABLE customer (name varchar(255) PRIMARY KEY, password varchar(255));"
    "CREATE TABLE product (name varchar(255) PRIMARY KEY, stock int NOT NULL);"
    "INSERT INTO customer VALUES ('a', '{noop}secret'), ('b', '{noop}secret'); INSERT INTO product VALUES ('tea', 1000)"
)
MIGRATIONS = {
    "go": "./shop migrate",
    "typescript": "node build/migrate.js",
    "java": f'psql $DATABASE_URL -c "{JAVA_DATA}"',
    "rust": "true",
    "python": f"python3 -m django migrate && python3 -m django shell -c '{PYTHON_DATA}'",
}


@pytest.fixture(scope="module", params=BUILDS)
def language(request):
    need_tools(BUILDS[request.param].split("&& ")[-1].split()[0], "psql", "curl", "jq")
    env = os.environ | {"CARGO_TARGET_DIR": TARGET}
    subprocess.run(BUILDS[request.param], shell=True, cwd=APPS / request.param, env=env, check=True)
    return request.param


@pytest.mark.parametrize("seed", range(1, 6))
def test_an_example_application_raises_no_alarm(shop, language, seed):
    box = shop.box
    database = start_postgres(box)
    box.serve(provider := box.port(), sys.executable, APPS / "provider.py", provider)
    box.env |= {
        "PROVIDER_URL": f"http://127.0.0.1:{provider}",
        "DATABASE_URL": database,
        "SPRING_DATASOURCE_URL": f"jdbc:postgresql://{database.partition('@')[2]}?user=postgres",
        "DJANGO_SETTINGS_MODULE": "shop.settings",
        "SECRET_KEY": "test",
        "PYTHONPATH": str(ROOT / "clients/python/src"),
        "CARGO_TARGET_DIR": TARGET,
        "MAIL_FILE": str(box.dir / "mails"),
        "MAIL_DIR": str(box.dir / "outbox"),
    }
    subprocess.run(MIGRATIONS[language], shell=True, cwd=APPS / language, env=box.env, check=True)
    config = APPS / language / "crash-test.toml"
    report = read_report(shop.command("crash-test", "--config", config, f"--seed={seed}", "--wait=2m", "--json"))
    assert (report["status"], report["passed"]) == (0, True)
    # The only effect that can be held is a mail.
    for name, verdict in report["verdicts"].items():
        if verdict != "once":
            assert (verdict, name.startswith(("kill-", "abandon-"))) == ("held", True)
            assert report["scenarios"][name]["detail"].startswith("mail is held")
