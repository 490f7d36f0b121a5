"""Installs the .deb in a throwaway copy of a minimal Debian, booted with its real systemd."""

import os
import platform
import re
import shlex
import shutil
import time
from pathlib import Path

import pytest
from hosts import LOCAL_BACKUP, S3_BACKUP
from kit import Sandbox, need_tools
from kit.manual import code_of
from shell import TOOLS, WAIT_S, attempt, run, until

WITHOUT_SETUP = """sudo systemctl enable --now semel
semel cluster init --allow-unencrypted --no-backup --admin-token-file admin.token --node 1=127.0.0.1:7172,127.0.0.1:7171
semel token create --token @admin.token --tenant acme --permission claim --out acme.token
semel run --token @acme.token report monday -- date +%N
semel run --token @acme.token report monday -- date +%N
"""


def minimal_debian():
    """Built once, from this machine's own package sources."""
    suite = platform.freedesktop_os_release()["VERSION_CODENAME"]
    root, draft = TOOLS / f"root-{suite}", TOOLS / f"root-{suite}.partial"
    if not root.exists():
        shutil.rmtree(draft, ignore_errors=True)
        draft.mkdir(parents=True)
        sources = filter(os.path.exists, ["/etc/apt/sources.list.d/debian.sources", "/etc/apt/sources.list"])
        run("mmdebstrap", "--variant=essential", "--include=systemd,passwd", suite, draft, *sources, env=os.environ)
        draft.rename(root)
    return root


def private_cgroups(cleanup):
    """A new child of this process's cgroup in each hierarchy that systemd tracks processes in."""
    current = dict(line.split(":", 2)[1:] for line in Path("/proc/self/cgroup").read_text().splitlines())
    mounts = {"name=systemd": "systemd", "": "unified"} if "name=systemd" in current else {"": ""}
    for hierarchy, mount in mounts.items():
        group = Path("/sys/fs/cgroup", mount, current[hierarchy].lstrip("/"), f"semel-test-{os.getpid()}")
        group.mkdir()
        cleanup.callback(run, "find", group, "-depth", "-type", "d", "-delete")
        yield group


@pytest.fixture
def machine(tmp_path, packages):
    """A function that runs a script as root in the booted system, which has no network beyond its own loopback."""
    need_tools("systemd-nspawn", "mmdebstrap", "nsenter", "pgrep", root=True)
    root, log = tmp_path / "debian", tmp_path / "boot.log"
    with Sandbox(tmp_path) as cleanup:
        run("cp", "--archive", minimal_debian(), root)
        cleanup.callback(shutil.rmtree, root)
        join = "".join(f"echo $$ > '{group}/cgroup.procs'; " for group in private_cgroups(cleanup))
        flags = ["--boot", "--private-network", "--register=no", "--keep-unit", "--link-journal=no"]
        flags += [
            f"--directory={root}",
            f"--machine=semel-{os.getpid()}",
            f"--bind-ro={packages}:/root/target/packages",
        ]
        nspawn = cleanup.spawn("boot", "sh", "-ec", join + 'exec systemd-nspawn "$@"', "-", *flags)
        cleanup.callback(nspawn.wait, WAIT_S)
        cleanup.callback(nspawn.terminate)

        def init():
            assert nspawn.poll() is None, log.read_text()
            return attempt("pgrep", "--parent", nspawn.pid, "--exact", "systemd").stdout.strip()

        enter = ["nsenter", f"--target={until(init, 'systemd')}", "--mount", "--pid", "--net", "--uts", "--ipc"]

        def sh(script):
            prelude = 'PATH=/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin; cd /root; sudo() { "$@"; }\n'
            return run(*enter, "/bin/bash", "-ec", prelude + script).strip()

        until(lambda: sh("systemctl is-system-running --wait || true") in ("running", "degraded"), "the boot")
        yield sh


