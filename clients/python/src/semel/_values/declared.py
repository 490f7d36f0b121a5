"""Restores values from JSON by their declared types, and by their notes if they have any. See FORMAT.md."""

from __future__ import annotations

import contextlib
import dataclasses
import enum
import json
import typing
from collections import abc
from copy import deepcopy
from typing import Any

from .exports import converter_of
from .layouts import Field, Layout, layout_of, parts_of, types_in
from .models import fields_of, is_named_tuple
from .notes import ARRAYS, FACTORIES, MAPPINGS, Note, item_notes, scalar_of
from .plain import JSON_SCALARS, SCALARS, json_text, state_of, survives, to_json
from .sets import set_of, with_ordered_sets

DECLARED_ARRAYS: dict[Any, Any] = {
    **{kind: kind for kind in (list, tuple, set, frozenset)},
    **{abc.Sequence: list, abc.Collection: list, abc.Iterable: list, abc.Set: set},
}
DECLARED_MAPPINGS = (*MAPPINGS.values(), abc.Mapping, abc.MutableMapping)


class Misfit(TypeError):
    """Its text has no stored data, so it may be stored as a reason."""


def from_json(plain: Any, declared: Any, note: Note = None) -> Any:
    """Raises if the value does not fit. Unknown fields are ignored, and missing ones get their defaults."""
    if not note and (declared is Any or declared is type(plain)):
        return plain
    kind, parts = parts_of(declared)
    if kind in (Any, object) or isinstance(kind, typing.TypeVar):
        kind = type(plain)
    if kind is typing.Union:
        return _one_of(plain, parts, note)
    if kind is typing.Literal:
        return {getattr(part, "value", part): part for part in parts}[plain]
    elif kind in JSON_SCALARS:
        if isinstance(plain, (int, float) if kind is float else kind):
            return plain
    elif kind in DECLARED_ARRAYS:
        if isinstance(plain, list) and len(each := item_types(kind, parts, len(plain))) == len(plain):
            return _array(
                DECLARED_ARRAYS[kind], map(from_json, plain, each, item_notes(note, len(plain)), strict=False)
            )
    elif kind in DECLARED_MAPPINGS:
        names, items = (*parts, Any, Any)[:2]
        pairs = {_key(name, names, own): from_json(item, items, its) for name, own, item, its in _entries(plain, note)}
        return _mapping(pairs, note, kind)
    elif isinstance(kind, type):
        return _instance(plain, kind, note)
    raise Misfit(f"expected {getattr(declared, '__name__', declared)}, not {type(plain).__name__}")


def from_note(plain: Any, note: Note) -> Any:
    """Restores standard types without a declared one. Raises `Misfit` for any other, as no class is imported."""
    if not note:
        return plain
    if note["type"] in SCALARS:
        return scalar_of(plain, note)
    if note["type"] in ARRAYS and "class" not in note:
        return _array(ARRAYS[note["type"]], map(from_note, plain, item_notes(note, len(plain)), strict=False))
    if note["type"] not in MAPPINGS:
        raise Misfit("expected a standard type")
    key_of: Any = json.loads if "parsed" in note else str
    pairs = {from_note(key_of(name), own): from_note(item, its) for name, own, item, its in _entries(plain, note)}
    return _mapping(pairs, note)


def item_types(kind: Any, parts: tuple[Any, ...], count: int) -> tuple[Any, ...]:
    return parts if kind is tuple and parts and parts[-1] is not ... else (parts[:1] or (Any,)) * count


def _array(kind: Any, items: abc.Iterable[Any]) -> Any:
    return set_of(kind, items) if kind in (set, frozenset) else kind(items)


def _entries(plain: Any, note: Note) -> abc.Iterator[tuple[str, Note, Any, Note]]:
    """Each key and each value, followed by its note."""
    keys, values = (item_notes(note and note.get(part), len(plain)) for part in ("keys", "values"))
    return zip(plain, keys, plain.values(), values, strict=False)


def _mapping(pairs: dict[Any, Any], note: Note, declared: Any = dict) -> Any:
    tag = note["type"] if note and note["type"] != "dict" else declared.__name__
    if tag == "defaultdict":
        return MAPPINGS[tag](FACTORIES.get(note and note.get("factory")), pairs)
    return MAPPINGS.get(tag, dict)(pairs)


