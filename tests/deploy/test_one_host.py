"""Follows docs/operations/deployment.md on the hosts of `hosts.py`. test_deb.py runs the units under systemd."""

import itertools
import json
import shutil
import threading
import time
from base64 import b64decode
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from uuid import uuid4

import pytest
from containers import fetch, trusting
from hosts import LOCAL_BACKUP, S3_BACKUP, STEADY, Host, install_stand_ins
from kit import ROOT, need, s3_variables, start_s3
from kit.manual import code_of
from shell import run, until

SETUP = "/etc/semel/setup"
ADMIN = f"source {SETUP}/admin.env; "
APP = f"cd {SETUP}; set -a; . app/app.env; "
WELL = "every check passes"


def create_hosts(network, count):
    install_stand_ins(network)
    hosts = [Host(network, f"semel-{n + 1}.example", network.attach()) for n in range(count)]
    network.publish([(host.name, host.address) for host in hosts])
    return hosts


def run_start(host, script):
    """Starts the node when the script asks systemd for it."""
    with ThreadPoolExecutor() as pool:
        done = pool.submit(host.sh, script)
        until(lambda: done.done() or "start semel\n" in (host.dir / "etc/systemctl.log").read_text(), "the install")
        if not done.done():
            host.start()
        return done.result()


def set_up(host, backup=S3_BACKUP, name=None, **env):
    _, setup, start = code_of("one-host-setup").replace("\\\n", "").splitlines()
    assert start in host.sh(setup.replace(S3_BACKUP, backup).replace(host.name, name or host.name), **env).stdout
    return start


def test_a_year_without_chores(network):
    """The clock jumps a fortnight at a time. The node follows such a jump only after a restart and a confirmation."""
    library = need(next(Path("/usr/lib").glob("*/faketime/libfaketimeMT.so.1"), None), "libfaketime")
    [host] = create_hosts(network, 1)
    run_start(host, set_up(host, LOCAL_BACKUP))
    for timer in ("maintain", "renew"):
        assert f"--now semel-{timer}.timer" in (host.dir / "etc/systemctl.log").read_text()
    host.sh(f"cp -a {SETUP} copy; cp -a {SETUP}/app app")
    as_app = "set -a; . app/app.env; "
    host.sh(ADMIN + "semel token create --tenant default --permission claim --ttl 100d --note night-shift")

    def travel(day):
        clock = f"LD_PRELOAD={library} FAKETIME=+{day}d DONT_FAKE_MONOTONIC=1"
        host.program("semel", f'exec env {clock} /var/lib/binary "$@"')

    def confirm(day):
        command = ADMIN + f"semel cluster confirm-time $(date -u -d '+{day} days' +%FT%TZ)"
        until(lambda: host.sh(command), "the confirmation", tolerate=AssertionError)

    messages = {}
    for day in range(0, 379, 14):
        host.stop()
        travel(day)
        host.start()
        # The renewal is broken for ten weeks, as by a typing error in the directory.
        if not 200 < day < 270:
            host.run_unit("semel-renew")
        confirm(day)
        order = as_app + f"semel run order {day} -- head -c 9 /proc/sys/kernel/random/uuid"
        outcome = host.sh(order).stdout
        if day == 140:
            fence = json.loads(host.sh(as_app + "semel claim charge 7 --json").stdout)["fence"]
            host.sh(as_app + f"semel suspend charge 7 --fence {fence} --reason timeout")
        if day == 168:
            host.sh(ADMIN + "semel resolve charge 7 --no-effect --evidence 'asked the bank'")
        until(lambda: "verified the backup" in host.run_unit("semel-maintain").stderr, f"day {day}", wait_s=60)
        if text := host.read_mail():
            messages[day] = text

    expected = {0: WELL, 84: "expires in 16d", 98: "of default expires", 112: WELL, 154: "a person", 168: WELL}
    expected |= {266: "tls.peer.cert of node 1 expires in 20d", 280: WELL}
    assert messages.keys() == expected.keys(), messages
    assert all(expected[day] in text for day, text in messages.items()), messages

    backup = "/var/backups/semel"
    decrypt = f"semel audit decrypt $file --keys copy/seal.keys --keyring {backup}/keyring/*/*.ring"
    exported = host.sh(f"for file in {backup}/data/audit/*/tenant-default/*; do {decrypt}; done").stdout
    live = host.sh(ADMIN + "semel audit export --tenant default").stdout
    assert "asked the bank" in exported and row_hashes(exported) == row_hashes(live)

    # The copy of the first day, whose certificates have long expired, brings a lost host back.
    host.sh(ADMIN + "semel backup --now")
    host.erase()
    host.sh(f"mkdir /etc/semel; cp -a copy {SETUP}")
    assert "replaces a lost one" in run_start(host, code_of("one-host-restore")).stderr
    assert host.sh(order).stdout == outcome

    # A host that was off for longer than its certificates last says so, and the timer repairs it.
    host.stop()
    travel(500)
    host.start()
    assert "Renew the certificates" in host.sh(ADMIN + "semel doctor", status=3).stdout
    host.run_unit("semel-renew")
    confirm(500)
    until(lambda: host.sh(ADMIN + "semel health --ready"), "the new certificates", tolerate=AssertionError)


