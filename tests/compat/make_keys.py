#!/usr/bin/env python3
"""Records keys through every entry point of a release, once, into COMMIT/keys.tar.xz. See README.md."""

import argparse
import json
import re
import shutil
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor

import entry_points
from entry_points import PROGRAMS, WITH_POSTGRES, attempt
from harness import DAY_S, HERE, WINDOW_S, Running, left_s, request, scratch, service
from key_cases import UNREPORTED, call_cases, http_cases, preset_cases
from kit import ROOT, Sandbox, start_postgres, until
from make import LONGEST, good, pack


def losing_reports(node):
    """A relay that acknowledges the outcomes of some keys without passing them on, as if their owner had crashed."""
    answers = {}

    def respond(handler, body):
        headers = {"content-type": "application/json"}
        if not (handler.path == "/v1/complete" and UNREPORTED.encode() in body):
            answers[handler.path] = request(node.apis[0], "POST", handler.path, body, headers)
        status, received, answer = answers[handler.path]
        return status, {name: value for name, value in received.items() if name != "content-length"}, answer

    return service(respond)


def record(program, entry, cases):
    """Yields the requests that ran nothing when the release got them as retries, each with its answer."""
    for first, *retries in cases:
        original, effects = attempt(program, entry, first)
        answer, repeats = (original, 0) if UNREPORTED in first.get("key", "") else attempt(program, entry, first)
        assert not repeats, f"the release itself runs this twice: {first}"
        if not effects and not answer.get("replayed"):
            continue  # The release rejects this input.
        assert (answer["status"], answer["body"]) == (original["status"], original["body"]), (first, original, answer)
        yield {"request": first, "answer": answer}
        for retry in retries:
            program.send(entry, retry)  # The release may take it for a new request.
            answer, repeats = attempt(program, entry, retry)
            assert not repeats, f"the release itself runs this twice: {retry}"
            yield {"request": retry, "answer": answer if answer["replayed"] else None}


def record_program(box, name, clients, node, out):
    database = start_postgres(box) if name in WITH_POSTGRES else ""
    http_entries, call_entries = PROGRAMS[name]
    port = box.enter_context(losing_reports(node)).server_port if "receipts" in call_entries else node.apis[0]
    program = entry_points.start(box, name, clients, f"http://127.0.0.1:{port}", database)
    recorded = {}
    for entry in http_entries + call_entries:
        cases = (
            preset_cases() if entry == "presets" else (http_cases if entry in http_entries else call_cases)(name, entry)
        )
        recorded[entry] = list(record(program, entry, cases))
        assert recorded[entry], f"{name} {entry} recorded nothing"
        print(name, entry, len(recorded[entry]), flush=True)
    (out / f"{name}.json").write_text(json.dumps(recorded, indent=1))
    if database:
        dump = box.run("--inserts", "--no-owner", database, binary="pg_dump").stdout
        (out / f"{name}.sql").write_text(re.sub(r"(?m)^(--|\\|SET ).*\n", "", dump))
    elif name == "python":
        shutil.copy(box.dir / "receipts.db", out)


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("commit")
    folder = HERE / parser.parse_args().commit
    if (folder / "keys.tar.xz").exists():
        sys.exit(f"{folder.name} has its keys already, and a release's fixtures are never made twice")
    with scratch() as root:
        archive = subprocess.check_output(["git", "archive", folder.name, "clients"], cwd=ROOT)
        subprocess.run(["tar", "-x"], cwd=root, input=archive, check=True)
        (root / "keys").mkdir()
        with Running(root, []) as node:
            good(node.call("policy/set", {"tenant": "default", "policy": LONGEST}))

            def record_one(name):
                with Sandbox(root / name) as box:
                    record_program(box, name, root / "clients", node, root / "keys")

            with ThreadPoolExecutor(len(PROGRAMS)) as pool:
                list(pool.map(record_one, PROGRAMS))
            until(lambda: all(left_s(one["lease_deadline"]) < 0 for one in node.records("default", "in_progress")))
            for one in node.records("default", "completed"):
                assert left_s(one["replay_until"]) > WINDOW_S - DAY_S, f"this record would expire early: {one}"
            # A final backup is far smaller than the directory, and its restore blocks no new key.
            node.operate("backup", "--final", "--out", "backup")
        pack(folder, "keys", root, "backup", "keys")


if __name__ == "__main__":
    main()
