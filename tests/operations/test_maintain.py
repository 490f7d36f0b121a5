"""`semel maintain`: its messages, the daily verification and the audit export."""

import json
import re

import pytest
from deployment import eventually
from kit import ROOT, Node, leader_of, start_cluster, start_mock, token, until, write_tokens


def maintain(box, node, *flags, notify="cat >> inbox", **options):
    flags = ["--state-dir=state", f"--notify={notify}", "--max-indeterminate-age=0s", *flags]
    return box.run("maintain", *flags, **options, **node.env)


def a_day_passes(box):
    state = json.loads((box.dir / "state/state.json").read_text())
    for entry in filter(None, state.values()):
        entry["at_ms"] -= 86_400_000
    box.file("state/state.json", json.dumps(state))


def test_a_message_is_sent_when_there_is_news_and_until_it_arrives(box):
    [node] = box.cluster(SEMEL_MAINTAIN_SKIP="backup")
    token = box.token("t")

    def message(**options):
        inbox = box.file("inbox", "")
        maintain(box, node, notify='test ! -e broken && test -z "$SEMEL_TOKEN" && cat >> inbox', **options)
        return inbox.read_text()

    def hold(key):
        fence = f"--fence={box.json('claim', 'op', key, token)['fence']}"
        box.run("suspend", "op", key, fence, "--reason=lost", token)
        return ["resolve", "op", key, "--no-effect", "--evidence=checked", token]

    assert "every check passes" in message()
    a_day_passes(box)
    assert message() == ""
    verdicts = [hold("a")]
    assert "held           1 " in eventually(message)
    assert message() == ""
    a_day_passes(box)
    assert "held           1 " in message()
    verdicts.append(hold("b"))
    broken = box.file("broken", "")
    eventually(lambda: message(status=1) == "")
    broken.unlink()
    assert "held           2 " in message()
    for verdict in verdicts:
        box.run(*verdict)
    assert "every check passes" in eventually(message)

    address, paths = start_mock(box, lambda path: (int(path[1:4]), "", ("location", "/200")))
    for url in (f"http://{address}/302-secret", f"http://{address}/500-secret", f"http://{box.address()}/secret"):
        assert "secret" not in maintain(box, node, notify=url, status=1).stderr
    for _ in range(2):
        maintain(box, node, notify=f"http://{address}/200")
    assert paths.count("/200") == 1


def test_a_message_names_the_requests_that_were_held_last(box):
    write_tokens(box, "acme", "globex")
    [node] = box.cluster(SEMEL_MAINTAIN_SKIP="backup", SEMEL_AUTH_TOKEN_FILE="tokens.toml")

    def hold(key, tenant="acme", **fields):
        node.call("suspend", key, tenant, fence=node.claim(key, tenant, **fields)["fence"])

    for number in range(12):
        hold(f"cart-{number}", labels={"order": str(number)})
    hold("no-label", "globex")
    hold("hostile", labels={"order": "x\n~!touch broken"})
    hold("goes-on", on_failure="retry")
    request = node.claim("with-step", steps=True, durable=True, kept_request="{}", labels={"order": "mailed"})
    owner = {"record": {"operation": "pay", "key": "with-step"}, "fence": request["fence"]}
    step = {"record": {"operation": "mail", "key": request["downstream_key"]}}
    claim = node.api("claim", step | {"request": {}, "on_failure": "hold", "step_of": owner})
    node.api("suspend", step | {"fence": claim["fence"], "needs_person": True, "reason": "no such address"})
    node.api("suspend", owner)

    def message():
        done = maintain(box, node, notify="cat > inbox")
        assert "order=" not in done.stdout + done.stderr
        return "15 requests need" in done.stdout and (box.dir / "inbox").read_text()

    text = eventually(message)
    names, reasons = zip(*re.findall(r"(?m)^  (\w+: .*?): (.*)", text), strict=False)
    assert (
        len(names) == 10 and names[0] == "acme: order=mailed (pay)" and reasons[0].endswith("`mail`: no such address")
    )
    assert {"globex: no-label (pay)", *(f"acme: order={number} (pay)" for number in range(5, 12))} < set(names)
    assert not [part for part in ("cart-", "goes-on", "sml_", "\n~", token("acme")) if part in text]
    for name, key in [("acme: order=7 (pay)", "cart-7"), ("globex: no-label (pay)", "no-label")]:
        tenant, term, _ = name.replace(":", "").split()
        found = box.json("find", term, f"--endpoint={node.url}", f"--token={token(tenant)}")
        assert [one["record"]["key"] for one in found["records"]] == [key]


def test_a_follower_reports_only_that_a_problem_of_its_own_message_has_ended(box):
    nodes = start_cluster(box)
    leader = leader_of(nodes)
    follower = next(node for node in nodes if node is not leader)

    def message(node):
        inbox = box.file("inbox", "")
        maintain(box, node, f"--config={node.name}.toml", "--skip=backup", *node.admin_flags())
        return inbox.read_text()

    def hold(key):
        leader.call("suspend", key, fence=leader.claim(key)["fence"])
        until(lambda: leader.metric("semel_oldest_held_request_age_seconds") > 0, "an age")

    # The follower has the state of a node that has led, and has reported a held request.
    hold("a")
    assert "1 request needs" in eventually(lambda: message(leader))
    hold("b")
    until(lambda: all(node.metric("semel_held_requests") == 2 for node in nodes), "the count")
    assert message(follower) == ""
    for key in "ab":
        verdict = {"verdict": "completed", "outcome": {"status": 200}, "evidence": "it is paid"}
        leader.call("resolve", key, version=leader.call("get", key)["version"], **verdict)
    assert "a person" not in eventually(lambda: message(follower))


