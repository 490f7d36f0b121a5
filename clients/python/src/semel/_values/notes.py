"""A note says what a value's JSON leaves out: exact types, time zones, and the defaults of unset fields.

It travels beside the JSON, where other readers ignore it. See FORMAT.md.
"""

from __future__ import annotations

import base64
import collections
import contextlib
import datetime
import decimal
import enum
import json
import pathlib
import sys
import zlib
from collections.abc import Callable, Container, Mapping
from typing import Any
from zoneinfo import ZoneInfo

from .layouts import Layout, layout_of
from .models import fields_of, hidden_inputs, hidden_state, unset_fields
from .plain import JSON_SCALARS, SCALARS, dumps, json_text, state_of, to_json

#: A JSON object, or None for a value that is its JSON.
Note = Any

UNPACKED_BYTES_MAX = 8 << 20


def _by_name(*kinds: Any) -> dict[str, Any]:
    return {kind.__name__: kind for kind in kinds}


ARRAYS = _by_name(list, tuple, set, frozenset, collections.deque)
MAPPINGS = _by_name(collections.Counter, collections.OrderedDict, collections.defaultdict, frozendict, dict)
FACTORIES = _by_name(bool, int, float, str, list, set, dict, decimal.Decimal, collections.Counter)
_VARIANTS = _by_name(bytearray, pathlib.PurePosixPath, pathlib.PureWindowsPath)
#: The forms in which pydantic writes these, by their tag.
_PYDANTIC: dict[str, Callable[[Any], Any]] = {
    "bytes": str.encode,
    "timedelta": lambda plain: sys.modules["pydantic"].TypeAdapter(datetime.timedelta).validate_python(plain),
}


class Opaque(ValueError):
    """Only the class that wrote this JSON can read it, as after a custom serializer."""


def pack(note: Note, bytes_max: int) -> str | None:
    """None if it is too large."""
    text = json_text(note).encode()
    packed = base64.b64encode(zlib.compress(text)).decode()
    return packed if len(packed) <= bytes_max and len(text) <= UNPACKED_BYTES_MAX else None


def unpack(packed: str) -> Note:
    return json.loads(zlib.decompressobj().decompress(base64.b64decode(packed), UNPACKED_BYTES_MAX))


def item_notes(note: Note, count: int) -> list[Note]:
    """The note of each item of an array."""
    distinct = (note or {}).get("items", [None])
    return [distinct[at] for at in note["which"]] if len(distinct) > 1 else distinct * count


def scalar_of(plain: Any, note: Note) -> Any:
    tag = note["type"]
    value = (_PYDANTIC[tag] if "pydantic" in note else SCALARS[tag][2])(plain)
    if "zone" in note:
        zoned = value.replace(tzinfo=ZoneInfo(note["zone"]), fold=note.get("fold", 0))
        # If the zone's rules have changed, the instant stays.
        return zoned if zoned.utcoffset() == value.utcoffset() else value.astimezone(zoned.tzinfo)
    if "fold" in note:
        return value.replace(fold=note["fold"])
    return _VARIANTS[note["variant"]](value) if "variant" in note else value


