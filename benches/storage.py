"""What a node stores for each durable checkout, within its replay window and after it.

    SEMEL_BIN=target/release/semel python3 benches/storage.py 100000 [plain] [checkout] [labelled] [--unencrypted]

The node stores what one from `semel setup` does: it encrypts, and records the name of the application's token.
A checkout makes the five writes that the SDKs make for a transaction, a resend and a once. A labelled one adds its
order number, and a plain record is one claim. All have a UUID as their key, a user, a service and a 300-byte result.
To end the replay window, the node is restarted two days later under faketime.
"""

import argparse
import hashlib
import json
import secrets
import shutil
import subprocess
import sys
import tempfile
import time
import uuid
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

from disk import TENANT, outcome, start_node

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "tests"))

import kit

KINDS = ("plain", "checkout", "labelled")
BATCH = 50
CALLERS = 4
WAIT_S = 3600
#: A sweep that has work left changes the metrics within this time.
QUIET_S = 6
STEPS: dict[str, dict[str, Any]] = {
    "order": {"on_failure": "receipt"},
    "charge": {"on_failure": "resend", "resend_for_s": 23 * 3600},
    "mail": {"on_failure": "hold"},
}


def send(node: kit.Node, verb: str, requests: list[dict[str, Any]]) -> list[Any]:
    lines = "".join(f"{verb} - {json.dumps(request)}\n" for request in requests)
    response = kit.request(f"{node.url}/v1/calls", lines.encode(), node.token(TENANT))
    answers = [line.partition(" ") for line in response.text.splitlines()]
    if [status for status, _, _ in answers] != ["200"] * len(requests):
        sys.exit(f"{verb} failed: {answers!s:.400}")
    return [json.loads(body) for _, _, body in answers]


def first_claim(kind: str, number: int) -> dict[str, Any]:
    user = hashlib.sha256(b"%d" % number).hexdigest()
    arguments = {"user": f"user-{number}", "cart": [{"item": secrets.token_hex(6), "count": 1} for _ in range(3)]}
    call = {"steps": True, "durable": True, "kept_request": json.dumps(arguments), "supports": ["calls", "later"]}
    return {
        "record": {"operation": "checkout", "principal": user, "key": str(uuid.uuid4())},
        "fingerprints": [{"scheme": 6, "digest": secrets.token_hex(32)}],
        "service": "shop",
        "lease_ms": 60_000,
        "labels": {"order": str(number)} if kind == "labelled" else None,
    } | ({} if kind == "plain" else call)


def run_batch(node: kit.Node, kind: str, start: int) -> None:
    claims = [first_claim(kind, number) for number in range(start, start + BATCH)]
    grants = send(node, "claim", claims)
    owners = [
        {"record": claim["record"], "fence": grant["fence"]} for claim, grant in zip(claims, grants, strict=False)
    ]
    results: list[Any] = [None] * BATCH
    for name in [] if kind == "plain" else STEPS:
        steps = [
            {member: claim[member] for member in ("fingerprints", "service", "lease_ms")}
            | {"record": {"operation": name, "key": grant["downstream_key"]}, "step_of": owner, "after": after}
            | STEPS[name]
            for claim, grant, owner, after in zip(claims, grants, owners, results, strict=False)
        ]
        results = [
            {"record": step["record"], "fence": grant["fence"], "outcome": an_id()}
            for step, grant in zip(steps, send(node, "claim", steps), strict=False)
        ]
    send(
        node,
        "complete",
        [owner | {"outcome": outcome(), "after": after} for owner, after in zip(owners, results, strict=False)],
    )


def an_id() -> dict[str, Any]:
    return {"status": 200, "content_type": "application/json", "body_text": json.dumps(secrets.token_hex(12))}


def size(folder: Path) -> int:
    return sum(file.stat().st_size for file in folder.rglob("*") if file.is_file())


def restart(node: kit.Node) -> None:
    kit.until(node.launch().is_ready, "the node", wait_s=WAIT_S)


def measure(node: kit.Node) -> list[int]:
    """Stops the node. Returns the bytes of its log, of its store, of that store once compacted, and of a snapshot."""
    log = size(node.stop().data / "wal")
    restart(node)
    snapshot = [str(node.binary), "cluster", "snapshot", *node.admin_flags()]
    subprocess.run(snapshot, check=True, stdout=subprocess.DEVNULL)
    store = size(node.stop().data / "store")
    # The pattern leaves out a snapshot that the daily cleanup was still writing.
    newest = max((node.data / "snapshots").glob("snapshot-*.semel")).stat().st_size
    # A store that is rebuilt from the snapshot has no overwritten rows.
    shutil.rmtree(node.data / "store")
    restart(node)
    return [log, store, size(node.stop().data / "store"), newest]


def report(box: kit.Sandbox, kind: str, count: int, is_encrypted: bool) -> None:
    node = start_node(box, is_encrypted=is_encrypted)
    kit.until(lambda: node.post("due", {"operations": ["checkout"]}, TENANT).status == 200, "durable functions")
    with ThreadPoolExecutor(CALLERS) as pool:
        list(pool.map(lambda start: run_batch(node, kind, start), range(0, count, BATCH)))
    sizes = measure(node)
    library = subprocess.check_output(["faketime", "-m", "now", "printenv", "LD_PRELOAD"], text=True).strip()
    node.env = {"LD_PRELOAD": library, "FAKETIME": "+2d", "FAKETIME_DONT_FAKE_MONOTONIC": "1"}
    restart(node)
    kit.until(lambda: is_swept(node, count), "the sweep", wait_s=WAIT_S)
    sizes += measure(node)[2:]
    print(f"| {kind} | {count:,} | {' | '.join(f'{each / count:,.0f}' for each in sizes)} |", flush=True)


def is_swept(node: kit.Node, count: int) -> bool:
    before = node.metric("semel_record_bytes")
    time.sleep(QUIET_S)
    return (node.metric("semel_records"), node.metric("semel_record_bytes")) == (count, before)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("count", type=int)
    parser.add_argument("kinds", nargs="*", default=KINDS)
    parser.add_argument("--unencrypted", action="store_true", help="without encryption at rest")
    args = parser.parse_args()
    if args.count <= 0 or args.count % BATCH or not set(args.kinds) <= set(KINDS):
        parser.error(f"give a multiple of {BATCH}, and any of {', '.join(KINDS)}")
    if not kit.SEMEL.is_file():
        parser.error("set SEMEL_BIN to a build of semel, such as target/release/semel")
    if not shutil.which("faketime"):
        parser.error("install faketime, which ends the replay window")
    print("| Bytes each | Count | Log | Store | Compacted | Snapshot | Later: compacted | Later: snapshot |")
    print("| --- " * 8 + "|")
    for kind in args.kinds:
        with tempfile.TemporaryDirectory() as root, kit.Sandbox(Path(root)) as box:
            report(box, kind, args.count, not args.unencrypted)


if __name__ == "__main__":
    main()