def test_from_install_to_purge(machine, capsys):
    def unit(name):
        return machine(f"systemctl show semel --value --property={name}")

    def wait_for_restart(count):
        until(lambda: unit("NRestarts") == str(count) and unit("SubState") == "running", "a restart")

    block = code_of("install-deb") + WITHOUT_SETUP
    install, enable, *_, replay = block.splitlines()
    start = time.monotonic()
    *_, first, second = machine(block).splitlines()
    assert re.fullmatch(r"\d{9}", first) and second == first
    with capsys.disabled():
        print(f"\nfrom the .deb to a first replay: {time.monotonic() - start:.1f} s")

    assert machine("dpkg --verify semel; systemd-analyze verify --man=no semel.service 2>&1") == ""
    assert machine("stat -c '%U %a' /var/lib/semel") == "semel 700"
    pid = unit("MainPID")
    status = machine(f"cat /proc/{pid}/status")
    for line in (f"Uid:\t{machine('id -u semel')}\t", "CapBnd:\t0000000000000000", "NoNewPrivs:\t1", "Seccomp:\t2"):
        assert line in status
    assert machine(f"findmnt --task {pid} --noheadings --output VFS-OPTIONS /").startswith("ro")

    # Neither a reload nor a package upgrade restarts the node.
    machine("echo '# edited' >> /etc/semel/semel.toml; systemctl reload semel")
    assert "systemctl restart semel" in machine(install)
    machine("semel cluster snapshot --token @admin.token; semel backup --token @admin.token --out backup")
    assert (unit("MainPID"), machine("tail -1 /etc/semel/semel.toml")) == (pid, "# edited")

    machine(f"kill -KILL {pid}")
    wait_for_restart(1)
    assert machine(replay) == first

    machine("""
        mkdir /run/systemd/system/semel.service.d
        printf '[Service]\nWatchdogSec=10\nTimeoutAbortSec=1\n' > /run/systemd/system/semel.service.d/quick.conf
        install -d -o semel /var/backups/semel
        (umask 077; echo SEMEL_BACKUP_URL=/var/backups/semel > /etc/semel/semel.env)
        systemctl daemon-reload; systemctl restart semel; systemctl reset-failed semel
    """)
    until(lambda: machine("find /var/backups/semel -type f"), "a continuous backup")
    pid, pinged = unit("MainPID"), unit("WatchdogTimestampMonotonic")
    until(lambda: unit("WatchdogTimestampMonotonic") != pinged, "a watchdog ping")
    machine(f"kill -STOP {pid}")
    wait_for_restart(1)
    assert "Watchdog timeout" in machine("journalctl --unit=semel")

    pid = unit("MainPID")
    machine(f"dpkg --remove semel; test ! -e /proc/{pid}; test ! -e /usr/bin/semel")
    machine("dpkg --purge semel; test ! -e /etc/semel/semel.toml; test -e /etc/semel/semel.env")
    machine(install)
    assert (unit("ActiveState"), unit("UnitFileState")) == ("inactive", "disabled")
    machine(enable)
    assert machine(replay) == first


def test_a_message_arrives_although_its_command_delivers_in_the_background(machine):
    """As `mail` does with Exim. The second delivery takes longer than `semel maintain` waits."""
    machine(code_of("install-deb"))
    machine("echo 127.0.0.1 localhost > /etc/hosts")
    deliver = "(sleep 1; cp /tmp/spool soon; sleep 32; cp soon late) > /dev/null 2>&1 &"
    notify = shlex.quote(f"cat > /tmp/spool; setsid sh -c {shlex.quote(deliver)}")
    machine(f"semel setup --hosts localhost --out /etc/semel/setup --no-backup --notify {notify}")
    machine("sh /etc/semel/setup/start")
    until(lambda: "Semel (cluster" in machine("cat /var/lib/semel-maintain/late || true"), "the delivery")


def test_the_tarball_installs_on_a_minimal_system(machine):
    machine(code_of("install-tarball"))
    machine("""
        useradd --system --user-group semel
        install -D -m 644 -t /etc/semel /usr/local/share/doc/semel/semel.toml
        systemctl enable --now /usr/local/share/doc/semel/semel.service
        /usr/local/bin/semel health
    """)
    assert machine("stat -c '%U %a' /usr/local/bin/semel") == "root 755"


@pytest.mark.parametrize("has_package", [False, True])
def test_three_commands_to_production_on_one_host(machine, has_package):
    install, rest = code_of("one-host-setup").replace(S3_BACKUP, LOCAL_BACKUP).split("\n", 1)
    machine("""
        mkdir -p /var/backups/semel; echo 127.0.0.1 localhost semel-1.example > /etc/hosts
        printf '#!/bin/sh\n{ echo "$2"; cat; } >> inbox\n' > /usr/bin/mail; chmod +x /usr/bin/mail
    """)
    unpack = "tar -xf target/packages/semel-*.tar.gz --strip-components 2 --wildcards '*/bin/semel'; "
    machine(code_of("install-deb") if has_package else unpack + install)
    assert "Semel is running" in machine(rest)
    inbox = "cat /var/lib/semel-maintain/inbox"
    assert "every check passes" in machine(inbox)
    assert machine("systemd-analyze verify --man=no /etc/systemd/system/semel* 2>&1") == ""
    for question, answer in (("is-enabled", "enabled"), ("is-active", "active")):
        assert machine(f"systemctl {question} semel semel-maintain.timer semel-renew.timer").split() == [answer] * 3
    report = "cd /etc/semel/setup; set -a; . app/app.env; semel run report monday -- date +%N"
    outcome, pid = machine(report), machine("systemctl show semel --property=MainPID")

    # systemd reads a command as the shell does.
    subject = '"a" $b `c` \\ 100%'
    command = shlex.quote(f"mail -s {shlex.quote(subject)}")
    machine(f"semel setup --renew --out /etc/semel/setup --notify {command}; systemctl start semel-renew")
    until(lambda: "reloaded the certificates" in machine("journalctl --unit=semel"), "the renewal")
    assert (machine(report), machine("systemctl show semel --property=MainPID")) == (outcome, pid)
    if has_package:
        machine("dpkg --purge semel")
        assert machine("find /etc/systemd -name 'semel*'") == ""
        return
    until(lambda: subject in machine(f"sleep 1; {inbox}"), "the timer")
    assert "verified the backup" in machine("journalctl --unit=semel-maintain")
    machine("systemctl stop semel; systemctl start semel-maintain")
    assert "needs attention" in machine(inbox)
