"""Python's types and values for the generated ones of conformance/handlers.md."""

from __future__ import annotations

import dataclasses
import enum
import inspect
import json
from collections import Counter
from datetime import date, datetime
from decimal import Decimal
from typing import Any, Optional
from uuid import UUID
from zoneinfo import ZoneInfo

Type = dict[str, Any]
Value = list[Any]


class Colour(enum.Enum):
    RED = "red"
    GREEN = "green"
    BLUE = "blue"


def _parse_time(text: str) -> datetime:
    stamp, _, zone = text.rstrip("]").partition("[")
    time = datetime.fromisoformat(stamp)
    return time.astimezone(ZoneInfo(zone)) if zone else time


def _format_time(time: datetime) -> str:
    return time.isoformat() + (f"[{time.tzinfo.key}]" if isinstance(time.tzinfo, ZoneInfo) else "")


#: The class of each kind, and its conversions from and to JSON. In both tables, a subclass precedes its base.
SCALARS: dict[str, tuple[type, Any, Any]] = {
    "text": (str, str, str),
    "bool": (bool, bool, bool),
    "int": (int, int, int),
    "float": (float, float, float),
    "decimal": (Decimal, Decimal, str),
    "bytes": (bytes, bytes.fromhex, bytes.hex),
    "time": (datetime, _parse_time, _format_time),
    "date": (date, date.fromisoformat, str),
    "uuid": (UUID, UUID, str),
    "enum": (Colour, Colour, lambda colour: colour.value),
}
COLLECTIONS: dict[str, Any] = {"list": list, "tuple": tuple, "set": set, "counter": Counter, "map": dict}
#: The versions of one result type in conformance/endings.md.
SHAPES = {
    name: dataclasses.make_dataclass("Price", [("id", str), *fields])
    for name, fields in dict[str, list[Any]](
        base=[("cents", int)],
        optional=[("cents", int), ("note", Optional[str], None)],
        required=[("cents", int), ("tax", int)],
        smaller=[],
        renamed=[("amount", int)],
        retyped=[("cents", list[str])],
    ).items()
}
_classes: dict[str, Any] = {}


def as_json(price: Any) -> str:
    return json.dumps({"id": price.id, **vars(price)})


def annotation(declared: Type) -> Any:
    kind, parts = declared["kind"], tuple(map(annotation, declared["of"]))
    if kind in SCALARS:
        return SCALARS[kind][0]
    if kind == "optional":
        return Optional[parts[0]]
    if kind in COLLECTIONS:
        return COLLECTIONS[kind][parts[:1] if kind == "counter" else parts]
    key = json.dumps(declared)
    return _classes.get(key) or _classes.setdefault(key, _new_class(declared))


def _fields(declared: Type, no_default: Any) -> list[tuple[str, Any, Any]]:
    return [
        (one["name"], annotation(one["type"]), build(one["default"], one["type"]) if one["default"] else no_default)
        for one in declared["fields"]
    ]


def _new_class(declared: Type) -> Any:
    if declared["kind"] == "record":
        fields = _fields(declared, dataclasses.MISSING)
        return dataclasses.make_dataclass(
            "Record", [(name, kind, dataclasses.field(default=default)) for name, kind, default in fields]
        )
    import pydantic  # It would slow down every restart of the driver.

    definitions: dict[str, Any] = {name: (kind, default) for name, kind, default in _fields(declared, ...)}
    return pydantic.create_model("Model", **definitions)


def declare(function: Any, parameters: Type, result: Type) -> inspect.Signature:
    """Gives a function that takes any keywords the signature of a typed one."""
    new, fields = inspect.Parameter, _fields(parameters, inspect.Parameter.empty)
    named = [new(name, new.KEYWORD_ONLY, default=default, annotation=kind) for name, kind, default in fields]
    function.__annotations__ = {**{name: kind for name, kind, _ in fields}, "return": annotation(result)}
    function.__signature__ = signature = inspect.Signature(
        [new("steps", new.POSITIONAL_OR_KEYWORD), *named], return_annotation=annotation(result)
    )
    return signature


def members(value: Value, declared: Type) -> dict[str, Any]:
    types = {one["name"]: one["type"] for one in declared["fields"]}
    return {name: build(item, types[name]) for name, item in value[1].items()}


def build(value: Value, declared: Type) -> Any:
    (kind, content), parts = value, declared["of"]
    if declared["kind"] == "optional":
        return None if kind == "null" else build(value, parts[0])
    if kind in SCALARS:
        return SCALARS[kind][1](content)
    if kind in ("map", "counter"):
        return COLLECTIONS[kind]({build(key, parts[0]): build(item, parts[1]) for key, item in content})
    if kind in COLLECTIONS:
        return COLLECTIONS[kind](map(build, content, parts if kind == "tuple" else parts * len(content), strict=False))
    return annotation(declared)(**members(value, declared))


def describe(value: Any) -> Value:
    """Goes by what the value is, and not by what was declared."""
    if value is None:
        return ["null", None]
    for kind, (base, _, write) in SCALARS.items():
        if isinstance(value, base):
            return [kind, write(value)]
    for kind, base in COLLECTIONS.items():
        if isinstance(value, base) and isinstance(value, dict):
            return [kind, [[describe(key), describe(item)] for key, item in value.items()]]
        if isinstance(value, base):
            return [kind, list(map(describe, value))]
    kind = "record" if dataclasses.is_dataclass(value) else "model"
    return [kind, {name: describe(item) for name, item in vars(value).items()}]
