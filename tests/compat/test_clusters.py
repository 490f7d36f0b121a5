"""The clusters that make_clusters.py left behind go on as they were, such as in quarantine or superseded."""

import functools
import json
import re
import shutil
import tomllib
from contextlib import ExitStack
from datetime import UTC, datetime

import pytest
from clusters import (
    CONTINUOUS,
    RESEND,
    SEALED_CONTINUOUS,
    SetupNode,
    archives_with,
    asks_for_the_time,
    call_claim,
    export_audit,
    first_step,
    fixed_nodes,
    is_waiting_for_voters,
    refusal,
    step_claim,
)
from harness import DAY_S, b64, clock, confirm_now, scratch, unix_s, within
from kit import Node, Sandbox, until, write_tokens
from writing import good, stamp


def having(cluster):
    return pytest.mark.parametrize("archive", archives_with(cluster), ids=lambda one: one.parent.name)


@pytest.fixture(scope="module")
def extracted():
    """Extracts each archive once."""
    with ExitStack() as stack:
        yield functools.cache(lambda archive: stack.enter_context(scratch(archive)))


@pytest.fixture
def unpack(archive, extracted, box):
    def unpack(name):
        copy = shutil.copytree(extracted(archive) / name, box.enter_context(scratch()) / name)
        inner = box.enter_context(Sandbox(copy))
        if name != "setup":  # It has its own.
            write_tokens(inner, "acme")
        return inner, json.loads((inner.dir / "expected.json").read_text())

    return unpack


def serve(box, name, config=""):
    return Node(box, name=name, config=config, confirms_time=True).start().wait_ready()


def assert_replays(node, *keys):
    for key in keys:
        within({"answer": "completed", "outcome": {"body": b64(f"receipt-{key}".encode())}}, node.claim(key), key)


def assert_held(node, *keys, **terms):
    for key in keys:
        within({"answer": "indeterminate", "reason": "restored"}, node.claim(key, **terms), key)


@pytest.mark.parametrize("without_store", [False, True], ids=["whole", "without_store"])
@having("quarantine")
def test_a_quarantine_continues(unpack, without_store):
    box, expected = unpack("quarantine")
    if without_store:
        [store] = (path for path in box.dir.glob("restored/store*") if path.is_dir())
        shutil.rmtree(store)
    node = serve(box, "restored")
    # The advice uses the command's plain name. The released name is run below.
    gap = json.loads(json.dumps(expected["gap"]).replace("end-doubt", "end-quarantine"))
    # The store now waits for duplicate windows itself, and a flag says that every lost request is recorded.
    flag = ". If you have recorded every lost request, run it at once with --all-recorded. Until then"
    gap["advice"] = re.sub(r", or once you have recorded every lost request\..* Until then", flag, gap["advice"])
    if "receipts" in gap:
        gap["receipts"] = gap["receipts"].replace("run their `once` steps", "that begin with a transaction finish")
    within(gap, node.status()["quarantine"], "quarantine")
    assert_replays(node, "backed-up")
    assert_held(node, "running", "held-unseen")
    assert_held(node, "held-early", "held-late", created_at=stamp())
    for age in ("early", "late", "unseen"):
        for key, terms in {f"receipt-{age}": {"on_failure": "receipt"}, f"resend-{age}": RESEND}.items():
            answer = node.claim(key, **terms)
            if answer.get("held") == "resend_window":
                assert node.call("get", key)["resend_until"] < stamp(), key
            else:
                same_key = expected["downstream_keys"][key]
                within({"answer": "new", "recovering": True, "downstream_key": same_key}, answer, key)

    box.run("cluster", "end-quarantine", *node.admin_flags())
    assert_held(node, "running", "held-early", "held-late", "held-unseen")
    node.complete("new")


# Without its backup, a copy is an independent cluster.
@pytest.mark.parametrize(("name", "source"), [("original", "disk"), ("original", "backup"), ("copy", "backup")])
@having("superseded")
def test_an_inactive_cluster_refuses_claims(unpack, name, source):
    box, _ = unpack("superseded")
    if source == "backup":
        (box.dir / name / "inactive").unlink()
    node = Node(box, name=name, config=CONTINUOUS if source == "backup" else "", confirms_time=True).start()
    assert refusal(node, "of-the-successor")["code"] == "unavailable"


@having("superseded")
def test_a_successor_notices_its_predecessors_later_write(unpack):
    box, expected = unpack("superseded")
    node = serve(box, "successor", CONTINUOUS)
    assert node.status()["cluster_id"] == expected["active"]
    assert_replays(node, "backed-up", "uploaded", "of-the-successor")
    assert_held(node, "after-the-gap")