def row_hashes(export):
    return [row["hash"] for row in map(json.loads, export.splitlines()) if "head" not in row]


def test_a_rebuilt_host_without_its_backup_gets_no_empty_cluster(network):
    [host] = create_hosts(network, 1)
    run_start(host, start := set_up(host, LOCAL_BACKUP))
    host.sh(start)
    host.stop()
    host.sh("rm -r /var/lib/semel/* /var/backups/semel/*")
    host.start()
    assert "replaces a lost one" in host.sh(start, status=1).stderr
    assert "semel-backup" in host.sh(f"sh {SETUP}/init", status=1).stderr
    host.sh(ADMIN + "semel health --ready", status=1)


@pytest.mark.parametrize("backup", [LOCAL_BACKUP, "--no-backup"])
def test_a_copy_from_before_the_first_start_creates_no_cluster(network, backup):
    """A directory of release 0.4.0 looks the same, because that release didn't record the first start."""
    [host] = create_hosts(network, 1)
    start = set_up(host, backup)
    host.sh(f"cp -a {SETUP} copy")
    run_start(host, start)
    released = network.file("start", run("git", "-C", ROOT, "show", "0ba3a178:src/cli/setup/start.sh"))
    for script in ("copy/start", released):
        host.erase()
        host.sh(f"rm -rf /var/backups/semel/*; mkdir /etc/semel; cp -a copy {SETUP}; cp {script} {SETUP}/start")
        assert "replaces a lost one" in run_start(host, f"! {start}").stderr
        host.sh(ADMIN + "semel health --ready", status=1)
    fix = host.sh(start, status=1).stderr.partition("create an empty one: ")[2]
    if backup == LOCAL_BACKUP:
        assert "semel-backup" in host.sh(fix, status=1).stderr
        host.sh("install -d -o semel /var/backups/semel/data; touch /var/backups/semel/data/semel-backup")
    assert "Semel is running" in host.sh(fix).stdout


@pytest.mark.parametrize("name", ["semel-1.example", "localhost"])
def test_growing_to_three_nodes_under_load_loses_no_key(network, name):
    network.shared_ports.append(s3 := start_s3(network))
    first, *others = hosts = create_hosts(network, 3)
    run_start(first, set_up(first, name=name, **s3_variables(s3)))
    app = shutil.copytree(first.dir / "etc/semel/setup/app", network.dir / "app")
    tls = trusting((app / "clients-ca.pem").read_text())
    headers = {"authorization": f"Bearer {(app / 'claim.token').read_text().strip()}"}
    headers["content-type"] = "application/json"
    report = APP + "semel run report monday -- date +%N"
    outcome = first.sh(report).stdout

    def call(host, path, key, **fields):
        body = json.dumps({"record": {"operation": "order", "key": key}, **fields})

        def attempt():
            status, text = fetch(host.address, 7171, path, body, headers, tls=tls, name=host.name)
            assert status == 200 or status >= 500, text
            return status == 200 and json.loads(text)

        return until(attempt, f"{path} of {key}", wait_s=60)

    def claim(host, key):
        return call(host, "/v1/claim", key, attempt_id=str(uuid4()), request={"cents": 100})

    def work():
        while not stop.is_set():
            answer = claim(first, key := str(next(numbers)))
            assert answer["answer"] == "new"
            call(first, "/v1/complete", key, fence=answer["fence"], outcome={"status": 200, "body_text": key})
            completed.append(key)
            time.sleep(0.05)

    stop, numbers, completed = threading.Event(), itertools.count(), []
    with ThreadPoolExecutor() as pool:
        workers = [pool.submit(work) for _ in range(4)]
        try:
            printed = first.sh(code_of("one-host-grow")).stdout
            *steps, doctor = printed.partition("Next:\n")[2].splitlines()
            for path in first.dir.glob("etc/semel/setup/node-[23]/semel.toml"):
                path.write_text(path.read_text() + STEADY)
            for step, host in itertools.zip_longest(steps, hosts):
                first.sh(step)
                if "systemctl restart" in step:
                    host.stop()
                if host in others or "systemctl restart" in step:
                    host.start()
                goal = len(completed) + 20
                until(lambda goal=goal: len(completed) > goal or any(one.done() for one in workers), "more orders")
        finally:
            stop.set()
        for worker in workers:
            worker.result()
    assert "3 of 3 voters" in until(lambda: first.sh(doctor), "a clean report", tolerate=AssertionError).stdout
    first.run_unit("semel-renew")
    for host in hosts:
        host.run_unit("semel-maintain")
    assert [WELL in text for host in hosts if (text := host.read_mail())] == [True]

    first.stop()
    for key in completed:
        assert b64decode(claim(others[0], key)["outcome"]["body"]).decode() == key
    assert first.sh(report).stdout == outcome
    print(f"{len(completed)} keys were completed while the cluster grew")
    for host in others:
        host.run_unit("semel-maintain")
    assert "node 1 is down" in "".join(host.read_mail() for host in others)
