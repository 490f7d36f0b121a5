#!/usr/bin/env python3
"""Writes COMMIT/clusters.tar.xz, once: clusters after a restore, a fault or maintenance, and one from `semel setup`."""

import argparse
import json
import shutil
import struct
import sys
import time
from concurrent.futures import ThreadPoolExecutor

from clusters import (
    CONTINUOUS,
    RESEND,
    SEALED_CONTINUOUS,
    SetupNode,
    asks_for_the_time,
    call_claim,
    export_audit,
    first_step,
    fixed_nodes,
    is_waiting_for_voters,
    refusal,
    resolve,
    step_claim,
)
from harness import DAY_S, HERE, b64, clock, scratch, within
from kit import Node, Sandbox, form, until, write_tokens
from writing import LEASE_MS, LONGEST, good, pack, stamp

POLICY = {"policy": LONGEST | {"lease_ms_max": LEASE_MS}}
CERTIFICATE_DAYS = 3650


def start_original(box, config=""):
    write_tokens(box, "acme")
    [node] = form([Node(box, name="original", config=config).start()])
    good(node.api("policy/set", POLICY))
    node.complete("backed-up")
    return node


def restore(box, source, name, config=""):
    box.run("restore", source, f"--data-dir={name}")
    return Node(box, name=name, config=config).start()


def upload(node, position):
    def uploaded():
        verified = node.box.run("verify", "continuous", f"--cluster={node.status()['cluster_id']}", status=None)
        return verified.returncode == 0 and int(json.loads(verified.stdout)["position"]) >= position

    until(uploaded, "the upload")


def quarantine(box):
    """A restore that has lost keys. Some retries reached it before its snapshot, some after, and some not yet."""
    original = start_original(box)
    original.claim("running", lease_ms=LEASE_MS)
    box.run("backup", "--out=backup", *original.admin_flags())
    terms = {"held": {}, "receipt": {"on_failure": "receipt"}, "resend": RESEND}
    lost = {f"{name}-{age}": terms[name] for name in terms for age in ("early", "late", "unseen")}
    keys = {key: original.claim(key, **lost[key])["downstream_key"] for key in lost}
    original.kill()
    node = restore(box, "backup", "restored").wait_ready()
    for age in ("early", "late"):
        box.run("cluster", "snapshot", *node.admin_flags())
        assert node.claim(f"held-{age}")["answer"] == "indeterminate"
        for key in (f"receipt-{age}", f"resend-{age}"):
            good(node.call("suspend", key, fence=node.claim(key, **lost[key])["fence"], in_flight=True))
    for name in ("original", "backup"):
        shutil.rmtree(box.dir / name)
    return {"gap": node.status()["quarantine"], "downstream_keys": keys}


def lost_requests(box):
    """A restore that has lost steps and claims. Cancellations are pending, and some owners have reported since."""
    original, ages = start_original(box), ("early", "late")
    for age in ages:
        original.claim(f"open-{age}", on_failure="receipt")
    parents = {key: original.claim(key, steps=True, lease_ms=LEASE_MS) for key in ("steps-retried", "steps-unseen")}
    for key, parent in parents.items():
        claim = step_claim(key, parent, "backed-up")
        report = {"record": claim["record"], "fence": original.api("claim", claim)["fence"]}
        good(original.api("complete", report | {"outcome": {"status": 200}}))
    box.run("backup", "--out=backup", *original.admin_flags())
    for key, parent in parents.items():
        assert original.api("claim", step_claim(key, parent, "lost"))["answer"] == "new"
    reports = {}
    for key in (f"reported-{age}" for age in (*ages, "unseen")):
        claim = {"record": {"operation": "pay", "key": key}, "request": {}}
        grant, outcome = original.api("claim", claim), {"status": 200, "body": b64(f"receipt-{key}".encode())}
        reports[key] = {"claim": claim, "fence": grant["fence"], "proof": grant["proof"], "outcome": outcome}
    original.kill()

    node = restore(box, "backup", "restored").wait_ready()
    retry = node.claim("steps-retried", steps=True)
    good(node.call("suspend", "steps-retried", fence=retry["fence"], in_flight=True, ended=True))
    for age in ages:
        box.run("cluster", "snapshot", *node.admin_flags())
        good(node.call("complete", f"reported-{age}", **reports[f"reported-{age}"]))
        node.claim(f"retried-{age}")
        for kind in ("open", "retried", "unknown", "ran"):
            assert node.call("cancel", f"{kind}-{age}", reason="paid by invoice")["state"] == "indeterminate"
        good(resolve(node, f"ran-{age}", "completed", outcome={"status": 200}))
    for name in ("original", "backup"):
        shutil.rmtree(box.dir / name)
    return {"report": reports["reported-unseen"]}


