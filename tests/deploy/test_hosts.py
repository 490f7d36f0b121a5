"""Follows docs/operations/deployment.md on three hosts."""

import json
import re
import shutil
import ssl
import threading
import time
import uuid
from concurrent.futures import ThreadPoolExecutor

import pytest
from containers import fetch, trusting
from hosts import STEADY, Host, install_stand_ins
from kit import s3_variables, start_s3
from kit.manual import code_of
from shell import until

ADMIN = "source semel-cluster/admin.env; "


class Site:
    """Three hosts that were installed as the manual says, and the operator's laptop."""

    def __init__(self, network):
        install_stand_ins(network)
        network.shared_ports.append(s3 := start_s3(network))
        self.network, self.s3, self.laptop = network, s3_variables(s3), Host(network, "laptop")
        self.hosts = [Host(network, f"semel-{n}.example", network.attach()) for n in (1, 2, 3)]
        network.publish([(host.name, host.address) for host in self.hosts])
        self.dir, self.sh = self.laptop.dir / "home/semel-cluster", self.laptop.sh
        self.install, self.init, self.check = code_of("hosts-install"), code_of("hosts-init"), code_of("hosts-check")
        self.sh(code_of("hosts-setup"), **self.s3)
        for path in self.dir.glob("node-*/semel.toml"):
            path.write_text(path.read_text() + STEADY)
        self.sh(self.install)
        for host in self.hosts:
            host.start()

    def follow(self, script, **options):
        return self.sh(ADMIN + script, **options)

    def renew(self, script=None):
        """The commands that a renewal prints, but for the final `semel doctor`."""
        return self.follow(script or code_of("hosts-renew")).stdout.partition("Next:\n")[2].splitlines()[:-1]

    def run(self, steps):
        for step in steps:
            self.sh(step)

    def clean_report(self):
        return until(lambda: self.sh(self.check), "a clean report", tolerate=AssertionError).stdout

    def doctor_finds(self, pattern):
        until(lambda: re.search(pattern, self.sh(ADMIN + "semel doctor", status=None).stdout), pattern)

    def accepts(self, host, name):
        token = (self.dir / f"app/{name}.token").read_text().strip()
        headers = {"authorization": f"Bearer {token}", "content-type": "application/json"}
        body = json.dumps({"record": {"operation": "report", "key": "monday"}})
        tls = trusting((self.dir / "app/clients-ca.pem").read_text())
        return fetch(host.address, 7171, "/v1/get", body, headers, tls=tls, name=host.name)[0] != 401


def without_entry(text, marker):
    """Deletes the table that contains `marker` from a TOML file."""
    tables = re.split(r"(?m)^(?=\[\[)", text)
    assert sum(marker in table for table in tables) == 1
    return "".join(table for table in tables if marker not in table)


def delete_entry(path, marker):
    path.write_text(without_entry(path.read_text(), marker))


@pytest.fixture
def site(network):
    return Site(network)


def test_every_ca_is_replaced_under_load(site):
    site.sh(site.init)
    site.clean_report()
    headers = {"authorization": f"Bearer {(site.dir / 'app/claim.token').read_text().strip()}"}
    headers["content-type"] = "application/json"
    first_cas, is_over, claimed = [path.read_text() for path in site.dir.glob("ca/*-ca.pem")], threading.Event(), []

    def claim_without_retries():
        while not is_over.wait(0.05):
            host, tls = site.hosts[len(claimed) % 3], trusting((site.dir / "app/clients-ca.pem").read_text())
            record = {"operation": "pay", "key": f"order-{len(claimed)}"}
            body = json.dumps({"record": record, "request": {}, "attempt_id": str(uuid.uuid4())})
            status, text = fetch(host.address, 7171, "/v1/claim", body, headers, tls=tls, name=host.name)
            assert status == 200, text
            claimed.append(json.loads(text)["answer"])

    with ThreadPoolExecutor() as pool:
        load = pool.submit(claim_without_retries)
        try:
            for step in (code_of("ca-add"), code_of("ca-switch"), code_of("ca-remove")):
                site.sh(step)
                for install in site.renew():
                    site.sh(install)
                    enough = len(claimed) + 6
                    until(lambda enough=enough: load.done() or len(claimed) > enough, "claims through each node")
                site.clean_report()
        finally:
            is_over.set()
        load.result()
    assert set(claimed) == {"new"}
    in_use = [text for host in site.hosts for text in host.files().values()]
    assert not [ca for ca in first_cas if any(ca in text for text in in_use)]


