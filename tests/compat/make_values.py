#!/usr/bin/env python3
"""Records what a release's Python SDK stores for values of generated types, once, into COMMIT/values.json.xz."""

import json
import lzma
import os
import subprocess
import sys
from pathlib import Path
from typing import Any

from harness import HERE, scratch
from writing import released_clients

COUNT = 3000
#: All writers have this hash seed, because pydantic writes a set in the order that it has.
WRITERS_SEED = 1


def run(clients: Path, *arguments: object, cases: Any = None, hash_seed: int = WRITERS_SEED) -> Any:
    env = {"PYTHONPATH": str(clients / "python/src"), "PYTHONHASHSEED": str(hash_seed)}
    command = [sys.executable, str(HERE / "programs/values.py"), *map(str, arguments)]
    return json.loads(subprocess.check_output(command, env=os.environ | env, input=json.dumps(cases).encode()))


def main(commit: str) -> None:
    if (path := HERE / commit / "values.json.xz").exists():
        sys.exit(f"{commit} has {path.name} already, and a release's fixtures are never made twice")
    with scratch() as root:
        written = run(clients := released_clients(commit, root), "write", COUNT)
        readings = run(clients, "read", "same", cases=written, hash_seed=WRITERS_SEED + 1)
    stored = ("seed", "outcome", "kept", "digest")
    cases = [
        {name: case[name] for name in stored if name in case} | {"read": seen}
        for case, seen in zip(written, readings, strict=True)
    ]
    path.write_bytes(lzma.compress(json.dumps(cases).encode()))


if __name__ == "__main__":
    main(*sys.argv[1:])
