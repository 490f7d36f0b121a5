"""Today's CLI prints into a pipe what the last release printed, apart from added JSON members and listed breaks."""

import json
import re

from cli_output import outputs
from harness import HERE, Failed, within
from kit import ROOT
from kit.releases import COMMITS

FOLDER = HERE / [*COMMITS.values()][-1]
# The log position depends on the entries of a node's start, and a cursor is opaque.
UNSTABLE_MEMBERS = ("index", "cursor")
# The same position in a table, and the `exported_at` that follows a version in a CSV row.
UNSTABLE_TEXT = re.compile(r"(?<=^index) +\d+$|(?<=\d,')\d{4}-[\d:.T-]+Z")
#: The rows that are no longer printed, on purpose. Delete this when you add a release.
REMOVED_ROWS = re.compile(r"(policy |overrides )?on lapse ")
#: Today's lines of the outputs that have changed on purpose, by the changelog's entry. Empty it when you add a release.
BREAKS = json.loads((HERE / "cli-output-breaks.json").read_text())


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


def differences(command, released, current):
    if released["status"] != current["status"]:
        yield f"{command}: exits with {current['status']} instead of {released['status']}"
    elif "--json" in command or command.startswith("audit export"):
        try:
            within(documents(released["lines"]), documents(current["lines"]), "output")
        except Failed as error:
            yield f"{command}: {error}"
    elif stable(released["lines"]) != stable(current["lines"]):
        yield "\n".join([f"{command}: expected", *released["lines"], "but got", *current["lines"]])


def test_piped_output_is_unchanged():
    released = json.loads((FOLDER / "cli-output.json").read_text())
    for output in released.values():
        output["lines"] = [line for line in output["lines"] if not REMOVED_ROWS.match(line)]
    for entry, changed in BREAKS.items():
        assert f"- **{entry}" in (ROOT / "CHANGELOG.md").read_text()
        for command, lines in changed.items():
            assert "--json" not in command and "--csv" not in command, "the changelog's steps rely on these"
            released[command]["lines"] = lines
    current = outputs(FOLDER, released)
    failed = [text for command in released for text in differences(command, released[command], current[command])]
    assert not failed, "\n\n".join(failed)