def superseded(box):
    """A copy that found its original running, and a successor that didn't. The original then served one more key."""
    original = start_original(box, CONTINUOUS)
    upload(original, original.complete("uploaded"))
    refusal(copy := restore(box, "continuous", "copy", CONTINUOUS), "new")
    copy.kill()
    original.stop()
    successor = restore(box, "continuous", "successor", CONTINUOUS).wait_ready()
    box.run("cluster", "end-quarantine", *successor.admin_flags())
    upload(successor, successor.complete("of-the-successor"))
    active = successor.status()["cluster_id"]
    successor.stop()

    original.config = ""
    position = original.start().wait_ready().complete("after-the-gap")
    original.stop().config = CONTINUOUS
    refusal(original.start(), "new")
    upload(original, position)
    markers = {path.name.partition("-")[0] for path in box.dir.glob("continuous/lineages/*/*")}
    assert markers >= {"active", "copy", "covered"}, markers
    return {"active": active}


def rolled_back(box):
    """A disk that the continuous backup contradicted. Its quarantine has been ended."""
    node = start_original(box, CONTINUOUS).stop()
    shutil.copytree(node.data, box.dir / "earlier")
    upload(node, node.start().wait_ready().complete("lost"))
    shutil.rmtree(node.stop().data)
    (box.dir / "earlier").rename(node.data)
    assert node.start().wait_ready().claim("lost")["answer"] == "indeterminate"
    until(lambda: list(box.dir.glob("continuous/*/diverged")), "the marker")
    box.run("cluster", "end-quarantine", *node.admin_flags())
    node.complete("after-the-rollback")
    return {}


def trusted_receipts(box):
    """A restore after which the operator has stated that no receipt is missing."""
    original = start_original(box)
    box.run("backup", "--out=backup", *original.admin_flags())
    parent = original.claim("lost", steps=True)
    lost = good(original.api("claim", step_claim("lost", parent, "order") | {"on_failure": "receipt"}))
    original.kill()
    node = restore(box, "backup", "restored").wait_ready()
    box.run("cluster", "trust-receipts", *node.admin_flags())
    for name in ("original", "backup"):
        shutil.rmtree(box.dir / name)
    return {"lost_fence": lost["fence"]}


def trusted_calls(box):
    """A restore after which the operator has stated that the backup's calls did not go on in the gap."""
    original = start_original(box)
    within({"answer": "in_progress"}, original.api("claim", call_claim("started") | {"start": True}))
    box.run("backup", "--out=backup", *original.admin_flags())
    original.kill()
    node = restore(box, "backup", "restored").wait_ready()
    within({"held": "restored"}, node.call("get", "started"))
    box.run("cluster", "trust-calls", *node.admin_flags())
    for name in ("original", "backup"):
        shutil.rmtree(box.dir / name)
    return {}


def unconfirmed(box):
    """A node that waits for `confirm-time` after two stops of two days. Only their sum in `measured-time` is long."""
    node, made_at = start_original(box), stamp()
    within({"answer": "new"}, node.claim("running", lease_ms=3 * DAY_S * 1000))
    node.stop().env = clock(time.time() + 2 * DAY_S)
    node.start().wait_ready().complete("between-the-stops")
    saved_s = lambda: int((node.data / "measured-time").read_text().split()[1]) / 1000  # noqa: E731
    until(lambda: saved_s() > time.time() + DAY_S, "the measured time")
    node.stop().env = clock(time.time() + 6 * DAY_S)
    node.start().process.until(lambda: asks_for_the_time(node), "the question")
    assert node.post("claim", {"record": {"operation": "pay", "key": "refused"}, "request": {}}).status == 503
    return {"made_at": made_at}


