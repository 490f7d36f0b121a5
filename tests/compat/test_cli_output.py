"""Today's CLI prints into a pipe what the last release printed, apart from added JSON members."""

import json
import re

from cli_output import outputs
from harness import HERE, Failed, within
from kit.releases import COMMITS

FOLDER = HERE / [*COMMITS.values()][-1]
# The log position depends on the entries of a node's start, and a cursor is opaque.
UNSTABLE_MEMBERS = ("index", "cursor")
# The same position in a table, and the `exported_at` that follows a version in a CSV row.
UNSTABLE_TEXT = re.compile(r"(?<=^index) +\d+$|(?<=\d,')\d{4}-[\d:.T-]+Z")
# What differs on purpose, as the release's text and today's: `on_lapse = retake` now acts as `hold`. An error's type is
# a URN, and a call between attempts is `queued`. A refusal shows as one, and an inner call under its own name.
# Empty this when you add a release.
CHANGED = {
    "status late-call-due late-call-due --principal "
    "092081140b677b45dbe983b2f0d4ae0259ff2945bfa82f996fd7f6cac6916862 --json": ('"running"', '"queued"'),
    "get 'POST /v1/charges' absent --json": (
        "https://docs.rs/semel/latest/semel/problems/",
        "urn:uuid:2bd07aa3-3e88-42dc-bf54-5256f1fa7bf3",
    ),
    "policy get --tenant globex --operation 'every field'": (
        "policy on lapse                 retake",
        "policy on lapse                 hold",
    ),
    "policy get --tenant globex --operation 'every field' --json": ('"on_lapse":"retake"', '"on_lapse":"hold"'),
    "get 'POST /v1/charges' late-forgotten": ("index           3435", "index           3435\noutcome kind    unknown"),
    "get order=late-call-declined --with-outcome": (
        "has steps                       true",
        "has steps                       true\noutcome kind                    refusal",
    ),
    "get payment=late-progress-nested-stopped": (
        "semel.call  indeterminate  worker     no        sml_gkvmnh35msktpixwx6q3pv3qhdq6vvmsn53f7vtc",
        "late-progress-nested-stopped-inner  stopped  sml_b6g756v2rrldc2us7uvw4enaivzrnty3eywptvio",
    ),
}
# These lists have a row whose step `stock` was refused. The mark makes its column wider.
WITH_REFUSED_STEP = (
    "list --operation late-call-held",
    "list --label order=late-call-due",
    "list --label order=late-call-stopped --state indeterminate --all",
    "find late-call-stopped",
)
# `get` now sums up a request with steps, and `--details` has its fields. The table of steps has other columns.
SUMMED_UP = ("get order=", "get payment=")


def documents(lines):
    """The JSON values in the lines."""

    def lasting(members):
        return {name: value for name, value in members.items() if name not in UNSTABLE_MEMBERS}

    decoder, text, found = json.JSONDecoder(object_hook=lasting), "\n".join(lines), []
    while text := text.lstrip():
        value, end = decoder.raw_decode(text)
        found, text = [*found, value], text[end:]
    return found


def stable(lines):
    return [UNSTABLE_TEXT.sub("", line) for line in lines]


def without_step_table(lines):
    """The lines before a table of steps or events, and the names and downstream keys in the table of steps."""
    blank = (place for place, line in enumerate(lines) if not line and re.match("(STEP|AT) ", lines[place + 1]))
    end = next(blank, len(lines))
    return stable(lines[:end]), re.findall(r"(?m)^(\S+) .*  (sml_\w+)", "\n".join(lines[end:]))


def differences(command, released, current):
    if released["status"] != current["status"]:
        yield f"{command}: exits with {current['status']} instead of {released['status']}"
    elif "--json" in command or command.startswith("audit export"):
        try:
            within(documents(released["lines"]), documents(current["lines"]), "output")
        except Failed as error:
            yield f"{command}: {error}"
    elif without_step_table(released["lines"]) != without_step_table(current["lines"]):
        yield "\n".join([f"{command}: expected", *released["lines"], "but got", *current["lines"]])


def test_piped_output_is_unchanged():
    released = json.loads((FOLDER / "cli-output.json").read_text())
    for command, (then, now) in CHANGED.items():
        released[command]["lines"] = "\n".join(released[command]["lines"]).replace(then, now, 1).split("\n")
    declined = released["get order=late-call-declined --with-outcome"]
    declined["lines"] = [re.sub("^(state +)completed$", r"\1refused", line) for line in declined["lines"]]
    for command in WITH_REFUSED_STEP:
        headings, row = released[command]["lines"]
        mark = " (refused)"
        released[command]["lines"] = [
            headings.replace("STEPS", "STEPS" + " " * len(mark)),
            row.replace("stock", "stock" + mark),
        ]
    for command in [one for one in released if one.startswith(SUMMED_UP) and "--json" not in one]:
        released[f"{command} --details"] = released.pop(command)
    current = outputs(FOLDER, released)
    failed = [text for command in released for text in differences(command, released[command], current[command])]
    assert not failed, "\n\n".join(failed)
