#!/usr/bin/env python3
"""Fails if the code of durable functions patches anything, or reads a stack, bytecode or source text."""

import re
import sys
from pathlib import Path
from typing import NamedTuple

ROOT = Path(__file__).resolve().parents[1]


class Sdk(NamedTuple):
    #: Glob patterns, each of which must find a file.
    files: list[str]
    #: Each forbidden pattern, with a line that it must match.
    forbidden: dict[str, str]


SDKS = {
    "python": Sdk(
        [
            "clients/python/src/semel/_durable/*.py",
            "clients/python/src/semel/_claims/progress.py",
            "clients/python/src/semel/_claims/refusals.py",
            "clients/python/src/semel/_claims/steps.py",
            "clients/python/src/semel/_contract/failures.py",
            "clients/python/src/semel/_values/declared.py",
        ],
        {
            r"\b(import|from) (ast|dis|gc|linecache|traceback|unittest)\b": "import dis",
            r"\b(import|from) (django|fastapi|flask|rest_framework|starlette|werkzeug)\b": "from flask import Flask",
            r"\b(_getframe|currentframe|getsource\w*|inspect\.stack|settrace|setprofile)\b": "sys._getframe(1)",
            r"\b(__code__|__closure__|__traceback__|f_back|f_locals|cr_frame)\b": "function.__code__.co_names",
            r"\bsetattr\(|^\s*([A-Z]\w*|sys\.modules\[.*\])(\.\w+)+ = ": "    APIRoute.handle = handle",
            r"\b(_middleware|pauses|writes\.hook|ambient\.after_end)\b": "from .._middleware import exceptions",
        },
    ),
}


def faults(sdk: Sdk) -> list[str]:
    found = [f"{rule} does not match {line!r}" for rule, line in sdk.forbidden.items() if not re.search(rule, line)]
    for pattern in sdk.files:
        if not (paths := sorted(ROOT.glob(pattern))):
            found.append(f"{pattern} matches no file")
        for path in paths:
            for number, line in enumerate(path.read_text("utf-8").splitlines(), 1):
                if any(re.search(rule, line) for rule in sdk.forbidden):
                    found.append(f"{path.relative_to(ROOT)}:{number}: patches or inspects other code: {line.strip()}")
    return found


if __name__ == "__main__":
    sys.exit("\n".join(fault for sdk in SDKS.values() for fault in faults(sdk)) or None)