def ended_quarantine(box):
    """One restore three times: in quarantine, after its end, and after its end with `--all-recorded`.

    The original has renamed an operation, and has run a function with a `once` step. A new call of that waits.
    """
    original = start_original(box)
    original.complete("renamed", formerly=[{"operation": "old pay", "key": "renamed"}])
    within({"answer": "new"}, first_step(original, "earlier-call"))
    box.run("backup", "--out=backup", *original.admin_flags())
    original.kill()
    node = restore(box, "backup", "quarantined").wait_ready()
    assert first_step(node, "waiting-call").get("answer") != "new"
    node.kill()
    for name, flags in {"ended": [], "all-recorded": ["--all-recorded"]}.items():
        shutil.copytree(node.data, box.dir / name)
        copy = Node(box, name=name).start().wait_ready()
        box.run("cluster", "end-quarantine", *flags, *copy.admin_flags())
        copy.kill()
    for name in ("original", "backup"):
        shutil.rmtree(box.dir / name)
    return {"made_at": stamp()}


def lost_stops(box):
    """A stop and a cancellation that a rolled-back disk lacks, and that a restore to an earlier time has repeated."""
    node = start_original(box, CONTINUOUS)
    call = node.api("claim", call_claim("stopped"))
    good(node.call("suspend", "stopped", fence=call["fence"], ending="hand_over"))
    upload(node, node.complete("kept"))
    before = json.loads(box.run("verify", "continuous").stdout)["cluster_time"]
    shutil.copytree(node.stop().data, box.dir / "rolled-back")
    good(node.start().wait_ready().call("stop", "stopped", reason="fraud"))
    within({"state": "cancelled"}, node.call("cancel", "cancelled", reason="paid by invoice"))
    upload(node, node.complete("lost"))
    shutil.rmtree(node.kill().data)
    box.run("restore", "continuous", f"--to={before}", "--data-dir=restored")
    within({"held": "stopped"}, Node(box, name="restored").start().wait_ready().call("get", "stopped"))
    return {"before": before}


def cut(box):
    """Node 2 has cut a torn write from its log, and was killed while it waited for the other voters."""
    write_tokens(box, "acme")
    first, second, _ = nodes = form([node.start() for node in fixed_nodes(box)])
    good(first.api("policy/set", POLICY))
    first.complete("before-the-cut")
    for node in nodes:
        node.kill()
    # Half of the first frame goes after the last one. See crates/storage/src/wal/FORMAT.md.
    segment, end = min(second.data.glob("wal/*.wal")), 4096
    data = bytearray(segment.read_bytes())
    while data[end + 36 : end + 40] == data[96:100]:
        end += 40 + (struct.unpack_from("<I", data, end + 4)[0] + 7) // 8 * 8
    data[end : end + 44] = data[4096 : 4096 + 44]
    segment.write_bytes(data)
    second.launch().process.until(lambda: is_waiting_for_voters(second), "the wait")
    assert (second.kill().data / "wal/cut").exists()
    return {}


def maintained(box):
    """An encrypted cluster, with the audit export and the state of `semel maintain`."""
    box.run("keys", "generate", "--out=seal.keys")
    assert len(export_audit(start_original(box, SEALED_CONTINUOUS), "of the release")) == 1
    return {"made_at": stamp()}


def setup(box):
    box.run("setup", "--out=cluster", "--hosts=127.0.0.1", "--no-backup", f"--days={CERTIFICATE_DAYS}")
    node = SetupNode(box, name="data").launch()
    node.operate("cluster", "init", "--wait", "--admin-token-file=cluster/admin.token", f"--node={node.member}")
    grant = {"tenant": "default", "operations": ["*"], "permissions": ["administer"]}
    good(node.api_as(good(node.api("token/create", grant))["token"], "policy/set", POLICY))
    node.complete("encrypted")
    return {}


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("commit")
    folder = HERE / parser.parse_args().commit
    if (folder / "clusters.tar.xz").exists():
        sys.exit(f"{folder.name} has its clusters already, and a release's fixtures are never made twice")
    makers = (quarantine, lost_requests, superseded, rolled_back, trusted_receipts, cut, maintained, setup)
    makers += (ended_quarantine, lost_stops, trusted_calls, unconfirmed)
    with scratch() as root:

        def write(make):
            with Sandbox(root / make.__name__) as box:
                expected = make(box)
            for path in (*box.dir.glob("*.log"), *box.dir.glob("*.toml")):
                path.unlink()
            box.file("expected.json", json.dumps(expected))

        with ThreadPoolExecutor(2) as pool:
            list(pool.map(write, makers))
        pack(folder, "clusters", root, *(make.__name__ for make in makers))


if __name__ == "__main__":
    main()
