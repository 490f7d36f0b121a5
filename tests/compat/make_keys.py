#!/usr/bin/env python3
"""Records keys through every entry point of a release, once, into COMMIT/keys.tar.xz. See README.md."""

import argparse
import json
import shutil
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import entry_points
from databases import start_databases
from entry_points import KEPT_FILES, PROGRAMS, attempt
from harness import DAY_S, HERE, WINDOW_S, Running, left_s, request, scratch, service
from key_cases import UNREPORTED, cases_of
from kit import Sandbox, until
from writing import LONGEST, good, pack, released_clients

PROGRAMS_AT_ONCE = 4


def losing_reports(node):
    """A relay that acknowledges the outcomes of some keys without passing them on, as if their owner had crashed."""
    answers = {}

    def respond(handler, body):
        headers = {"content-type": "application/json"}
        if not (handler.path == "/v1/complete" and UNREPORTED.encode() in body):
            answers[handler.path] = request(node.apis[0], "POST", handler.path, body, headers)
        status, received, answer = answers[handler.path]
        # Without Semel-Calls, every report has a request of its own.
        return status, {name: received[name] for name in received.keys() - {"content-length", "semel-calls"}}, answer

    return service(respond)


def record(program, entry, cases):
    """Yields the requests that ran nothing when the release got them as retries, each with its answer."""
    for first, *retries in cases:
        original, effects = attempt(program, entry, first)
        answer, repeats = (original, 0) if UNREPORTED in json.dumps(first) else attempt(program, entry, first)
        assert not repeats, f"the release itself runs this twice: {first}"
        if not effects and not answer.get("replayed"):
            continue  # The release rejects this input.
        assert (answer["status"], answer["body"]) == (original["status"], original["body"]), (first, original, answer)
        yield {"request": first, "answer": (replay := answer)}
        for retry in retries:
            program.send(entry, retry)  # The release may take it for a new request.
            answer, repeats = attempt(program, entry, retry)
            assert not repeats, f"the release itself runs this twice: {retry}"
            yield {"request": retry, "answer": answer if answer["replayed"] or answer == replay else None}


def record_program(box, name, clients, node, out):
    databases, (http_entries, call_entries) = start_databases(box, name), PROGRAMS[name]
    cases = {entry: list(cases_of(name, entry, entry in http_entries)) for entry in http_entries + call_entries}
    loses = UNREPORTED in json.dumps(cases) and name != "rust-receipts"
    port = box.enter_context(losing_reports(node)).server_port if loses else node.apis[0]
    program = entry_points.start(box, name, clients, f"http://127.0.0.1:{port}", databases)
    recorded = {}
    for entry in cases:
        recorded[entry] = list(record(program, entry, cases[entry]))
        assert recorded[entry], f"{name} {entry} recorded nothing"
        print(name, entry, f"{len(recorded[entry])} of {sum(map(len, cases[entry]))}", flush=True)
    (out / f"{name}.json").write_text(json.dumps(recorded, indent=1))
    for database in databases:
        (out / f"{name}.{database.suffix}").write_text(database.dump())
    for pattern in KEPT_FILES:
        for path in box.dir.glob(pattern):
            shutil.copy(path, out)


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("commit")
    parser.add_argument("programs", nargs="*", metavar="PROGRAM", help=f"default: all of {', '.join(PROGRAMS)}")
    parser.add_argument("--name", default="keys", help="for a further archive, a name that starts with `keys-`")
    parser.add_argument("--clients", type=Path, help="the release's SDKs, to reuse their builds; default: from Git")
    arguments = parser.parse_args()
    folder, programs = HERE / arguments.commit, arguments.programs or list(PROGRAMS)
    if (folder / f"{arguments.name}.tar.xz").exists():
        sys.exit(f"{folder.name} has {arguments.name}.tar.xz already, and a release's fixtures are never made twice")
    with scratch() as root:
        clients = (arguments.clients or released_clients(folder.name, root)).resolve()
        (root / "keys").mkdir()
        with Running(root, []) as node:
            good(node.call("policy/set", {"tenant": "default", "policy": LONGEST}))
            # Go's steps are under `retry`, which would wait this long after the fixture's restore.
            good(
                node.call("policy/set", {"tenant": "default", "operation": "checkout", "policy": {"effect_ms_max": 0}})
            )

            def record_one(name):
                with Sandbox(root / name) as box:
                    record_program(box, name, clients, node, root / "keys")

            with ThreadPoolExecutor(PROGRAMS_AT_ONCE) as pool:
                list(pool.map(record_one, programs))
            until(lambda: all(left_s(one["lease_deadline"]) < 0 for one in node.records("default", "in_progress")))
            for one in node.records("default", "completed"):
                assert left_s(one["replay_until"]) > WINDOW_S - DAY_S, f"this record would expire early: {one}"
            # A final backup is far smaller than the directory, and its restore blocks no new key.
            node.operate("backup", "--final", "--out", "backup")
        pack(folder, arguments.name, root, "backup", "keys")


if __name__ == "__main__":
    main()