def test_a_skipped_step_of_replacing_a_ca_is_refused_or_found(site):
    site.sh(site.init)
    site.sh(code_of("ca-add").replace("peers clients operators", "peers"))
    site.renew()
    site.doctor_finds(r"warning +certificates .*node 1, node 2, node 3")
    site.sh(code_of("ca-switch").replace("peers clients operators", "peers"))
    install = site.renew()[0]
    assert "#replace-a-ca" in site.sh(install, status=1).stderr
    site.hosts[0].sh("cp node-1/tls/* /etc/semel/tls; systemctl reload semel")
    site.doctor_finds(r"critical +certificates .*node 1 .* node 2, node 3")


def test_a_year_with_the_manual(site):
    first, second, third = site.hosts
    site.sh(site.init)
    outcome, *report = site.clean_report().splitlines()
    assert "3 of 3 voters" in report[0] and report[-1] == "0 critical, 0 warning, 0 unknown"
    assert not [path for path in first.dir.glob("lib/semel/**/*") if path.is_file() and b"monday" in path.read_bytes()]
    site.sh(site.init)
    # The commands that `semel doctor` advises work with the same variables.
    assert "monday" in site.sh(ADMIN + "semel list").stdout

    before = first.files()
    site.run(site.renew())
    after = first.files()
    assert {name for name in after if after[name] != before[name]} == {name for name in after if "node-1" in name}
    until(lambda: ssl.get_server_certificate((first.address, 7171)) == after["node-1-client.pem"], "the reload")

    shutil.copytree(site.dir, site.dir.with_name("january"))
    site.follow(code_of("generate-key"))
    site.doctor_finds(r"(?s)seal.keys has key 1 .*key 2.*To hand the new key out")
    site.run(site.renew())
    site.follow(code_of("rotate-key"))
    until(lambda: "unused" in site.sh(ADMIN + "semel keys status").stdout, "the rotation")
    delete_entry(site.dir / "seal.keys", "id = 1\n")
    steps = site.renew()
    # A follower may need a moment to learn that the key is unused.
    until(lambda: site.run(steps) is None, "the removal", tolerate=AssertionError, wait_s=60)
    assert "id = 1" not in first.files()["seal.keys"]

    shutil.copytree(site.dir, site.dir.with_name("june"))
    delete_entry(site.dir / "tokens.toml", 'name = "proxy"')
    steps = site.renew()
    site.run(steps[:1])
    site.doctor_finds(
        r"(?s)static tokens differ: on node 1: file:claim, file:reconcile, file:finish, file:maintain with"
        r".*install\s+--force"
    )
    site.run(steps[1:])
    until(lambda: not any(site.accepts(host, "proxy") for host in site.hosts), "the revocation")
    assert "newer files" in site.sh(steps[0].replace("semel-cluster", "june"), status=1).stderr
    site.clean_report()

    site.network.publish([*site.network.records, ("db-3.example", third.address)])
    (site.network.dir / "db-3.example").symlink_to(third.dir)
    site.run(site.renew(code_of("hosts-rename")))
    site.network.publish([record for record in site.network.records if record[0] != third.name])
    third.name = "db-3.example"
    assert 'hosts = ["db-3.example"]' in third.files()["semel.toml"]
    site.clean_report()

    # A host that is rebuilt from an old copy of the directory stays out, with the reason.
    for copy, reason in (("january", "node 2 lacks encryption key 2"), ("june", "other static tokens")):
        second.erase()
        site.sh(steps[1].replace("semel-cluster", copy))
        second.start()
        assert reason in site.follow(code_of("replace-disk"), status=1).stderr
    site.sh(steps[1])
    until(lambda: site.follow(code_of("replace-disk")), "the old disk to be forgotten", tolerate=AssertionError)
    site.sh(ADMIN + f"semel health --ready --admin-endpoint https://{second.name}:7173")
    assert site.accepts(second, "claim") and not site.accepts(second, "proxy")
    assert site.clean_report().splitlines()[0] == outcome

    # Hosts that agree with an outdated directory would accept the deleted token. Only the backup knows better.
    for host in site.hosts:
        host.erase()
    site.sh("cp -rp semel-cluster outdated; cp june/tokens.toml outdated")
    site.run(site.sh("semel setup --renew --out outdated").stdout.partition("Next:\n")[2].splitlines()[:-1])
    for host in site.hosts:
        host.start()
    assert "the old cluster had replaced" in site.sh("sh outdated/restore", status=1).stderr

    # The directory alone, without the operator's S3 variables, restores the cluster on empty hosts.
    for host in site.hosts:
        host.erase()
    site.run(site.renew())
    second.sh("cp ../../laptop/home/june/tokens.toml /etc/semel")
    for host in site.hosts:
        host.start()
    now = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime())
    restore = re.sub(r"--gap-end \S+", f"--gap-end {now}", "set -e\n" + code_of("hosts-restore"))
    assert "node 2 has other static tokens" in site.sh(restore, status=1).stderr
    second.sh(f"sh {site.dir}/node-2/install --force")
    until(lambda: "--ignore-backup" in site.sh(site.init, status=1).stderr, "the reload")
    site.sh(restore)
    site.sh(ADMIN + "semel cluster end-quarantine")
    assert site.clean_report().splitlines()[0] == outcome
    assert not any(site.accepts(host, "proxy") for host in site.hosts)


