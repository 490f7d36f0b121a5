#!/usr/bin/env python3
"""Writes each language's constants from rules.json."""

import argparse
import hashlib
import json
import sys
from pathlib import Path
from typing import Any

from emitters import go, java, python, rust, rust_client, rust_page, typescript
from emitters.model import sections

HERE = Path(__file__).resolve().parent
ROOT = HERE.parents[1]
#: Stored names and digests depend on the frozen sections. A change would run keys again or refuse their retries.
FROZEN_DIGEST = "59ec2addaead2dc5"


def frozen_digest(rules: dict[str, Any]) -> str:
    frozen = {name: {**section, "about": ""} for name, section in rules.items() if section.get("frozen")}
    return hashlib.sha256(json.dumps(frozen, sort_keys=True).encode()).hexdigest()[:16]


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--check", action="store_true", help="write nothing, and fail if a file is stale")
    check = parser.parse_args().check
    rules = json.loads((HERE / "rules.json").read_bytes())
    if (digest := frozen_digest(rules)) != FROZEN_DIGEST:
        sys.exit(f"a frozen section of rules.json has changed (digest {digest}); add a new section instead")
    stale = False
    for emitter in (go, java, python, rust, rust_client, rust_page, typescript):
        path, content = ROOT / emitter.PATH, ("\n".join(emitter.emit(sections(rules))) + "\n").encode()
        if path.exists() and path.read_bytes() == content:
            continue
        if check:
            stale = True
            print(f"{emitter.PATH} is stale; run conformance/http/generate.py", file=sys.stderr)
        else:
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_bytes(content)
    return int(stale)


if __name__ == "__main__":
    sys.exit(main())
