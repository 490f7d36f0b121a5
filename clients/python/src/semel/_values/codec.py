"""Splits a Python value into plain JSON and a description of its types. See FORMAT.md."""

from __future__ import annotations

import collections
import contextlib
import datetime
import enum
import itertools
import json
import math
import pathlib
import typing
import weakref
from collections.abc import Callable, Mapping
from contextvars import ContextVar
from typing import Any
from zoneinfo import ZoneInfo

from . import rows
from .exports import converter_of
from .models import field_names, fields_of, hidden_state, is_model, is_named_tuple, unset_fields
from .plain import SCALARS, contains, has_repeated_keys
from .signatures import annotation_of

COLLECTIONS: dict[str, Any] = {kind.__name__: kind for kind in (list, tuple, set, frozenset, collections.deque)}

#: Name: (a type that is stored as a more common one, the conversion to that).
EXACT: dict[str, tuple[Any, Any]] = {
    kind.__name__: (kind, common)
    for kind, common in (
        (bytearray, bytes),
        (collections.OrderedDict, dict),
        (collections.Counter, dict),
        (frozendict, dict),
        (pathlib.PurePosixPath, str),
        (pathlib.PureWindowsPath, str),
    )
}

#: How many levels of a row's loaded relationships are stored.
RELATED_DEPTH_MAX = 3
#: The rows whose relationships are being encoded. None while relationships are left out.
_parents: ContextVar[tuple[Any, ...] | None] = ContextVar("semel.parent_rows", default=())

# Finds classes that a module lookup cannot, such as those defined inside a function.
known_classes: weakref.WeakValueDictionary[str, type] = weakref.WeakValueDictionary()


def json_default(value: Any) -> Any:
    """For `json.dumps` of a response body. A model's aliases and excluded fields are respected."""
    if is_model(type(value)):
        return json.loads((getattr(value, "model_dump_json", None) or value.json)(by_alias=True))
    if isinstance(value, (set, frozenset, collections.deque)):
        return list(value)
    return fields_of(value) or encode(value)[0]


def register(annotation: Any) -> bool:
    """Makes the classes in a type annotation known to `decode`. False if `encode` would refuse one of them."""
    if typing.get_origin(annotation) is not None:
        return all([register(argument) for argument in typing.get_args(annotation)])
    if not isinstance(annotation, type) or annotation in (object, Any):
        return True
    class_name(annotation)
    supported: Any = (type(None), str, int, enum.Enum, *COLLECTIONS.values(), *(row[0] for row in SCALARS.values()))
    # A metaclass marks a model, a TypedDict or an abstract type, whose values may well be supported.
    if type(annotation) is not type or issubclass(annotation, (dict, frozendict, *supported)):
        return True
    return bool(field_names(annotation) or converter_of(annotation))


def register_result_of(function: Callable[..., Any]) -> bool:
    """`register` for the type that a function says it returns."""
    try:
        return register(annotation_of(function, "return"))
    except Exception:  # An annotation may name something that is not defined yet.
        return True


def class_name(kind: type) -> str:
    name = f"{kind.__module__}:{kind.__qualname__}"
    known_classes[name] = kind
    return name


def encode(value: Any) -> tuple[Any, Any]:
    """The value as plain JSON, and its shape: None where JSON alone restores it. Raises `TypeError`."""
    if isinstance(value, enum.Enum):
        return _instance("enum", value, value.value)
    if value is None or isinstance(value, (str, int)) or (isinstance(value, float) and math.isfinite(value)):
        return value, None
    if type(value).__name__ in EXACT and type(value) is EXACT[type(value).__name__][0]:
        plain, shape = encode(EXACT[type(value).__name__][1](value))
        return plain, ["exact", shape, type(value).__name__]
    if isinstance(value, datetime.datetime) and isinstance(value.tzinfo, ZoneInfo) and value.tzinfo.key:
        return value.isoformat(), ["zoned", value.tzinfo.key, value.fold]
    if isinstance(value, Mapping):
        return _mapping(value)
    if is_named_tuple(type(value)):
        return _instance("namedtuple", value, list(value))
    for tag, kind in COLLECTIONS.items():
        if isinstance(value, kind):
            items = [encode(item) for item in value]
            runs = [[len(list(run)), shape] for shape, run in itertools.groupby(shape for _, shape in items)]
            typed = tag != "list" or any(shape for _, shape in runs)
            return [plain for plain, _ in items], [tag, runs] if typed else None
    for tag, (kind, to_json, _) in SCALARS.items():
        if isinstance(value, kind):
            return to_json(value), tag
    if not rows.is_saved(value):
        return _object(value)
    rows.load_columns(value)
    plain, shape = _object(value)
    return plain, [*shape[:3], *(shape[3:] or [encode({}), []]), _related(value)]


