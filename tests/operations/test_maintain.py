"""`semel maintain`: its messages, the daily verification and the audit export."""

import json

import pytest
from deployment import eventually
from kit import start_mock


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
    assert "indeterminate  1 " in eventually(message)
    assert message() == ""
    a_day_passes(box)
    assert "indeterminate  1 " in message()
    verdicts.append(hold("b"))
    broken = box.file("broken", "")
    eventually(lambda: message(status=1) == "")
    broken.unlink()
    assert "indeterminate  2 " in message()
    for verdict in verdicts:
        box.run(*verdict)
    assert "every check passes" in eventually(message)

    address, paths = start_mock(box, lambda path: (int(path[1:4]), "", ("location", "/200")))
    for url in (f"http://{address}/302-secret", f"http://{address}/500-secret", f"http://{box.address()}/secret"):
        assert "secret" not in maintain(box, node, notify=url, status=1).stderr
    for _ in range(2):
        maintain(box, node, notify=f"http://{address}/200")
    assert paths.count("/200") == 1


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
