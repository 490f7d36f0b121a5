#!/usr/bin/env python3
"""Writes COMMIT/cli-output.json, once: what the commands that scripts read print into a pipe. Run make.py first."""

from __future__ import annotations

import argparse
import json
import sys

from cli_output import outputs
from harness import HERE
from retry_cases import HASHED

CHARGES = "'POST /v1/charges'"
#: Each runs as it is, and with `--json`. None changes the store.
WITH_JSON = [
    "list --tenant globex",
    "list --tenant globex --state indeterminate",
    "list --tenant globex --state in_progress",
    "list --tenant globex --state completed --page-size 1 --all",
    "list --operation absent",
    "list --operation late-call-held",
    "list --label order=late-call-due",
    "list --label order=late-call-stopped --state indeterminate --all",
    "list --tenant globex --count",
    f"get {CHARGES} late-json",
    f"get {CHARGES} late-json --with-outcome",
    f"get {CHARGES} late-checkpointed",
    f"get {CHARGES} late-suspended",
    f"get {CHARGES} late-forgotten",
    f"get {CHARGES} absent",
    "get order=late-call-held --with-outcome",
    "get order=late-call-held --step last",
    "get order=late-call-declined --with-outcome",
    f"history {CHARGES} late-resolved",
    "history order=late-call-continued",
    "find late-call-stopped",
    "list --needs-person --operation late-progress-code",
    "get payment=late-progress-waiting --with-outcome",
    "get payment=late-progress-nested-stopped",
    "get payment=late-mailing-held",
    "get payment=late-mailing-held --details",
    f"status late-progress-waiting late-progress-waiting --principal {HASHED}",
    # Not a text that is also a decoy's key: the search for keys has a time limit, so a busy machine can miss that one.
    "find charge=ch_late-labelled-completed",
    "find absent",
    *(f"status {CHARGES} {key}" for key in ("late-json", "late-begun", "late-suspended", "absent")),
    f"status late-call-due late-call-due --principal {HASHED}",
    "status checkout late-cancelled-staged --principal user-7",
    "policy get",
    "policy get --tenant globex --operation 'every field'",
    f"cancel {CHARGES} late-json",
]
OTHERS = [
    "list --tenant globex --csv",
    "list --label order=late-call-held --csv",
    "list --needs-person --operation late-mailing-held --csv",
    "audit export --tenant globex",
    "health",
]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("commit")
    folder = HERE / parser.parse_args().commit
    commands = [*OTHERS, *(command + flag for command in WITH_JSON for flag in ("", " --json"))]
    if (path := folder / "cli-output.json").exists():
        sys.exit(f"{folder.name} has {path.name} already, and a release's fixtures are never made twice")
    path.write_text(json.dumps(outputs(folder, commands), indent=1, ensure_ascii=False) + "\n")


if __name__ == "__main__":
    main()