def encode_without_relationships(value: Any) -> tuple[Any, Any]:
    token = _parents.set(None)
    try:
        return encode(value)
    finally:
        _parents.reset(token)


def _related(row: Any) -> dict[str, Any]:
    """A row's loaded relationships, except those that lead back to it or can't be stored."""
    parents, related = _parents.get(), {}
    if parents is None or len(parents) == RELATED_DEPTH_MAX:
        return {}
    token = _parents.set((*parents, row))
    try:
        for name, target in rows.loaded_relationships(row).items():
            target = list(target) if isinstance(target, (list, set)) else target
            if not contains(target, lambda part: any(part is one for one in (*parents, row))):
                with contextlib.suppress(Exception):  # Such as an expired row whose session has ended.
                    related[name] = encode(target)
    finally:
        _parents.reset(token)
    return related


def _object(value: Any) -> tuple[Any, Any]:
    fields = fields_of(value)
    if fields is None:
        if converter := converter_of(type(value)):
            return _instance("exported", value, converter.export(value))
        raise TypeError(f"{type(value).__name__} is not JSON-serializable; use a plain value, such as an id or a dict")
    try:
        return _instance("object", value, fields)
    except TypeError:
        if not hasattr(value, "model_dump_json"):
            raise
        # Some field types, such as URLs, are known only to pydantic. Masked secrets fail the comparison.
        text = value.model_dump_json(by_alias=True, round_trip=True)
        if type(value).model_validate_json(text) != value:
            raise
        return _instance("model", value, json.loads(text))


def _instance(tag: str, value: Any, content: Any) -> tuple[Any, Any]:
    plain, shape = encode(content)
    state, unset = (hidden_state(value), unset_fields(value)) if tag in ("object", "model") else ({}, [])
    return plain, [tag, shape, class_name(type(value)), *([encode(state), unset] if state or unset else [])]


def saved_rows(value: Any) -> list[Any]:
    """The database rows in a decoded value."""
    if rows.is_saved(value):
        return [value]
    if isinstance(value, (list, tuple, collections.deque)):
        return [row for part in value for row in saved_rows(part)]
    parts = value if isinstance(value, Mapping) else fields_of(value)
    return saved_rows(list(parts.values())) if parts else []


def is_same(value: Any, copy: Any, *, in_type: bool) -> bool:
    """Whether a decoded copy equals the value, also where its class has no `__eq__` or it holds a NaN."""
    if in_type and type(value) is not type(copy):
        return False
    if isinstance(value, Mapping):
        parts: Any = zip(value.items(), copy.items(), strict=False)
    elif isinstance(value, (list, tuple, collections.deque)):
        parts = zip(value, copy, strict=False)
    elif (fields := fields_of(value)) is not None:
        parts = [(item, getattr(copy, name)) for name, item in fields.items()]
    elif type(value) is type(copy) and (converter := converter_of(type(value))):
        return bool(converter.export(value) == converter.export(copy))
    else:
        return bool(value == copy or (value != value and copy != copy))
    return all(is_same(*pair, in_type=in_type) for pair in parts)


def _mapping(value: Mapping[Any, Any]) -> tuple[Any, Any]:
    if has_repeated_keys(value):
        raise TypeError("a mapping with repeated keys is not JSON-serializable")
    keys, key_shape = encode(list(value))
    items, item_shape = encode(list(value.values()))
    textual = all(isinstance(key, str) for key in keys)
    plain = dict(zip(keys if textual else map(json.dumps, keys), items, strict=False))
    if len(plain) != len(value):
        raise TypeError("two dictionary keys have the same JSON form")
    if textual and not key_shape and not item_shape:
        return plain, None
    return plain, ["dict" if textual else "json-keys", item_shape, key_shape]