def test_mistakes_are_named_and_lose_nothing(site):
    first, second, third = site.hosts
    members = " ".join(f"--node={n}={host.name}:7172,{host.name}:7171" for n, host in enumerate(site.hosts, 1))
    as_app = f"unset SEMEL_CERT SEMEL_KEY; semel cluster init --token @semel-cluster/app/claim.token {members}"
    assert "forbidden" in site.sh(ADMIN + as_app, status=1).stderr
    site.sh(site.init)
    outcome = site.clean_report().splitlines()[0]

    # Neither another node's files nor another cluster's replace anything.
    before = first.files()
    site.sh("semel setup --hosts semel-1.example --no-backup --out other")
    for wrong in ("semel-cluster/node-2", "other/node-1"):
        assert "nothing was changed" in first.sh(f"sh {site.dir.parent}/{wrong}/install", status=1).stderr
    assert first.files() == before

    # A token that was deleted only on a host does not come back there, and its other edits stay too.
    delete_entry(first.dir / "etc/semel/tokens.toml", 'name = "proxy"')
    first.sh("printf '[limits]\\nwal_segment_bytes = 1048576\\n' >> /etc/semel/semel.toml")
    edited, steps = first.files(), site.renew()
    assert "tokens.toml: it was edited on this host" in site.sh(steps[0], status=1).stderr
    assert [first.files()[name] for name in ("tokens.toml", "semel.toml")] == [
        edited["tokens.toml"],
        edited["semel.toml"],
    ]
    assert first.files()["node-1-client.pem"] != edited["node-1-client.pem"]
    delete_entry(site.dir / "tokens.toml", 'name = "proxy"')
    site.run(site.renew())
    site.clean_report()

    # The key in use is deleted from the directory before the rotation.
    site.follow(code_of("generate-key"))
    delete_entry(site.dir / "seal.keys", "id = 1\n")
    site.doctor_finds("critical +copies")
    assert "needs one of its keys" in site.sh(site.renew()[1], status=1).stderr
    assert second.files()["seal.keys"] == before["seal.keys"]
    [retired] = site.dir.glob("retired/*")
    shutil.copy(retired, site.dir / "seal.keys")
    site.run(site.renew())

    # The command that `init` advises for a lost cluster works as printed.
    for host in site.hosts:
        host.stop()
    for host in site.hosts:
        host.sh("rm -r /var/lib/semel/*")
        host.start()
    [advice] = re.findall("`(semel restore .*)`", site.sh(site.init, status=1).stderr)
    site.sh(f"{ADMIN}{advice}; semel cluster end-quarantine", **site.s3)
    assert site.clean_report().splitlines()[0] == outcome

    # An admin port that only its own host can reach is named as the cause.
    third.stop()
    third.sh("sed -i s/0.0.0.0:7173/127.0.0.1:7173/ /etc/semel/semel.toml")
    third.start()
    site.doctor_finds("its own loopback")
