"""Converts values to plain JSON. See FORMAT.md."""

from __future__ import annotations

import base64
import dataclasses
import datetime
import decimal
import enum
import fractions
import functools
import ipaddress
import json
import pathlib
import sys
import uuid
from collections.abc import Callable, Mapping
from typing import Any

from .exports import converter_of
from .models import fields_of, hidden_inputs, is_model


def _base64(data: bytes) -> str:
    return base64.b64encode(data).decode()


#: Tag: (types, to JSON, from JSON). A datetime is also a date, so it comes first.
SCALARS: dict[str, tuple[Any, Callable[[Any], Any], Callable[[Any], Any]]] = {
    "decimal": (decimal.Decimal, str, decimal.Decimal),
    "datetime": (datetime.datetime, datetime.datetime.isoformat, datetime.datetime.fromisoformat),
    "date": (datetime.date, datetime.date.isoformat, datetime.date.fromisoformat),
    "time": (datetime.time, datetime.time.isoformat, datetime.time.fromisoformat),
    "timedelta": (
        datetime.timedelta,
        lambda span: [span.days, span.seconds, span.microseconds],
        lambda parts: datetime.timedelta(*parts),
    ),
    "uuid": (uuid.UUID, str, uuid.UUID),
    "bytes": ((bytes, bytearray, memoryview), _base64, base64.b64decode),
    "path": (pathlib.PurePath, str, pathlib.Path),
    "fraction": (fractions.Fraction, str, fractions.Fraction),
    "complex": (complex, str, complex),
    "float": (float, str, float),
    "interface": ((ipaddress.IPv4Interface, ipaddress.IPv6Interface), str, ipaddress.ip_interface),
    "address": ((ipaddress.IPv4Address, ipaddress.IPv6Address), str, ipaddress.ip_address),
    "network": ((ipaddress.IPv4Network, ipaddress.IPv6Network), str, ipaddress.ip_network),
}
JSON_SCALARS = (type(None), bool, int, float, str)
json_text = json.JSONEncoder(ensure_ascii=False, allow_nan=False, separators=(",", ":")).encode


class EntityError(TypeError):
    """A copy of an ORM entity could overwrite newer data."""


def state_of(value: Any) -> Any:
    """SQLAlchemy's mapper of a mapped class, the state of its instance, or None."""
    inspect = getattr(sys.modules.get("sqlalchemy"), "inspect", None)
    return inspect and inspect(value, raiseerr=False)


def dumps(value: Any, *, exclude_unset: bool = False) -> bytes:
    return json_text(value if is_json(value) else to_json(value, exclude_unset)).encode()


def is_json(value: Any) -> bool:
    """Whether it has only the types that `json.loads` returns, and no subclass. It then needs no conversion."""
    kind = type(value)
    if kind is dict:
        return set(map(type, value)) <= {str} and all(map(is_json, value.values()))
    return all(map(is_json, value)) if kind is list else kind in JSON_SCALARS


def to_json(value: Any, exclude_unset: bool = False) -> Any:
    kind, convert = type(value), functools.partial(to_json, exclude_unset=exclude_unset)
    if isinstance(value, enum.Enum):
        return convert(value.value)
    if isinstance(value, JSON_SCALARS):
        return value
    # Asking the value also sees through a lazy proxy, and counts as the use of a result that was not stored.
    if state_of(kind) is not None or (not is_model(kind) and hasattr(value, "_meta") and hasattr(value, "save")):
        raise EntityError(f"{kind.__name__} is an ORM entity; use its id")
    if is_model(kind):
        return value.model_dump(mode="json", by_alias=True, round_trip=True, exclude_unset=exclude_unset)
    if isinstance(value, Mapping) and not has_repeated_keys(value):
        return {convert(name): convert(item) for name, item in value.items()}
    if isinstance(value, (list, tuple)):
        return [convert(item) for item in value]
    if isinstance(value, (set, frozenset)):
        return sorted(map(convert, value), key=json.dumps)
    if dataclasses.is_dataclass(kind):
        return convert(fields_of(value))
    for scalar, write, _ in SCALARS.values():
        if isinstance(value, scalar):
            return write(value)
    if converter := converter_of(kind):
        return convert(converter.export(value))
    raise TypeError(f"{kind.__name__} is not JSON-serializable")


def multi_values(value: Mapping[Any, Any]) -> dict[Any, list[Any]] | None:
    """All values of a multi-dict, such as a parsed form, whose `items()` may show one for each key."""
    values_of = getattr(type(value), "getlist", None) or getattr(type(value), "getall", None)
    return {key: values_of(value, key) for key in value} if values_of else None


def has_repeated_keys(value: Mapping[Any, Any]) -> bool:
    return any(len(items) > 1 for items in (multi_values(value) or {}).values())


def contains(value: Any, test: Callable[[Any], bool]) -> bool:
    """Whether any part of a JSON-serializable value, other than those of the plain JSON types, passes the test."""
    parts = [value]
    while parts:
        part = parts.pop()
        if type(part) not in (str, int, float, list, dict) and test(part):
            return True
        if isinstance(part, (dict, frozendict)):
            parts += [*part, *part.values()]
        elif isinstance(part, (list, tuple)):
            parts += part
    return False


def survives(value: Any, copy: Any) -> bool:
    """Whether a round trip has kept a value. A tuple may have become a list."""
    if type(value) in JSON_SCALARS:
        return bool(value == copy)
    if isinstance(value, Mapping):
        return isinstance(copy, Mapping) and survives(list(value.items()), list(copy.items()))
    if isinstance(value, (list, tuple)):
        return (
            isinstance(copy, (list, tuple))
            and len(value) == len(copy)
            and all(map(survives, value, copy, strict=False))
        )
    if (fields := fields_of(value)) is not None:
        is_alike = type(value) is type(copy) and hidden_inputs(value) == hidden_inputs(copy)
        return is_alike and all(survives(item, getattr(copy, name)) for name, item in fields.items())
    return type(value) is type(copy) if converter_of(type(value)) else bool(value == copy)
