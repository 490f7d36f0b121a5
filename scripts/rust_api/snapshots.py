"""Reads the checks of earlier releases, so that a new snapshot doesn't repeat them."""

import re
from collections.abc import Iterable
from pathlib import Path

OPENING, CLOSING = "scoped! {", "}"
# A check is one line, or an `impl` block that ends with a brace on a line of its own.
CHECK = re.compile(r"^impl.*\{\n(?:    .*\n)*\}|^.+", re.M)


def checks_in(snapshot: Path) -> list[str]:
    body = snapshot.read_text().partition(f"{OPENING}\n")[2].removesuffix(f"{CLOSING}\n")
    return CHECK.findall(body)


def new_checks(checks: Iterable[str], earlier: Iterable[Path]) -> list[str]:
    known = {check for snapshot in earlier for check in checks_in(snapshot)}
    return [check for check in dict.fromkeys(checks) if check not in known]
