"""Constants for the TypeScript SDK."""

import json
from collections.abc import Iterator
from typing import Any

from .model import NOTICE, RECORDS, Section, camel, enclose

PATH = "clients/typescript/src/values/rules.ts"
TYPES = {"str": "string", "int": "number", "status": "number", "bool": "boolean"}


def type_of(kind: str) -> str:
    return f"ReadonlyArray<{type_of(kind[2:])}>" if kind.startswith("[]") else TYPES.get(kind, kind)


def literal(kind: str, value: Any) -> str:
    if kind.startswith("[]"):
        return enclose("[", [literal(kind[2:], item) for item in value], "]", "  ")
    if kind in RECORDS:
        fields = [f"{camel(name)}: {literal(of, value[name])}" for name, of in RECORDS[kind].items()]
        return enclose("{", fields, "}", "  ")
    return json.dumps(value)


def emit(sections: list[Section]) -> Iterator[str]:
    yield f"// biome-ignore-all format: generated\n// {NOTICE}"
    for record, fields in RECORDS.items():
        yield f"\nexport interface {record} {{"
        yield from (f"  readonly {camel(name)}: {type_of(kind)};" for name, kind in fields.items())
        yield "}"
    for about, constants in sections:
        yield f"\n// {about}"
        for name, kind, value in constants:
            yield f"export const {name.upper()}: {type_of(kind)} = {literal(kind, value)};"
