"""The example applications pass with their own crash-test.toml.

A seed only chooses the moments of six timed kills, so each application runs once, with a different seed.
SEMEL_TEST_SEED is the first seed, and SEMEL_TEST_CRASH_SEEDS the number of runs of each application.
"""

import os
import shutil
import subprocess
import sys

import pytest
from conftest import SEED, SEEDS, Shop, read_report
from kit import ROOT, Sandbox, need_tools, start_postgres

pytestmark = pytest.mark.slow
APPS = ROOT / "examples/apps"
TARGET = os.environ.get("CARGO_TARGET_DIR") or str(ROOT / "target")
# Java takes longest, so it starts first.
BUILDS = {
    "java": "mvn -B -f ../../../clients/java install -DskipTests -pl '!semel-tests' && mvn -B package -DskipTests",
    "go": "go build",
    "typescript": "npm install --no-save --install-links ../../../clients/typescript && npm run build",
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


@pytest.mark.parametrize("language", BUILDS)
def test_an_example_application_raises_no_alarm(tmp_path, language):
    need_tools(BUILDS[language].split("&& ")[-1].split()[0], "psql", "curl", "jq")
    env = os.environ | {"CARGO_TARGET_DIR": TARGET}
    subprocess.run(BUILDS[language], shell=True, cwd=APPS / language, env=env, check=True)
    # One test has all runs of an application, so that no other worker builds it meanwhile.
    first = SEED + list(BUILDS).index(language) * SEEDS
    assert SEEDS > 0
    for seed in range(first, first + SEEDS):
        with Sandbox(tmp_path / str(seed)) as box:
            check(crash_test(Shop(box), language, seed))


def crash_test(shop, language, seed):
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
    config = (archive_classes(box) if language == "java" else APPS / language) / "crash-test.toml"
    return read_report(shop.command("crash-test", "--config", config, f"--seed={seed}", "--wait=2m", "--json"))


def archive_classes(box):
    """Returns a copy of the Java shop with a class-data sharing archive, which more than halves each restart."""
    shutil.copy(APPS / "java/crash-test.toml", box.dir)
    box.run(
        "-Djarmode=tools", "-jar", APPS / "java/target/shop-1.jar", "extract", "--destination", "target", binary="java"
    )
    options = (
        "-XX:TieredStopAtLevel=1 -XX:+UseSerialGC -XX:ArchiveClassesAtExit=shop.jsa -Dspring.context.exit=onRefresh"
    )
    box.run(*options.split(), "-jar", "target/shop-1.jar", binary="java", SEMEL_ENDPOINT=f"http://{box.address()}")
    box.env["JDK_JAVA_OPTIONS"] = "-XX:+UseSerialGC -XX:SharedArchiveFile=shop.jsa"
    return box.dir


def check(report):
    assert (report["status"], report["passed"]) == (0, True)
    # The only effect that can be held is a mail.
    for name, verdict in report["verdicts"].items():
        if verdict != "once":
            assert (verdict, name.startswith(("kill-", "abandon-"))) == ("held", True)
            assert report["scenarios"][name]["detail"].startswith("mail is held")
