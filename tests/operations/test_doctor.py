"""Provokes each finding of `semel doctor`."""

import json
import re
import shutil
from pathlib import Path

from deployment import Node, eventually, tls_variables
from kit import SEMEL, need, request, start_mock


def doctor(box, *flags, status=1, **env):
    """One line for each finding: `CHECK STATUS SUMMARY ADVICE`."""
    report = box.json("doctor", *flags, status=status, **env)
    assert (report["status"] == "ok") == (status == 0)
    assert all(one["advice"] for one in report["findings"] if one["status"] in ("warning", "critical"))
    return "\n".join("{check} {status} {summary} {advice}".format(**one) for one in report["findings"])


def finds(box, patterns, *flags, **options):
    def check():
        report = doctor(box, *flags, **options)
        for pattern in patterns:
            assert re.search(f"^{pattern}", report, re.M), f"{pattern}\n{report}"
        return report

    return eventually(check)


def passed(report):
    return set(re.findall(r"^(\w+) ok ", report, re.M))


def faketime(offset):
    library = need(next(Path("/usr/lib").glob("*/faketime/libfaketime.so.1"), None), "libfaketime")
    return {"LD_PRELOAD": str(library), "FAKETIME": offset, "DONT_FAKE_MONOTONIC": "1"}


def test_a_cluster_that_loses_node_after_node(box):
    nodes = box.cluster(3)
    finds(box, ["quorum ok 3 of 3", "backup skipped", "tokens ok"], "--skip=backup", status=0)
    leader = nodes.pop(box.json("cluster", "status")["leader_id"] - 1)
    box.env["SEMEL_ADMIN_ENDPOINT"] = leader.admin
    del box.env["SEMEL_ENDPOINT"]
    lost = nodes[0].kill()
    box.token("t", f"--endpoint={leader.client}")
    name = f"node {lost.id}"
    down = ["quorum warning 2 of 3", f"nodes critical {name} is down", f"lag warning {name}", f"disks unknown .*{name}"]
    finds(box, [*down, "tokens ok"], "--max-lag=0")
    shutil.rmtree(box.dir / f"data-{lost.id}")
    lost.start()
    finds(box, [f"nodes critical {name} runs without its data.*cluster replace {lost.id}"])
    for node in nodes:
        node.kill()
    assert not passed(finds(box, ["quorum critical .*1 of 3 voters.*--from-data-dir", "nodes critical .* not ready"]))
    leader.kill()
    assert not passed(finds(box, ["nodes unknown .*refused"], status=3))


def test_wrong_addresses_and_missing_permissions(box):
    node = Node(box).start()
    finds(box, ["quorum critical no cluster .*cluster init"], f"--admin-endpoint={node.admin}")
    box.init([node])
    finds(box, ["nodes unknown"], f"--admin-endpoint={node.client}", status=3)
    finds(box, ["tokens unknown .*--endpoint"], f"--endpoint={box.address()}")
    token = box.token("t")
    finds(box, ["tokens unknown .*forbidden.*`cluster` permission"], token, "--skip=backup")
    report = finds(box, ["quorum unknown", "nodes unknown .*unauthenticated", "disks unknown"], "--token=wrong")
    assert passed(report) == {"lag", "indeterminate"}
    node.kill().start(SEMEL_METRICS_TENANT_LABELS="true").wait_ready()
    assert not passed(doctor(box, "--token=wrong"))


def test_two_clusters(box):
    nodes = [Node(box, number) for number in (1, 2)]
    for node in nodes:
        node.process = box.spawn(node.name, SEMEL, "dev", f"--data-dir=dev-{node.id}", env=node.env)
    finds(box, ["quorum critical .*2 different clusters"], f"--admin-endpoint={nodes[0].admin},{nodes[1].admin}")


def test_expiry_and_indeterminate_records(box):
    box.run("certs", "--out=certs", "--node=1=127.0.0.1", "--days=3")
    box.cluster(SEMEL_TLS_RELOAD_S="1", **tls_variables("peer"))
    token = box.token("t", "--ttl=5d")
    box.run("suspend", "op", "k", f"--fence={box.json('claim', 'op', 'k', token)['fence']}", "--reason=lost", token)
    expiring = ["certificates warning tls.peer.cert of node 1 expires in 3d", "tokens warning .* acme expires in 5d"]
    finds(box, [*expiring, "indeterminate ok 1 "])
    finds(box, ["certificates warning tls.peer.ca"], "--expiry-warning=4000d")
    finds(box, ["certificates critical .* expired 7d ago"], **faketime("+10d"))
    for number in range(11):
        box.token(f"t{number}", "--ttl=6d")
    box.run("certs", "--out=certs", "--node=1=127.0.0.1", "--renew")
    finds(box, ["certificates ok", "indeterminate warning 1 ", "tokens warning 2 more"], "--max-indeterminate-age=0s")