def test_a_single_node_names_them_with_its_support_token(box):
    [node] = box.cluster(SEMEL_MAINTAIN_SKIP="backup")
    flag = box.token("support")
    fence = box.json("claim", "op", "k", "--label=order=7", flag)["fence"]
    box.run("suspend", "op", "k", f"--fence={fence}", flag)
    tokens = (box.dir / "support").read_text().strip() + ", older"
    eventually(lambda: "1 request needs" in maintain(box, node, SEMEL_SUPPORT_TOKEN=tokens).stdout)
    assert "acme: order=7 (op)" in (box.dir / "inbox").read_text()


@pytest.mark.parametrize("background", ["({}) &", "setsid sh -c '({}) &'"])
def test_a_delivery_in_the_background_ends_before_the_run_does(box, background):
    config = box.file("semel.toml", "listne = 1\n")
    command = "cat > spool; exec > /dev/null 2>&1; " + background.format("sleep 1; mv spool inbox")
    box.run("maintain", f"--config={config}", "--state-dir=state", f"--notify={command}", status=2)
    assert "listne" in (box.dir / "inbox").read_text()


def test_the_audit_export_stays_encrypted_and_damage_is_reported(box):
    box.run("keys", "generate", "--out=seal.keys")
    urls = {"SEMEL_BACKUP_URL": str(box.dir / "backup"), "SEMEL_BACKUP_KEYRING_URL": str(box.dir / "ring")}
    [node] = box.cluster(SEMEL_SEAL_KEY_FILE="seal.keys", **urls)
    box.run("token", "create", "--permission=cluster")
    for number in range(2):
        created = box.json("token", "create", "--tenant=acme", "--permission=claim")
        box.run("token", "revoke", created["token_id"], f"--reason=dismissed-{number}")
        box.run("backup", "--now")
        eventually(lambda: "verified the backup" in maintain(box, node).stderr)
        assert "verified" not in maintain(box, node).stderr
        a_day_passes(box)

    keys = ["--keys=seal.keys", f"--keyring={max(box.dir.glob('ring/*/*.ring'))}"]
    files, lines = sorted(box.dir.glob("backup/audit/*/tenant-acme/*")), []
    assert len(files) == 2 and list(box.dir.glob("backup/audit/*/cluster/*"))
    for number, file in enumerate(files):
        box.run("verify", "audit", file)
        plain = box.run("audit", "decrypt", file, *keys).stdout
        assert f"dismissed-{number}" in plain and "dismissed" not in file.read_text()
        lines[-1:] = plain.splitlines()
    assert "from row 1 " in box.run("verify", "audit", box.file("whole", "\n".join(lines)), *keys).stdout
    changed = box.file("changed", files[0].read_text().replace("token_revoked", "token_created"))
    assert box.run("audit", "decrypt", changed, *keys, status=1).stdout == ""

    files[1].rename(files[1].with_name(files[1].name[:21] + "0" * 64 + ".audit"))
    assert "rolled back or changed" in maintain(box, node).stdout
    # The node itself scrubs only the newest snapshot.
    min(box.dir.glob("backup/*/snapshots/*/data/part-000000")).write_bytes(b"damaged")
    a_day_passes(box)
    assert "part-000000" in maintain(box, node).stdout


def test_a_broken_configuration_is_reported_too(box):
    config = box.file("semel.toml", "listne = 1\n")
    box.run("maintain", f"--config={config}", "--state-dir=state", "--notify=cat > inbox", status=2)
    assert "listne" in (box.dir / "inbox").read_text()


@pytest.mark.slow
def test_a_node_that_is_down_and_a_command_that_hangs(box):
    [node] = box.cluster()
    done = maintain(box, node.kill(), notify="cat > inbox; sleep 1000", status=1)
    assert "did not finish" in done.stderr and "refused" in (box.dir / "inbox").read_text()


def test_it_runs_as_the_manual_writes_it(box):
    """With only the node's configuration, from which it takes the port, the token and the CA."""
    box.run("certs", "--out=certs", "--node=1=localhost,127.0.0.1")
    write_tokens(box, "acme")
    tls = "".join(
        f'tls.admin.{part} = "certs/node-1-admin{end}.pem"\n' for part, end in [("cert", ""), ("key", "-key")]
    )
    node = Node(box, config=tls).launch()
    admin = [f"--admin-endpoint=https://{node.admin}", "--ca=certs/clients-ca.pem", f"--token={token('admin')}"]
    eventually(lambda: box.run("cluster", "init", f"--node={node.member}", *admin))
    eventually(lambda: box.run("health", "--ready", *admin[:2]))
    [line] = re.findall(r"`semel (maintain .*?)`", (ROOT / "docs/operations/deployment.md").read_text())
    arguments = re.sub(r"\S+\.toml", f"{node.name}.toml", line).split()
    assert "every check passes" in box.run(*arguments, SEMEL_MAINTAIN_SKIP="backup").stdout
    assert box.run(*arguments, SEMEL_MAINTAIN_SKIP="backup").stdout == ""
