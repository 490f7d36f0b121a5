"""Constants for the proxy and the tower layer."""

import json
from collections.abc import Iterator
from typing import Any

from .model import NOTICE, RECORDS, WIDTH, Section, enclose

PATH = "crates/proxy/src/protocol/rules.rs"
TYPES = {"str": "&'static str", "int": "usize", "status": "u16"}


def type_of(kind: str) -> str:
    return f"&'static [{type_of(kind[2:])}]" if kind.startswith("[]") else TYPES.get(kind, kind)


def literal(kind: str, value: Any) -> str:
    if kind.startswith("[]"):
        return enclose("&[", [literal(kind[2:], item) for item in value], "]")
    if kind in RECORDS:
        return enclose(kind + " {", [f"{name}: {literal(of, value[name])}" for name, of in RECORDS[kind].items()], "}")
    return f"{value:_}" if kind == "int" else json.dumps(value)


def emit(sections: list[Section]) -> Iterator[str]:
    yield f"//! The HTTP contract's constants.\n// {NOTICE}"
    yield '#![allow(dead_code, reason = "some apply to middleware alone")]'
    yield from items([one for one in sections if not one.constants[0].name.startswith(("call_answers", "page_"))])


def items(sections: list[Section]) -> Iterator[str]:
    used = {constant.kind.lstrip("[]") for one in sections for constant in one.constants}
    for record, fields in (one for one in RECORDS.items() if one[0] in used):
        yield f"\n#[derive(Clone, Copy, Debug, PartialEq, Eq)]\npub(crate) struct {record} {{"
        yield from (f"    pub {name}: {type_of(kind)}," for name, kind in fields.items())
        yield "}"
    for about, constants in sections:
        yield f"\n// {about}"
        for name, kind, value in constants:
            is_time = kind == "int" and {"s", "ms"} & set(name.split("_"))
            declared = "u64" if is_time else type_of(kind).replace("'static ", "")
            line = f"pub(crate) const {name.upper()}: {declared} = {literal(kind, value)};"
            yield f"#[rustfmt::skip]\n{line}" if len(line) > WIDTH or "\n" in line else line