def test_expired_peer_certificates_are_named_as_the_cause(box):
    certs = ["certs", "--out=certs", "--node=1=127.0.0.1", "--node=2=127.0.0.1"]
    box.run(*certs, "--days=1")
    nodes = box.cluster(2, SEMEL_TLS_RELOAD_S="1", **tls_variables("peer"))
    for node in [node.kill() for node in nodes]:
        node.start(**faketime("+2d"))
    cause = "the certificate tls.peer.cert expired at"
    assert cause in request(f"{nodes[0].admin}/readyz").text
    finds(box, ["quorum critical .*Renew the certificates", f"nodes critical .*{cause}"])
    eventually(lambda: cause in nodes[0].log.read_text())
    box.run(*certs, "--renew")
    nodes[0].wait_ready()


def test_disks_and_clocks(box):
    free = shutil.disk_usage(box.dir).free
    [node] = box.cluster(SEMEL_LIMITS_DISK_RESERVE_BYTES=str(free // 2))
    finds(box, ["disks warning node 1 is short of space"])
    node.kill().start(**faketime("-5h"))
    finds(box, ["clocks warning node 1 is 5h behind"])
    node.kill().start(SEMEL_LIMITS_DISK_RESERVE_BYTES=str(free * 4))
    finds(box, ["disks critical node 1 has a full disk"])
    node.kill().start(SEMEL_LIMITS_DISK_RESERVE_BYTES=str(free // 2), **faketime("+1d"))
    finds(box, ["clocks warning cluster time is 24h ahead of this machine"])


def test_backups_and_restores(box):
    [node] = box.cluster()
    finds(box, ["backup warning continuous backup is off on node 1"])
    box.run("backup", "--out=manual")
    (box.dir / "continuous").mkdir()
    node.kill().start(SEMEL_BACKUP_URL=str(box.dir / "continuous"))
    finds(box, ["backup ok"], status=0)
    (box.dir / "continuous").rename(box.dir / "gone")
    (box.dir / "continuous").touch()
    box.token("t")
    finds(box, ["backup critical .* behind"], "--max-backup-age=0s")
    node.kill().start(SEMEL_BACKUP_URL=str(box.dir / "continuous"))
    finds(box, ["quorum critical the cluster grants no claim .*resume-claims"])
    box.run("cluster", "resume-claims")
    assert "backup unknown node 1 has not confirmed" in doctor(box, "--max-backup-age=1h")
    box.run("restore", "manual", "--data-dir=restored")
    node.kill().start(SEMEL_DATA_DIR="restored")
    finds(box, ["recovery warning the cluster is in quarantine"])


def test_an_identity_provider_that_is_down(box):
    rule = {"subject": "billing", "permissions": ["claim"]}
    issuer = {"name": "corp", "issuer": f"http://{box.address()}", "audience": "semel", "rule": [rule]}
    box.cluster(SEMEL_AUTH_ISSUER=json.dumps([{**issuer, "tenant": "acme"}]))
    finds(box, ["issuers critical node 1 has no keys of corp"])


def test_rare_faults_in_edited_responses_of_a_real_node(box):
    [node] = box.cluster()
    status = box.json("cluster", "status")
    metrics = request(f"{node.admin}/metrics").text
    metrics = re.sub(r"(?m)^(semel_wal_stall_seconds|semel_diverged_members) .*", r"\1 40", metrics)
    metrics = metrics.replace("semel_tls_ports", "absent") + 'semel_jwks_age_seconds{issuer="\x1b[2J"} 10800\n'
    box.env["SEMEL_ADMIN_ENDPOINT"], _ = start_mock(
        box, lambda path: (200, metrics if path == "/metrics" else json.dumps(status))
    )
    finds(box, ["disks critical .*40s", "recovery critical", "issuers warning .*3h", "certificates unknown .*Upgrade"])
    text = box.run("doctor", status=1).stdout
    assert "-> Check the volume" in text and "\x1b" not in text
    for state, advice in [("diverged", "rolled-back-disk.md"), ("unreachable", "set-address")]:
        status["members"][0]["state"] = state
        finds(box, [f"nodes critical node 1 .*{advice}"])
    stranger, _ = start_mock(box, lambda _: (200, json.dumps({**status, "node_id": 2, "cluster_id": "other"})))
    status["members"] += [{"id": 2, "state": "ok", "admin": stranger, "peer": stranger}, {"id": 3, "state": "ok"}]
    finds(box, ["nodes unknown node 2 .*another cluster", "nodes unknown node 3 .*no known admin address"])