@having("superseded")
def test_a_restore_takes_the_active_cluster(unpack):
    box, _ = unpack("superseded")
    box.run("restore", "continuous", "--data-dir=restored", confirm_now())
    assert_replays(serve(box, "restored"), "backed-up", "uploaded", "of-the-successor")


@having("rolled_back")
def test_a_rollback_is_remembered_and_gets_no_second_quarantine(unpack):
    box, _ = unpack("rolled_back")
    node = serve(box, "original", CONTINUOUS)
    until(lambda: node.metric("semel_backup_diverged") == 1, "the marker to be read")
    assert_replays(node, "backed-up", "after-the-rollback")
    assert_held(node, "lost")
    node.complete("new")
    node.stop()
    box.run("restore", "continuous", "--data-dir=restored", confirm_now())
    assert_replays(serve(box, "restored"), "lost")


@having("rolled_back/original/backup-url")
def test_an_empty_backup_counts_as_a_missing_mount(unpack):
    box, _ = unpack("rolled_back")
    mounted = (box.dir / "continuous").rename(box.dir / "elsewhere")
    (box.dir / "continuous").mkdir()
    node = Node(box, name="original", config=CONTINUOUS, confirms_time=True).start()

    def has_noticed():
        node.is_ready()  # It confirms the time.
        return "semel backup --now" in node.log.read_text()

    until(has_noticed, "the node to notice")
    assert node.post("claim", {"record": {"operation": "pay", "key": "new"}, "request": {}}).status == 503
    # This fails if the node has uploaded anything to the empty directory.
    mounted.replace(box.dir / "continuous")
    assert_replays(node.wait_ready(), "after-the-rollback")
    node.complete("new")


@having("trusted_receipts")
def test_receipts_stay_trusted(unpack):
    box, expected = unpack("trusted_receipts")
    node = serve(box, "restored")
    for key, answer in {"new": {"answer": "new"}, "lost": {"code": "wrong_state"}}.items():
        parent = good(node.api("claim", call_claim(key)))
        order = step_claim(key, parent, "order") | {"on_failure": "receipt"}
        fence = good(node.api("claim", order))["fence"]
        receipt = {"receipt_fence": expected["lost_fence"] if key == "lost" else fence, "outcome": {"status": 200}}
        good(node.api("complete", {"record": order["record"], "fence": fence, **receipt}))
        within(answer, node.api("claim", step_claim(key, parent, "ship")), key)


@having("trusted_calls")
def test_calls_stay_trusted(unpack):
    node = serve(unpack("trusted_calls")[0], "restored")
    within({"answer": "new"}, first_step(node, "started"))
    assert_held(node, "unknown")


@pytest.mark.parametrize("cure", ["confirmed", "corrected"])
@having("unconfirmed")
def test_a_node_that_waits_for_the_time_goes_on(unpack, cure):
    """Its last entry is two days old by the clock that it was left with, and a lease has a day left from then."""
    box, expected = unpack("unconfirmed")
    age_s = {"confirmed": 6 * DAY_S, "corrected": 2 * DAY_S}[cure] + 1800
    node = Node(box, name="original", env=clock(unix_s(expected["made_at"]) + age_s)).start()
    if cure == "confirmed":
        node.process.until(lambda: asks_for_the_time(node), "the question")
        assert node.post("claim", {"record": {"operation": "pay", "key": "refused"}, "request": {}}).status == 503
        node.confirms_time = True
    assert_replays(node.wait_ready(), "backed-up", "between-the-stops")
    within({"answer": "indeterminate" if cure == "confirmed" else "in_progress"}, node.claim("running"))
    node.complete("refused")


