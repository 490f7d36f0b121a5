"""Hosts that each have a network namespace, /etc, /var/lib and /var/backups of their own.

Scripts stand in for ssh, scp, sudo, mail and systemctl. A unit's command runs as its user, in its directory.
"""

import re
import shutil

from containers import GATEWAY
from kit import ROOT, SEMEL

S3_BACKUP = "--backup s3://backups/semel --keyring s3://keyrings/semel --copy-credentials"
LOCAL_BACKUP = "--backup /var/backups/semel/data --keyring /var/backups/semel/keyring"
# The three hosts share a machine that may be busy.
STEADY = "\n[raft]\nheartbeat_ms = 500\nelection_ms_min = 5000\nelection_ms_max = 8000\n"
STAND_INS = {
    "scp": 'cp -r "$2" "$SITE/${3%:}/home"',
    "ssh": 'exec env -i PATH="$PATH" sh "$SITE/$2/enter" "$3"',
    "sudo": 'exec "$@"',
    "systemctl": """case $1 in
        is-active) test -e /etc/node.pid ;;
        reload) kill -HUP "$(cat /etc/node.pid)" ;;
        *) echo "$@" >> /etc/systemctl.log ;;
    esac""",
}


def install_stand_ins(network):
    (network.dir / "bin").mkdir()
    for name, script in STAND_INS.items():
        network.file(f"bin/{name}", f"#!/bin/sh\n{script}\n").chmod(0o755)
    network.env.update(SITE=str(network.dir), PATH=f"{network.dir}/bin:{network.env['PATH']}")


def unit_script(name):
    unit = dict(re.findall(r"^(\w+)=-?(.*)", (ROOT / f"deploy/systemd/{name}.service").read_text(), re.M))
    if "User" not in unit:
        return unit["ExecStart"]
    return (
        "set -a; . {EnvironmentFile}; cd {WorkingDirectory}; "
        "exec setpriv --reuid={User} --regid={Group} --clear-groups {ExecStart}"
    ).format(**unit)


class Host:
    def __init__(self, network, name, address=None):
        self.network, self.name, self.address, self.dir = network, name, address, network.dir / name
        for directory in ("home", "etc", "lib/semel", "lib/semel-maintain", "lib/bin", "backups/semel"):
            (self.dir / directory).mkdir(parents=True)
        for directory in ("lib/semel", "lib/semel-maintain"):
            shutil.chown(self.dir / directory, 999, 999)
        for file, text in {
            "passwd": "root:x:0:0::/:\nsemel:x:999:999::/:\n",
            "group": "root:x:0:\nsemel:x:999:\n",
            "hosts": f"127.0.0.1 localhost\n127.0.1.1 {name}\n",  # As on Debian.
            "resolv.conf": f"nameserver {GATEWAY}\n",
        }.items():
            (self.dir / "etc" / file).write_text(text)
        (self.dir / "lib/binary").touch()
        self.program("mail", "cat >> /var/lib/semel-maintain/inbox")
        self.program("semel", 'exec /var/lib/binary "$@"')
        join = f"nsenter --net=/run/netns/{network.namespaces[address]}" if address else ""
        (self.dir / "enter").write_text(f"""exec {join} unshare --mount sh -ec '
            cd "{self.dir}"; mount --bind "{SEMEL}" lib/binary; mount --rbind lib /var/lib; mount --bind etc /etc
            mount --bind backups /var/backups; mount -t tmpfs shm /dev/shm
            cd home; PATH=/var/lib/bin:$PATH exec bash -ec "$0"' "$1"
        """)

    def sh(self, script, **options):
        return self.network.run(self.dir / "enter", script, binary="sh", **options)

    def start(self):
        assert "enable --now semel\n" in (self.dir / "etc/systemctl.log").read_text()
        script = "echo $$ > /etc/node.pid; " + unit_script("semel")
        self.process = self.network.spawn(self.name, "sh", self.dir / "enter", script)
        self.process.until(lambda: "serving" in self.process.log.read_text())

    def program(self, name, script):
        (path := self.dir / "lib/bin" / name).write_text(f"#!/bin/sh\n{script}\n")
        path.chmod(0o755)

    def run_unit(self, name):
        return self.sh(unit_script(name))

    def read_mail(self):
        """Empties the inbox."""
        inbox = self.dir / "lib/semel-maintain/inbox"
        text = inbox.read_text() if inbox.exists() else ""
        inbox.unlink(missing_ok=True)
        return text

    def stop(self):
        self.process.close()
        self.process.log.unlink()

    def erase(self):
        """As if it was reinstalled, with only the package."""
        self.stop()
        self.sh("rm -rf /etc/semel /etc/systemctl.log /etc/node.pid /var/lib/semel/* node-*")

    def files(self):
        paths = [*self.dir.glob("etc/semel/*"), *self.dir.glob("etc/semel/tls/*")]
        return {path.name: path.read_text() for path in paths if path.is_file()}