def _key(name: str, declared: Any, note: Note) -> Any:
    try:
        return from_json(name, declared, note)
    except TypeError, ValueError, KeyError:
        return from_json(json.loads(name), declared, note)


def _one_of(plain: Any, parts: tuple[Any, ...], note: Note) -> Any:
    """The member of a union that the note names, or else the first that fits best. It does not guess a class."""
    if note:
        name = note.get("class", note["type"]).lower()
        if len(named := [one for one in parts if getattr(parts_of(one)[0], "__name__", "").lower() == name]) == 1:
            with contextlib.suppress(*(() if note["type"] == "object" else (Exception,))):
                return from_json(plain, named[0], note)
    fitting = []
    for part in parts:
        with contextlib.suppress(Exception):
            fitting.append(from_json(plain, part, note))
    if len(fitting) > 1:
        fitting = [one for one in fitting if plain in (to_json(one, False), to_json(one, True))] or fitting
    if not fitting or sum(fields_of(one) is not None for one in fitting) > 1:
        raise Misfit("expected a value that fits one member of the union; a Literal field tells classes apart")
    return fitting[0]


def _instance(plain: Any, kind: Any, note: Note) -> Any:
    if issubclass(kind, enum.Enum):
        return kind(plain)
    if (layout := layout_of(kind)) and not issubclass(kind, (tuple, dict)):
        if note and note["type"] == "object" and state_of(kind) is None:
            return _rebuild(plain, kind, layout, note)
        return _construct(plain, kind, layout)
    for tag, (scalar, _, read) in SCALARS.items():
        if issubclass(kind, scalar):
            if note and note["type"] == tag:
                return scalar_of(plain, note)
            return read(str(plain) if isinstance(plain, float) else plain)
    if converter := converter_of(kind):
        return converter.restore(plain)
    hints = {name: one.declared for name, one in layout.fields.items()} if layout else typing.get_type_hints(kind)
    if is_named_tuple(kind):
        items = list(map(from_json, plain, hints.values(), item_notes(note, len(plain)), strict=False))
        is_whole = note and note.get("class") == kind.__name__ and len(items) == len(hints)
        return kind._make(items) if is_whole else kind(*items)
    if not issubclass(kind, dict):
        raise Misfit(f"{kind.__name__} cannot be restored from JSON")
    pairs = {name: from_json(item, hints.get(name, Any), its) for name, _, item, its in _entries(plain, note)}
    return _mapping(pairs, note)


def _construct(plain: Any, kind: Any, layout: Layout, note: Note = None) -> Any:
    """Makes an instance in the usual way, which validates it."""
    if layout.is_model:
        return with_ordered_sets(kind.model_validate_json(json_text(plain)))
    notes = {name: member[2] for name, member in note["members"].items()} if note else {}
    names = [one.name for one in dataclasses.fields(kind) if one.init and one.name in plain.keys()]
    plain = deepcopy(plain) if layout.validates else plain  # A constructor may change what it is given.
    fields = {name: from_json(plain[name], layout.fields[name].declared, notes.get(name)) for name in names}
    return with_ordered_sets(kind(**fields))


def _rebuild(plain: Any, kind: Any, layout: Layout, note: Note) -> Any:
    """Gives an instance its stored fields, which were validated once. A constructor only supplies what they lack."""
    stored = {"root": plain} if layout.is_root else plain if isinstance(plain, dict) else {}
    members, fields, extras, state = dict(note["members"]), {}, {}, None
    if "defaults" in note:
        stored = {**deepcopy(note["defaults"]), **stored}
    for name, field in layout.fields.items():
        former = name if name in members else next((one for one in members if members[one][0] in field.keys), None)
        if former is not None:
            key, checksum, its = members.pop(former)
            try:
                fields[name] = _field(stored[key], field, its, layout, checksum == field.checksum)
            except Exception:
                if key in note.get("defaults", ()) and checksum != field.checksum:
                    if stored[key] is not None:
                        raise  # The constructor would give it the new default.
                    fields[name] = None
    with contextlib.suppress(Exception):
        if layout.config.get("extra") == "allow":
            extras = {name: _exact(stored[key], Any, its) for name, (key, _, its) in members.items()}
        if note["state"] is not None:
            state = _exact(deepcopy(note["state"][0]), kind, note["state"][1]) if note["state"] else {}
    has_state = state is not None and state.keys() >= getattr(kind, "__private_attributes__", {}).keys()
    is_same = layout.validates == ("validated" in note) and "opaque" not in note
    if has_state and is_same and len(fields) == len(layout.fields):
        instance = _blank(kind, layout)
    else:
        instance = _completed(plain, kind, layout, note, fields, has_state)
    if not layout.is_model:
        for name, item in {**fields, **(state or {})}.items():
            object.__setattr__(instance, name, item)
        return instance
    fields_now = {**vars(instance), **fields}
    object.__setattr__(instance, "__dict__", {name: fields_now[name] for name in (*layout.fields, *fields_now)})
    instance.model_fields_set.update(fields, extras)
    instance.model_fields_set.difference_update(note.get("unset", ()))
    if extras:
        instance.model_extra.update(extras)
    if state:
        object.__setattr__(instance, "__pydantic_private__", {**(instance.__pydantic_private__ or {}), **state})
    return instance