@pytest.mark.parametrize(
    ("name", "held"),
    [
        ("quarantined", {"plain", "window", "renamed", "old code", "call"}),
        ("ended", {"window", "renamed", "old code", "call"}),
        ("all-recorded", {"window", "old code"}),
    ],
)
@having("ended_quarantine")
def test_holds_outlast_a_quarantine_until_their_time(unpack, name, held):
    def held_after(age_s):
        """Each time with new keys, because one that was held stays held."""
        env = clock(unix_s(expected["made_at"]) + age_s)
        node = Node(box, name=name, env=env, confirms_time=True).start().wait_ready()
        claims = {
            "plain": {},
            "window": {"formerly": [{"operation": "pay", "key": f"same-content-{age_s}", "window_s": 3600}]},
            "renamed": {"formerly": [{"operation": "old pay", "key": f"renamed-{age_s}"}]},
            "old code": {"record": {"operation": "old pay", "key": f"old-{age_s}"}},
        }
        answers = {kind: good(node.claim(f"{kind}-{age_s}", **fields)) for kind, fields in claims.items()}
        answers |= {"call": first_step(node, "waiting-call")} if age_s < DAY_S else {}
        node.kill()
        return {kind for kind, answer in answers.items() if answer.get("answer") != "new"}

    box, expected = unpack("ended_quarantine")
    assert held_after(600) == held
    if name != "quarantined":
        # A shorter stop needs no confirmation, and so would lengthen the holds.
        assert held_after(4 * DAY_S) == set()


@pytest.mark.parametrize("name", ["rolled-back", "restored", "restored-today"])
@having("lost_stops")
def test_a_stop_and_a_cancellation_come_back_from_the_backup(unpack, name):
    box, expected = unpack("lost_stops")
    if name == "restored-today":
        box.run("restore", "continuous", f"--to={expected['before']}", f"--data-dir={name}", confirm_now())
    node = serve(box, name, CONTINUOUS if name == "rolled-back" else "")
    within({"answer": "indeterminate", "held": "stopped"}, node.api("claim", call_claim("stopped")))
    # This method lets a lost request run again, unless it was cancelled.
    for key, answer in {"lost": "new", "cancelled": "indeterminate"}.items():
        within({"answer": answer}, node.claim(key, on_failure="receipt"), key)
    assert_replays(node, "kept")


@having("cut")
def test_a_node_that_has_cut_its_log_waits_for_the_other_voters(fixed_ports, unpack):
    box, _ = unpack("cut")
    first, second, third = fixed_nodes(box)
    second.launch().process.until(lambda: is_waiting_for_voters(second), "the wait")
    for node in (first, third):
        node.launch()
    assert_replays(second.wait_ready(), "before-the-cut")
    until(lambda: not (second.data / "wal/cut").exists(), "the node to catch up")


@having("maintained")
def test_an_audit_export_is_read_and_continued(unpack):
    box, expected = unpack("maintained")
    # The daily work is due again, and no audit row is old enough to be deleted.
    later = clock(unix_s(expected["made_at"]) + 2 * DAY_S)
    node = Node(box, name="original", config=SEALED_CONTINUOUS, env=later, confirms_time=True).start().wait_ready()
    files = export_audit(node, "of today", **later)
    keys = ["--keys=seal.keys", f"--keyring={max(box.dir.glob('ring/*/*.ring'))}"]
    released, current = (box.run("audit", "decrypt", file, *keys).stdout for file in files)
    assert "of the release" in released and "of the release" not in current and "of today" in current
    # The last line of each is the head.
    whole = box.file("whole", "\n".join(released.splitlines()[:-1] + current.splitlines()))
    assert "from row 1 " in box.run("verify", "audit", whole, *keys).stdout


@pytest.mark.parametrize("renew", [False, True], ids=["unchanged", "renewed"])
@having("setup")
def test_a_setup_directory_serves(unpack, renew):
    box, _ = unpack("setup")
    if renew:
        before = {path: path.read_bytes() for path in box.dir.glob("cluster/**/*") if path.is_file()}
        box.run("setup", "--renew", "--out=cluster")
        changed = {path.name for path, content in before.items() if path.read_bytes() != content}
        assert "node-1-client.pem" in changed
        if box.dir / "cluster/app/finish.token" not in before:
            # A directory of 0.3.0 gains that token, and nothing else in its tables changes.
            token = (box.dir / "cluster/app/finish.token").read_text().strip()
            for path in (path for path in before if path.name == "tokens.toml"):
                *kept, added = tomllib.loads(path.read_text())["token"]
                assert (kept, added["token"]) == (tomllib.loads(before[path].decode())["token"], token)
            changed.remove("tokens.toml")
        assert not [name for name in changed if name.endswith((".token", ".keys", ".toml", "-ca.pem"))]
    node = SetupNode(box, name="data").launch()
    confirm = ["cluster", "confirm-time", datetime.now(UTC).isoformat(), "--token=@cluster/admin.token"]
    until(lambda: node.operate(*confirm), "the confirmation", tolerate=AssertionError)
    assert_replays(node, "encrypted")
    node.complete("new")
    node.operate("cluster", "snapshot", "--token=@cluster/admin.token")