class Writer:
    """Makes the note of one value. It checks each part against the JSON, which a serializer may have changed."""

    def __init__(self, *, is_argument: bool, tagged: Container[type] = ()) -> None:
        self._is_argument, self._tagged = is_argument, tagged
        #: Whether the declared type alone would not restore the value.
        self.is_needed = False
        #: Whether a field that the JSON leaves out has another value than its default, as after an `append`.
        self.has_changed_default = False
        #: Whether it has added the unset tag of a class in `tagged` to the JSON, for readers that ignore notes.
        self.has_added_tag = False
        self.classes: set[type] = set()

    def note(self, value: Any, plain: Any, in_model: bool = False) -> Note:
        kind = type(value)
        if kind in JSON_SCALARS:
            _require(value == plain)
            return None
        if isinstance(value, enum.Enum):
            _require(not in_model or value.value == plain)
            return {"type": "class", "class": kind.__name__}
        if isinstance(value, Mapping):
            return self._mapping(value, plain, in_model)
        for tag, array in ARRAYS.items():
            if isinstance(value, array):
                return self._array(tag, value, plain, in_model)
        if (layout := layout_of(kind)) and state_of(kind) is None:
            return self._object(value, plain, layout, in_model)
        for tag, (scalar, _, _) in SCALARS.items():
            if isinstance(value, scalar):
                return self._scalar(tag, value, plain, in_model)
        if kind.__module__.startswith("pydantic") and hasattr(kind, "unicode_string") and str(value) == plain:
            return {"type": "class", "class": kind.__name__}  # A URL.
        _require(not in_model)
        return {"type": "other"}

    def _scalar(self, tag: str, value: Any, plain: Any, in_model: bool) -> Note:
        note: Note = {"type": tag}
        if isinstance(zone := getattr(value, "tzinfo", None), ZoneInfo) and zone.key:
            note["zone"] = zone.key
        if getattr(value, "fold", 0):
            note["fold"] = 1
        if type(value) in _VARIANTS.values():
            note["variant"] = type(value).__name__
        # A deploy may turn a dataclass into a model, which writes bytes in another way.
        self.is_needed |= len(note) > 1 or (tag == "bytes" and bool(self.classes))
        if in_model and tag in _PYDANTIC:
            note["pydantic"] = True
        with contextlib.suppress(Exception):
            copy = scalar_of(plain, note)
            if (copy == value or str(copy) == str(value)) and (type(copy) is type(value) or not in_model):
                return note
        _require(not in_model)
        return {"type": "other"}

    def _array(self, tag: str, value: Any, plain: Any, in_model: bool) -> Note:
        _require(isinstance(plain, list) and len(plain) == len(value))
        items, note = list(value), dict[str, Any](type=tag)
        if isinstance(value, (set, frozenset)) and not in_model:
            items.sort(key=lambda item: json.dumps(to_json(item, self._is_argument)))
        elif layout_of(type(value)):
            note["class"] = type(value).__name__
        elif getattr(value, "maxlen", None) is not None:
            raise Opaque
        notes = [self.note(*pair, in_model) for pair in zip(items, plain, strict=False)]
        if not any(notes):
            return None if tag == "list" else note
        if notes.count(notes[0]) == len(notes):
            return {**note, "items": notes[:1]}
        places: dict[str, int] = {}
        which = [places.setdefault(json_text(one), len(places)) for one in notes]
        return {**note, "items": list(dict(zip(which, notes, strict=False)).values()), "which": which}

    def _mapping(self, value: Any, plain: Any, in_model: bool) -> Note:
        _require(isinstance(plain, dict) and (not in_model or type(value) in MAPPINGS.values()))
        tag = next((tag for tag, kind in MAPPINGS.items() if isinstance(value, kind)), "dict")
        self.is_needed |= tag != "dict"
        factory = getattr(value, "default_factory", None) if tag == "defaultdict" else None
        _require(not in_model or factory in (None, *FACTORIES.values()))
        names = list(plain)
        is_parsed = bool(value) and all(isinstance(getattr(name, "value", name), (int, float)) for name in value)
        try:
            keys = self.note(list(value), list(map(json.loads, names)) if is_parsed else names, in_model)
        except ValueError:
            _require(not in_model)
            keys, is_parsed = {"type": "list", "items": [{"type": "other"}]}, False
        parts = _filled(
            keys=keys,
            parsed=is_parsed,
            values=self.note(list(value.values()), list(plain.values()), in_model),
            factory=factory and factory in FACTORIES.values() and factory.__name__,
        )
        return {"type": tag, **parts} if parts or tag != "dict" else None

    def _object(self, value: Any, plain: Any, layout: Layout, in_model: bool) -> Note:
        self.classes.add(kind := type(value))
        stored = {"root": plain} if layout.is_root else plain if isinstance(plain, dict) else {}
        members, defaults, opaque, unset = {}, {}, [], unset_fields(value)
        for name, item in (fields_of(value) or {}).items():
            field = layout.fields.get(name)
            key, inside = field.keys[0] if field else name, in_model or layout.is_model
            try:
                if kind in self._tagged and field and field.is_tag and key not in stored and stored is plain:
                    stored[key], self.has_added_tag = _default_of(value, name, layout), True
                if key in stored:
                    note = self.note(item, stored[key], inside)
                else:
                    _require(name in unset or not inside)
                    default = _default_of(value, name, layout)
                    note, defaults[key] = self.note(item, default, inside), default
                    self.has_changed_default |= self._is_argument and not _is_usual(item, *layout.defaults[name])
                members[name] = [key, field and field.checksum, note]
            except Opaque:
                opaque.append(name)
        if opaque and in_model:  # The serializer may be that of an enclosing model.
            _require(layout.is_model and plain in (to_json(value, True), to_json(value)))
        if not self._is_argument:  # In a result, every stored field counts as set.
            unset = [name for name in unset if layout.fields[name].keys[0] not in stored]
        state = self._state(value, layout)
        self.is_needed |= bool(layout.validates or unset or defaults or state)
        parts = _filled(validated=layout.validates, defaults=defaults, unset=unset, opaque=opaque)
        return {"type": "object", "class": kind.__name__, "members": members, "state": state, **parts}

    def _state(self, value: Any, layout: Layout) -> list[Any] | None:
        """The attributes that are no fields, as JSON and its note. None if only the constructor can make them."""
        if layout.is_model and any(not hasattr(type(value), name) for name in vars(value).keys() - layout.fields):
            return None
        if not (state := hidden_state(value)):
            return []
        # What was set from outside may be a secret, and no fingerprint covers it.
        if (layout.validates and not self._is_argument) or not hidden_inputs(value):
            with contextlib.suppress(Exception):
                return [plain := json.loads(dumps(state)), self.note(state, plain)]
        return None


def _default_of(value: Any, name: str, layout: Layout) -> Any:
    """The JSON of a field that was left out. What a model excludes or masks is not stored here either."""
    try:
        if (item := getattr(value, name)) is None or not layout.is_model:
            return None if item is None else json.loads(dumps(item))
        dumped = value.model_dump(mode="json", by_alias=True, round_trip=True, include={name}, warnings=False)
        dumps(default := dumped[layout.fields[name].keys[0]])
        return default
    except Exception:
        raise Opaque from None


def _is_usual(item: Any, default: Any, factory: Callable[[], Any] | None) -> bool:
    try:
        return bool(item == (factory() if factory else default))
    except TypeError:  # It takes the other fields.
        return False


def _filled(**members: Any) -> dict[str, Any]:
    return {name: member for name, member in members.items() if member}


def _require(is_readable: object) -> None:
    if not is_readable:
        raise Opaque
