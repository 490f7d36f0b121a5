"""Constants for the Python SDK."""

import json
from collections.abc import Iterator
from typing import Any

from .model import NOTICE, RECORDS, Section, enclose

PATH = "clients/python/src/semel/_values/rules.py"
TYPES = {"status": "int"}


def type_of(kind: str) -> str:
    return f"Sequence[{type_of(kind[2:])}]" if kind.startswith("[]") else TYPES.get(kind, kind)


def literal(kind: str, value: Any) -> str:
    if kind.startswith("[]"):
        return enclose("[", [literal(kind[2:], item) for item in value], "]")
    if kind in RECORDS:
        return enclose(kind + "(", [literal(of, value[name]) for name, of in RECORDS[kind].items()], ")")
    return json.dumps(value) if kind == "str" else repr(value)


def emit(sections: list[Section]) -> Iterator[str]:
    yield f'"""{NOTICE}"""\n\n# ruff: noqa: E501\n# fmt: off'
    yield "from collections.abc import Sequence\nfrom typing import Final, NamedTuple\n"
    for record, fields in RECORDS.items():
        yield f"\nclass {record}(NamedTuple):"
        yield from (f"    {name}: {type_of(kind)}" for name, kind in fields.items())
        yield ""
    for about, constants in sections:
        yield f"\n# {about}"
        for name, kind, value in constants:
            yield f"{name.upper()}: Final[{type_of(kind)}] = {literal(kind, value)}"
