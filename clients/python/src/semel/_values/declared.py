"""Converts values to JSON, and back by their declared types. No class name is stored. See FORMAT.md."""

from __future__ import annotations

import contextlib
import dataclasses
import enum
import functools
import json
import types
import typing
from collections import abc
from typing import Any

from .codec import SCALARS, has_repeated_keys
from .exports import converter_of
from .models import fields_of, hidden_inputs, is_model, is_named_tuple
from .rows import state_of

_JSON_SCALARS = (type(None), bool, int, float, str)
_ARRAYS: dict[Any, Any] = {
    **{kind: kind for kind in (list, tuple, set, frozenset)},
    **{abc.Sequence: list, abc.Collection: list, abc.Iterable: list, abc.Set: set},
}
_encode = json.JSONEncoder(ensure_ascii=False, allow_nan=False, separators=(",", ":")).encode


class EntityError(TypeError):
    """A copy of an ORM entity could overwrite newer data."""


def dumps(value: Any, *, exclude_unset: bool = False) -> bytes:
    return _encode(value if is_json(value) else _to_json(value, exclude_unset)).encode()


def is_json(value: Any) -> bool:
    """Whether it has only the types that `json.loads` returns, and no subclass. It then needs no conversion."""
    kind = type(value)
    if kind is dict:
        return set(map(type, value)) <= {str} and all(map(is_json, value.values()))
    return all(map(is_json, value)) if kind is list else kind in _JSON_SCALARS


def _to_json(value: Any, exclude_unset: bool) -> Any:
    kind, convert = type(value), functools.partial(_to_json, exclude_unset=exclude_unset)
    if isinstance(value, enum.Enum):
        return convert(value.value)
    if isinstance(value, _JSON_SCALARS):
        return value
    if state_of(kind) is not None or (hasattr(value, "_meta") and hasattr(value, "save")):
        raise EntityError(f"{kind.__name__} is an ORM entity; use its id")
    if is_model(kind):
        return value.model_dump(mode="json", by_alias=True, round_trip=True, exclude_unset=exclude_unset)
    if isinstance(value, abc.Mapping) and not has_repeated_keys(value):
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


def from_json(plain: Any, declared: Any) -> Any:
    """Raises if the value does not fit. Unknown fields are ignored, and missing ones get their defaults."""
    if declared is Any or declared is type(plain):
        return plain
    kind, parts = typing.get_origin(declared) or declared, typing.get_args(declared)
    if kind in (Any, object) or isinstance(kind, typing.TypeVar):
        return plain
    if alias := getattr(kind, "__supertype__", None) or getattr(kind, "__value__", None):
        return from_json(plain, alias)
    if kind in (typing.Union, getattr(types, "UnionType", typing.Union)):
        return _one_of(plain, parts)
    if kind is typing.Literal:
        return {getattr(part, "value", part): part for part in parts}[plain]
    elif kind in _JSON_SCALARS:
        if isinstance(plain, (int, float) if kind is float else kind):
            return plain
    elif kind in _ARRAYS:
        is_fixed = kind is tuple and parts and parts[-1] is not ...
        if isinstance(plain, list) and (not is_fixed or len(parts) == len(plain)):
            return _ARRAYS[kind](map(from_json, plain, parts if is_fixed else (parts[:1] or (Any,)) * len(plain)))
    elif kind in (dict, abc.Mapping, abc.MutableMapping):
        names, items = parts or (Any, Any)
        return {_key(name, names): from_json(item, items) for name, item in plain.items()}
    elif isinstance(kind, type):
        return _instance(plain, kind)
    raise TypeError(f"expected {getattr(declared, '__name__', declared)}, not {type(plain).__name__}")


def _one_of(plain: Any, parts: tuple[Any, ...]) -> Any:
    """The first member of a union that fits best. Between two classes it does not guess."""
    fitting = []
    for part in parts:
        with contextlib.suppress(Exception):
            fitting.append(from_json(plain, part))
    if len(fitting) > 1:
        fitting = [one for one in fitting if plain in (_to_json(one, False), _to_json(one, True))] or fitting
    if not fitting or sum(fields_of(one) is not None for one in fitting) > 1:
        raise TypeError("expected a value that fits one member of the union; a Literal field tells classes apart")
    return fitting[0]


def _key(name: str, declared: Any) -> Any:
    try:
        return from_json(name, declared)
    except (TypeError, ValueError, KeyError):
        return from_json(json.loads(name), declared)


def _instance(plain: Any, kind: Any) -> Any:
    if issubclass(kind, enum.Enum):
        return kind(plain)
    if is_model(kind):
        return kind.model_validate_json(json.dumps(plain))
    for scalar, _, read in SCALARS.values():
        if issubclass(kind, scalar):
            return read(str(plain) if isinstance(plain, float) else plain)
    if not dataclasses.is_dataclass(kind) and (converter := converter_of(kind)):
        return converter.restore(plain)
    hints = typing.get_type_hints(kind)
    if is_named_tuple(kind):
        return kind(*(from_json(item, hints.get(name, Any)) for name, item in zip(kind._fields, plain)))
    fields = {name: from_json(item, hints.get(name, Any)) for name, item in plain.items()}
    if issubclass(kind, dict):
        return fields
    return kind(**{one.name: fields[one.name] for one in dataclasses.fields(kind) if one.init and one.name in fields})


def survives(value: Any, copy: Any) -> bool:
    """Whether a round trip has kept a value. A tuple may have become a list."""
    if type(value) in _JSON_SCALARS:
        return bool(value == copy)
    if isinstance(value, abc.Mapping):
        return isinstance(copy, abc.Mapping) and survives(list(value.items()), list(copy.items()))
    if isinstance(value, (list, tuple)):
        return isinstance(copy, (list, tuple)) and len(value) == len(copy) and all(map(survives, value, copy))
    if (fields := fields_of(value)) is not None:
        is_alike = type(value) is type(copy) and hidden_inputs(value) == hidden_inputs(copy)
        return is_alike and all(survives(item, getattr(copy, name)) for name, item in fields.items())
    return type(value) is type(copy) if converter_of(type(value)) else bool(value == copy)