def _blank(kind: Any, layout: Layout) -> Any:
    """As `pickle` starts an instance. `model_construct` would run `model_post_init`."""
    instance = kind.__new__(kind)
    if layout.is_model:
        extra: Any = {} if layout.config.get("extra") == "allow" else None
        own = {"__pydantic_fields_set__": set(), "__pydantic_extra__": extra, "__pydantic_private__": None}
        instance.__setstate__({"__dict__": {}, **own})
    return instance


def _completed(plain: Any, kind: Any, layout: Layout, note: Note, fields: dict[str, Any], has_state: bool) -> Any:
    """An instance that has what is missing from `fields`, such as a field that a deploy has added."""
    missing = [name for name in layout.fields if name not in fields]
    gained = [name for name in missing if name not in (*note["members"], *note.get("opaque", ()))]
    try:
        instance = _construct(plain, kind, layout, note)
    except Exception:  # A validator may refuse its own output, or a time that has passed since.
        if missing != gained or not has_state or note["class"] != kind.__name__:
            raise
        instance = _blank(kind, layout)
        for name in gained:
            default, factory = layout.defaults[name]
            if not layout.has_default(name):
                raise Misfit(f"{kind.__name__}.{name} was not stored; give it a default") from None
            object.__setattr__(instance, name, with_ordered_sets(factory() if factory else deepcopy(default)))
        return instance
    derived = [
        name for name in gained if not layout.defaults[name][1] and getattr(instance, name) != layout.defaults[name][0]
    ]
    if derived and not all(survives(item, getattr(instance, name)) for name, item in fields.items()):
        raise Misfit(f"the new field {kind.__name__}.{derived[0]} would follow from other values; make it a property")
    return instance


def _field(plain: Any, field: Field, note: Note, layout: Layout, has_same_type: bool) -> Any:
    """The declared type converts what nobody has validated. What a validator has left need not have that type."""
    if not note and field.declared is type(plain):
        return plain
    if layout.is_model and not has_same_type and not note and (bytes, ()) in types_in(field.declared):
        raise Misfit("only the model knows how it encodes bytes")
    if not has_same_type or field.is_tag:
        return from_json(plain, field.declared, note)
    is_final = (layout.validates or note) if layout.is_model else (layout.validates and note)
    first, second = (_exact, from_json) if is_final else (from_json, _exact)
    try:
        return first(plain, field.declared, note)
    except Exception:
        return second(plain, field.declared, note)


def _exact(plain: Any, declared: Any, note: Note) -> Any:
    """Restores a value by its note alone. A class that the note names must occur in the declared type."""
    if not note:
        return plain
    if "class" in note:
        for in_fields in (False, True):
            found = types_in(declared, in_fields=in_fields)
            if kinds := {kind for kind, _ in found if isinstance(kind, type) and kind.__name__ == note["class"]}:
                break
        (kind,) = kinds
        return kind(plain) if note["type"] == "class" else _instance(plain, kind, note)
    if note["type"] in ARRAYS:
        items = zip(plain, item_notes(note, len(plain)), strict=False)
        return _array(ARRAYS[note["type"]], (_exact(item, declared, its) for item, its in items))
    if note["type"] in MAPPINGS:
        pairs = {
            _exact(json.loads(name) if "parsed" in note else name, declared, own): _exact(item, declared, its)
            for name, own, item, its in _entries(plain, note)
        }
        return _mapping(pairs, note)
    return scalar_of(plain, note)
