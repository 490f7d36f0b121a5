"""What a class declares, resolved once: its fields, their types and JSON names, and whether it validates them."""

from __future__ import annotations

import dataclasses
import functools
import typing
import zlib
from annotationlib import Format, get_annotations
from collections.abc import Callable, Iterator
from typing import Any, NamedTuple

from .models import defaults_of, is_model, is_named_tuple

CLASSES_MAX = 1024


class Field(NamedTuple):
    declared: Any
    #: Shows whether a deploy has changed the declared type.
    checksum: int
    #: The JSON name that it is written under, and then those that it is read from.
    keys: tuple[str, ...]
    #: A field with one possible value may be all that tells the classes of a union apart.
    is_tag: bool


class Layout:
    def __init__(self, kind: Any) -> None:
        self.is_model = is_model(kind)
        self.is_root = bool(getattr(kind, "__pydantic_root_model__", False))
        self.config = kind.model_config if self.is_model else {}
        if self.is_model:
            kind.model_rebuild(raise_errors=False)  # Its forward references may still be unresolved.
            self.fields = {
                name: _field(one.annotation, one.serialization_alias or name, *self._read_from(name, one))
                for name, one in kind.model_fields.items()
            }
        else:
            self.fields = {name: _field(declared, name, name) for name, declared in _hints(kind).items()}
        self.defaults = defaults_of(kind) if self.is_model or dataclasses.is_dataclass(kind) else {}
        #: Whether making an instance runs code that may change or refuse what another instance holds.
        self.validates = hasattr(kind, "__post_init__") or _runs_code(getattr(kind, "__pydantic_core_schema__", None))

    def has_default(self, name: str) -> bool:
        default, factory = self.defaults.get(name, (dataclasses.MISSING, None))
        return bool(factory) or not (default is dataclasses.MISSING or repr(default) == "PydanticUndefined")

    def _read_from(self, name: str, field: Any) -> list[str]:
        alias = field.validation_alias or name
        names = [getattr(one, "path", [one])[0] for one in getattr(alias, "choices", [alias])]
        return [*names, name] if self.config.get("populate_by_name") or self.config.get("validate_by_name") else names


def _layout(kind: Any) -> Layout | None:
    has_fields = dataclasses.is_dataclass(kind) or is_named_tuple(kind) or hasattr(kind, "__total__")
    return Layout(kind) if has_fields or (is_model(kind) and hasattr(kind, "model_dump")) else None


#: For a dataclass, pydantic 2 model, named tuple or `TypedDict`.
layout_of: Callable[[type], Layout | None] = functools.lru_cache(CLASSES_MAX)(_layout)


def _hints(kind: Any) -> dict[str, Any]:
    try:
        hints = typing.get_type_hints(kind)
    except NameError, TypeError:  # Only a note can restore a field whose type stays a string.
        each = (get_annotations(base, format=Format.FORWARDREF) for base in kind.__mro__[::-1])
        hints = {name: one for declared in each for name, one in declared.items()}
    names = [one.name for one in dataclasses.fields(kind)] if dataclasses.is_dataclass(kind) else hints
    return {name: hints.get(name, Any) for name in (kind._fields if is_named_tuple(kind) else names)}


def _field(declared: Any, *keys: str) -> Field:
    names = (getattr(kind, "__name__", "") for kind, _ in types_in(declared))
    is_tag = typing.get_origin(declared) is typing.Literal and len(typing.get_args(declared)) == 1
    return Field(declared, zlib.crc32(" ".join(names).encode()), keys, is_tag)


def _runs_code(schema: Any) -> bool:
    if not isinstance(schema, dict):
        return isinstance(schema, (list, tuple)) and any(map(_runs_code, schema))
    if str(schema.get("type")).startswith("function-") or schema.get("custom_init") or "now_op" in schema:
        return True
    hook = getattr(schema.get("cls"), "model_post_init", None)
    if schema.get("post_init") and not getattr(hook, "__module__", "").startswith("pydantic."):
        return True
    return any(map(_runs_code, schema.values()))


def parts_of(declared: Any) -> tuple[Any, tuple[Any, ...]]:
    """The origin and the arguments of a type, behind any aliases."""
    if isinstance(declared, type):
        return declared, ()
    kind, parts = typing.get_origin(declared) or declared, typing.get_args(declared)
    if kind is typing.Annotated:
        return parts_of(parts[0])
    alias = getattr(kind, "__supertype__", None) or getattr(kind, "__value__", None)
    return parts_of(alias) if alias else (kind, parts)


def types_in(declared: Any, *, in_fields: bool = False) -> Iterator[tuple[Any, tuple[Any, ...]]]:
    """`parts_of` for a type and for those in its arguments, and in the fields of its classes if that is asked for."""
    found = [declared]
    for one in found:
        kind, parts = parts_of(one)
        yield kind, parts
        if kind is typing.Literal:
            parts = tuple(map(type, parts))
        elif in_fields and isinstance(kind, type) and (layout := layout_of(kind)):
            parts += tuple(field.declared for field in layout.fields.values())
        found += [part for part in parts if part not in found]
