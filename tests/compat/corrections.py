"""Applies a release's corrected.txt to a copy of that release: `corrections.py FILE DIRECTORY`."""

from __future__ import annotations

import re
import sys
from pathlib import Path

REASON = r"(?:#.+\n)+"
EDIT = r"(\S+):([1-9]\d*)\n- (.+)\n\+(?: (.+))?\n"


class CorrectionError(Exception):
    """An entry is malformed, or does not match the release."""


def apply(corrections: str, root: Path) -> None:
    for paragraph in filter(None, corrections.strip().split("\n\n")):
        if not (entry := re.fullmatch(f"{REASON}((?:{EDIT})+)", paragraph + "\n")):
            raise CorrectionError(f"expected `# REASON`, then `FILE:LINE`, `- OLD` and `+ NEW`, in:\n{paragraph}")
        for name, number, old, new in re.findall(EDIT, entry[1]):
            path, at = root / name, int(number) - 1
            lines = path.read_text("utf-8").split("\n") if path.is_file() else []
            if at >= len(lines) or lines[at].count(old) != 1 or old == new:
                raise CorrectionError(f"{name}:{number} must contain `{old}` once, and change: fix or remove the entry")
            lines[at] = lines[at].replace(old, new)
            path.write_text("\n".join(lines), "utf-8")


if __name__ == "__main__":
    try:
        apply(Path(sys.argv[1]).read_text("utf-8"), Path(sys.argv[2]))
    except CorrectionError as error:
        sys.exit(f"{sys.argv[1]}: {error}")
