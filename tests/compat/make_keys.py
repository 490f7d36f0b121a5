#!/usr/bin/env python3
"""Records keys through every entry point of a release, once, into COMMIT/keys.tar.xz. See README.md."""

import argparse
import json
import shutil
import sys
from pathlib import Path

import entry_points
from databases import start_databases
from entry_points import PROGRAMS, attempt, start_tap
from harness import DAY_S, HERE, WINDOW_S, Running, left_s, scratch
from key_cases import UNREPORTED, cases_of
from kit import Sandbox, until
from names import TENANTS, Store
from writing import LONGEST, good, pack, released_clients


def record(program, tap, entry, cases):
    """Yields the requests that ran nothing when the release got them as retries, with their claims and answers."""

    def send_first(request):
        tap.claims.clear()
        answer, effects = attempt(program, entry, request)
        return answer, {"request": request, "effects": effects, "claims": list(tap.claims)}

    for first, *retries in cases:
        original, case = send_first(first)
        answer, repeats = (original, 0) if UNREPORTED in json.dumps(first) else attempt(program, entry, first)
        assert not repeats, f"the release itself runs this twice: {first}"
        if not case["effects"] and not answer.get("replayed"):
            continue  # The release rejects this input.
        assert (answer["status"], answer["body"]) == (original["status"], original["body"]), (first, original, answer)
        yield case | {"answer": (replay := answer)}
        for retry in retries:
            _, case = send_first(retry)  # The release may take it for a new request.
            answer, repeats = attempt(program, entry, retry)
            assert not repeats, f"the release itself runs this twice: {retry}"
            yield case | {"answer": answer if answer.get("replayed") or answer == replay else None}


def record_program(box, name, clients, node, out):
    databases, (http_entries, call_entries) = start_databases(box, name), PROGRAMS[name]
    tap = start_tap(box, name, node.apis[0])
    tap.loses_reports = True
    program, recorded = entry_points.start(box, name, clients, tap.url, databases), {}
    for entry in http_entries + call_entries:
        cases = list(cases_of(name, entry, http_entries))
        recorded[entry] = list(record(program, tap, entry, cases))
        assert recorded[entry], f"{name} {entry} recorded nothing: {program.send(entry, cases[0][0])}"
        print(name, entry, f"{len(recorded[entry])} of {sum(map(len, cases))}", flush=True)
    for database in databases:
        (out / f"{name}.{database.suffix}").write_text(database.dump())
    for path in box.dir.glob("receipts.db"):
        shutil.copy(path, out)
    return recorded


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
            for tenant in TENANTS:
                good(node.call("policy/set", {"tenant": tenant, "policy": LONGEST}))
            # Go's steps are under `retry`, which would wait this long after the fixture's restore.
            good(
                node.call("policy/set", {"tenant": "default", "operation": "checkout", "policy": {"effect_ms_max": 0}})
            )
            recorded = {}
            for name in programs:
                with Sandbox(root / name) as box:
                    recorded[name] = record_program(box, name, clients, node, root / "keys")
            until(lambda: all(left_s(one["lease_deadline"]) < 0 for one in node.records("default", "in_progress")))
            for one in (one for tenant in TENANTS for one in node.records(tenant, "completed")):
                assert left_s(one["replay_until"]) > WINDOW_S - DAY_S, f"this record would expire early: {one}"
            stored = Store(node.apis[0])
            for name, entries in recorded.items():
                cases = [case for cases in entries.values() for case in cases]
                for case, records in zip(cases, stored.take_each(cases), strict=True):
                    assert records or not case["effects"], f"no record was stored for {case}"
                    case |= {"records": records} if records else {}
                (root / f"keys/{name}.json").write_text(json.dumps(entries, indent=1))
            assert not stored.left, f"no request explains these records: {list(stored.left)}"
            # A final backup is far smaller than the directory, and its restore blocks no new key.
            node.operate("backup", "--final", "--out", "backup")
        pack(folder, arguments.name, root, "backup", "keys")


if __name__ == "__main__":
    main()
