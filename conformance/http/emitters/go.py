"""Constants for the Go SDK."""

import json
from collections.abc import Iterator
from typing import Any

from .model import NOTICE, RECORDS, Section, enclose, pascal

PATH = "clients/go/internal/contract/rules.go"
TYPES = {"str": "string", "status": "int"}


def type_of(kind: str) -> str:
    return "[]" + type_of(kind[2:]) if kind.startswith("[]") else TYPES.get(kind, kind)


def literal(kind: str, value: Any) -> str:
    if kind.startswith("[]"):
        items = [literal(kind[2:], item).removeprefix(type_of(kind[2:])) for item in value]
    elif kind in RECORDS:
        items = [literal(of, value[name]) for name, of in RECORDS[kind].items()]
    else:
        return json.dumps(value)
    return enclose(type_of(kind) + "{", items, "}", "\t")


def exported(name: str) -> str:
    return pascal(name).replace("Json", "JSON").replace("Rpc", "RPC").replace("Ids", "IDs").replace("Uri", "URI")


def emit(sections: list[Section]) -> Iterator[str]:
    yield f"// {NOTICE}\n\npackage contract"
    for record, fields in RECORDS.items():
        width = max(len(exported(name)) for name in fields)
        yield f"\ntype {record} struct {{"
        yield from (f"\t{exported(name):{width}} {type_of(kind)}" for name, kind in fields.items())
        yield "}"
    for about, constants in sections:
        yield f"\n// {about}"
        previous = None
        for name, kind, value in constants:
            keyword = "var" if isinstance(value, (list, dict)) else "const"
            if keyword != previous:
                yield ""
            yield f"{keyword} {exported(name)} = {literal(kind, value)}"
            previous = keyword
