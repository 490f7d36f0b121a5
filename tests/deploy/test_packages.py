"""What can be checked about the packages quickly and without root."""

import base64
import csv
import hashlib
import importlib
import os
import re
import zipfile

import pytest
from kit import ROOT, need_tools
from shell import CHART, environment, refused, run

PACKAGE = ROOT / "scripts/package"


def test_checksums_cover_every_package(packages):
    checked = re.findall("^(.*): OK$", run("sha256sum", "--check", "--strict", "SHA256SUMS", cwd=packages), re.M)
    assert len(checked) == 5 and sorted([*checked, "SHA256SUMS"]) == sorted(os.listdir(packages))


def test_the_builders_settings_do_not_change_the_packages(checkout, packages):
    settings = environment(TZ="Asia/Tokyo", SEMEL_ENDPOINT="http://127.0.0.1:1")
    run(PACKAGE, "--binary=semel", "--fast", "--out=built again", cwd=checkout, env=settings, umask=0o077)
    assert (checkout / "built again/SHA256SUMS").read_text() == (packages / "SHA256SUMS").read_text()


@pytest.mark.parametrize(
    "argument, message",
    [
        ("rpm", "unknown format"),
        ("--binary=absent", "No such file"),
        (f"--binary={PACKAGE}", "not a Linux executable"),
        ("--binary=/bin/true", "is not Semel"),
    ],
)
def test_bad_input_changes_nothing(checkout, tmp_path, argument, message):
    error = refused(PACKAGE, f"--binary={checkout}/semel", f"--out={tmp_path}", argument)
    assert message in error and "Traceback" not in error
    assert not os.listdir(tmp_path)


def test_the_tarball_has_man_pages_and_completions(checkout, packages):
    need_tools("man")
    run("tar", "-xf", *packages.glob("*.tar.gz"), "-C", checkout)
    [share] = checkout.glob("semel-*/share")
    assert "--admin-token-file" in run("man", "-M", share / "man", "semel-cluster-init")
    assert "_semel" in run("bash", "-ec", "source bash-completion/completions/semel; complete -p semel", cwd=share)


def test_notices_name_every_crate_and_each_text_once(tmp_path, monkeypatch):
    monkeypatch.syspath_prepend(ROOT / "scripts")
    for crate, file in [("a-1", "LICENSE"), ("b-1", "c/Copying.txt"), ("c-1", "README")]:
        (tmp_path / crate / file).parent.mkdir(parents=True)
        (tmp_path / crate / file).write_text("terms\n")
        (tmp_path / crate / "Cargo.toml").write_text('[package]\nlicense = "MIT"\n')
    notices = importlib.import_module("packager.cargo").notices(tmp_path.iterdir())
    assert notices == b'==== a-1, b-1\n\nterms\n\n==== c-1\n\nlicense = "MIT"\n\n'


def test_the_unit_is_hardened():
    need_tools("systemd-analyze")
    report = run("systemd-analyze", "security", "--offline=true", ROOT / "deploy/systemd/semel.service")
    assert float(re.search(r"Overall exposure level for semel.service: ([\d.]+)", report)[1]) < 2


def test_deployment_files_name_this_version(checkout):
    version = run(checkout / "semel", "--version").split()[1]
    assert f'appVersion: "{version}"' in (CHART / "Chart.yaml").read_text()
    for path in ("deploy/Dockerfile", "deploy/compose/compose.yaml", "docs/operations/deployment.md"):
        assert set(re.findall(r"localhost/semel:([\w.-]+)", (ROOT / path).read_text())) == {version}


@pytest.mark.parametrize(
    "elf, tag",
    [
        ("(NEEDED) [libc.so.6]\nGLIBC_2.9 GLIBC_2.34 GLIBC_2.3.4", "manylinux_2_34_x86_64"),
        ("(NEEDED) [libc.so.6]\n(NEEDED) [libzstd.so.1]\nGLIBC_2.34", "linux_x86_64"),
        ("(NEEDED) [libc.so.6]\nGLIBC_2.34 GLIBC_ABI_DT_RELR", "linux_x86_64"),
        ("(NEEDED) [libc.musl-x86_64.so.1]", "linux_x86_64"),
    ],
)
def test_the_wheels_tag_follows_the_binary(monkeypatch, elf, tag):
    monkeypatch.syspath_prepend(ROOT / "scripts")
    assert importlib.import_module("packager.wheel").platform_tag(elf, "x86_64") == tag


def test_the_wheel_records_every_file(packages):
    with zipfile.ZipFile(*packages.glob("*.whl")) as wheel:
        *names, index = wheel.namelist()
        recorded = {name: digest for name, digest, _ in csv.reader(wheel.read(index).decode().splitlines())}
        for name in names:
            digest = base64.urlsafe_b64encode(hashlib.sha256(wheel.read(name)).digest()).decode()
            assert recorded[name] == f"sha256={digest.rstrip('=')}"


def test_the_clock_unit_waits_for_synchronization_but_not_forever(box):
    need_tools("systemd-analyze")
    unit = ROOT / "deploy/systemd/semel-time-sync.service"
    assert unit.name not in box.run("verify", unit, binary="systemd-analyze").stderr
    assert len(re.findall(f"(?m)^(Wants|After)=.*{unit.name}", unit.with_name("semel.service").read_text())) == 2
    script = re.search(r"ExecStart=/bin/sh -c '(.*)'", unit.read_text(), re.S)[1].replace("$$", "$")
    mocks = (
        "n=0; sleep() { n=$((n + 1)); echo tick; }; timedatectl() { [ $n -ge $AFTER ] && echo NTPSynchronized=yes; };"
    )
    for after_s, waits_s in ((0, 0), (3, 3), (999, 120)):
        printed = box.run("-c", mocks + script, binary="sh", AFTER=str(after_s)).stdout
        assert (printed.count("tick"), "not synchronized" in printed) == (waits_s, after_s > waits_s)
