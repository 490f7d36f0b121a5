"""The arguments of a call, as a kept request and a fingerprint. See FORMAT.md."""

from __future__ import annotations

import contextlib
import enum
import inspect
import json
import logging
from collections.abc import Callable, Mapping
from typing import Any, Union

from .._values import rules
from .._values.declared import Misfit, from_json
from .._values.exports import converter_of
from .._values.layouts import layout_of, parts_of, types_in
from .._values.models import defaults_of, fields_of, generated_fields
from .._values.notes import Note, Writer, item_notes, pack, unpack
from .._values.plain import contains, dumps, is_json, json_text, survives, to_json
from .._values.signatures import annotation_of, signature_of
from ..errors import ConfigurationError, _InvalidCall
from ..fingerprint import Fingerprint

log = logging.getLogger("semel")

SCHEME = 6
#: The member of a kept request that holds the arguments' notes. No parameter can have this name.
NOTES = "$python"


class Arguments:
    def __init__(self, function: Callable[..., Any]) -> None:
        self._function = function
        declared = list(signature_of(function).parameters.values())
        if not declared or declared[0].kind > inspect.Parameter.POSITIONAL_OR_KEYWORD or declared[0].name == "self":
            raise ConfigurationError("the first parameter of a durable function must take its steps")
        for one in declared[1:]:
            if one.name in ("key", "principal"):
                raise ConfigurationError(f"every call passes {one.name}= to Semel; rename that parameter")
            if one.kind not in (one.POSITIONAL_OR_KEYWORD, one.KEYWORD_ONLY):
                raise ConfigurationError(f"arguments are stored by name; make {one.name!r} an ordinary parameter")
        self._signature = inspect.Signature(declared[1:])
        self._defaults = {one.name: one.default for one in declared[1:]}
        self._is_positional = all(one.kind is one.POSITIONAL_OR_KEYWORD for one in declared[1:])
        self._unions: dict[str, tuple[set[type], bool]] = {}

    def keep(self, args: tuple[Any, ...], kwargs: Mapping[str, Any]) -> tuple[str, Fingerprint, dict[str, Any]]:
        """Also returns what `restore` would, for the caller's own attempt."""
        if self._is_positional and not kwargs and len(args) == len(self._defaults):
            values = dict(zip(self._defaults, args, strict=False))
        else:
            values = {**self._defaults, **self._signature.bind(*args, **kwargs).arguments}
        for with_notes in (True, False):
            members, notes, copies = [], {}, {}
            for name, value in values.items():
                text, note, copies[name] = self._round_trip(name, value, with_notes)
                members.append(f'"{name}":{text}')
                if note:
                    notes[name] = note
            size = len(",".join(members).encode()) + len("{}")
            room = rules.LIMIT_KEPT_REQUEST_BYTES - size
            if notes and (packed := pack(notes, room - len(f',"{NOTES}":""'))):
                members.append(f'"{NOTES}":"{packed}"')
            elif notes or room < 0:
                continue
            if not with_notes:
                log.warning("the arguments leave no room for their time zones and unset defaults; pass less data")
            return f"{{{','.join(members)}}}", self._fingerprint(values), copies
        raise _too_large(f"{size} bytes")

    def restore(self, kept: str, fingerprint: Fingerprint, own: Mapping[str, Any] | None = None) -> dict[str, Any]:
        """`own` has the arguments of a caller's retry, whose fingerprint is the same."""
        stored, values = json.loads(kept), {}
        notes = unpack(stored.pop(NOTES)) if NOTES in stored else {}
        for name, default in self._defaults.items():
            if name in stored:
                values[name] = self._restore(name, stored[name], notes.get(name), own)
            elif default is inspect.Parameter.empty:
                raise ConfigurationError(f"the call was stored without {name!r}; give that parameter a default")
        # During a deploy, older code may ignore a new parameter or field only if that has its default.
        if own is None and (lacked := _lacked(stored, to_json(values))) and self._fingerprint(values) != fingerprint:
            with contextlib.suppress(Exception):  # The default of an unset field may have changed too.
                if self._fingerprint({name: self._decode(name, stored[name]) for name in values}) == fingerprint:
                    return values
            raise ConfigurationError(
                f"the call has a parameter or field that this code lacks, `{lacked}`; deploy code that has it"
            )
        return values

    def _restore(self, name: str, plain: Any, note: Note, own: Mapping[str, Any] | None) -> Any:
        try:
            value = self._decode(name, plain, note)
            if not note and not is_json(value):
                value = self._unvalidated(name, plain, value)
            if own is None or not _lacked(plain, to_json(value)) or _has_given(value, own[name]):
                return value
            why = "a field has another JSON name"
        except Exception as error:
            why = str(error) if isinstance(error, Misfit) else type(error).__name__
        if own is not None:
            if _says_the_same(plain, note, own[name]):
                return own[name]
            if plain is None and _is_default(own[name], self._defaults[name]):
                return None  # The former default, which the type no longer names.
        raise ConfigurationError(f"the stored argument {name!r} does not fit its type ({why}); deploy the former type")

    def _unvalidated(self, name: str, plain: Any, value: Any) -> Any:
        """Undoes what a validator that a deploy has added did to an argument."""
        with contextlib.suppress(Exception):
            now = json.loads(dumps(value, exclude_unset=True))
            if (before := _with_stored(now, plain)) != now:
                return self._decode(name, before, Writer(is_argument=True).note(value, now))
        return value

    def _decode(self, name: str, plain: Any, note: Note = None) -> Any:
        if plain is None and self._defaults[name] is None:
            return None
        return from_json(plain, annotation_of(self._function, name), note)

    def _round_trip(self, name: str, value: Any, with_notes: bool) -> tuple[str, Note, Any]:
        """The argument as JSON text, its note if it needs one, and the argument as restored from those."""
        if type(value) in (str, int, bool) and annotation_of(self._function, name) in (Any, type(value)):
            with contextlib.suppress(ValueError):
                return dumps(value).decode(), None, value
        for has_note in (True, False) if with_notes else (False,):
            # A model's unset fields stay unset if they can, because code may ask which were sent.
            for exclude_unset in (True, False):
                try:
                    text, note = dumps(value, exclude_unset=exclude_unset).decode(), None
                    alternatives, has_twins = self._unions_of(name) if has_note else (set(), False)
                    plain, writer = json.loads(text), Writer(is_argument=True, tagged=alternatives)
                    if has_note and not is_json(value) and (found := writer.note(value, plain)) and writer.is_needed:
                        text, note = json_text(plain) if writer.has_added_tag else text, found
                    if note and exclude_unset and writer.has_changed_default:
                        continue  # Readers that ignore notes would lose that change.
                    copy = self._decode(name, plain, note)
                    if survives(value, copy) and not self._loses_enum(name, value, copy):
                        if not (note and has_twins) or survives(value, self._decode(name, plain)):
                            return text, note, copy
                    why = "JSON and its annotation do not restore it"
                except Exception as error:
                    why = str(error)
        if not with_notes:
            raise _too_large("too much")
        advice = "Pass a JSON value, or annotate the parameter with its exact type, such as a dataclass"
        raise ConfigurationError(f"the argument {name!r} cannot be stored: {why}. {advice}")

    def _loses_enum(self, name: str, value: Any, copy: Any) -> bool:
        """An `IntEnum` equals its number. It may become one only where the annotation says so."""
        if not contains(value, _is_enum) or contains(copy, _is_enum):
            return False
        found = types_in(annotation_of(self._function, name), in_fields=True)
        return any(kind in (Any, object) or (kind in (dict, list, tuple) and not parts) for kind, parts in found)

    def _unions_of(self, name: str) -> tuple[set[type], bool]:
        """The classes that share a union, and whether only a note may tell two apart. The fingerprint would not."""
        if name not in self._unions:
            found = types_in(annotation_of(self._function, name), in_fields=True)
            unions = [{parts_of(one)[0] for one in parts} - {type(None)} for kind, parts in found if kind is Union]
            self._unions[name] = {kind for one in unions if len(one) > 1 for kind in one}, any(map(_has_twins, unions))
        return self._unions[name]

    def _fingerprint(self, values: Mapping[str, Any]) -> Fingerprint:
        known = self._defaults
        given = {name: _without_defaults(one) for name, one in values.items() if not _is_default(one, known[name])}
        if is_json(given):
            return Fingerprint(SCHEME, Fingerprint.json(given).digest)
        from .._stored.fingerprints import fingerprint_of

        return Fingerprint(SCHEME, fingerprint_of(given).digest)


def _is_enum(value: Any) -> bool:
    return isinstance(value, enum.Enum)


def _too_large(size: str) -> Exception:
    limit = f"the arguments take {size} as JSON, and the limit is {rules.LIMIT_KEPT_REQUEST_BYTES}"
    return _InvalidCall("arguments_too_large", f"{limit}; store large data first, and pass its id")


def _has_twins(kinds: set[Any]) -> bool:
    layouts = [layout_of(kind) for kind in kinds if isinstance(kind, type)]
    required = [
        frozenset(name for name in one.fields if not one.has_default(name))
        for one in layouts
        if one and not any(field.is_tag for field in one.fields.values())
    ]
    return len(set(required)) < len(required)


def _is_default(value: Any, default: Any, factory: Callable[[], Any] | None = None) -> bool:
    if factory and (isinstance(value, (list, dict, frozendict, set, tuple)) or isinstance(factory, type)):
        try:
            default = factory()
        except TypeError:  # It takes the other fields.
            return False
    return isinstance(value, bool) == isinstance(default, bool) and bool(value == default)


def _without_defaults(value: Any) -> Any:
    if is_json(value):
        return value
    if isinstance(value, Mapping):
        return {name: _without_defaults(item) for name, item in value.items()}
    if isinstance(value, (list, tuple)):
        return [_without_defaults(item) for item in value]
    kind = type(value)
    if (fields := fields_of(value)) is None:
        return converter.export(value) if (converter := converter_of(kind)) else value
    if generated := generated_fields(value):
        raise ConfigurationError(f"{kind.__name__}.{generated[0]} would differ in a retry; make it in a `retry` step")
    layout = layout_of(kind)
    for name, default in (layout.defaults if layout else defaults_of(kind)).items():
        if _is_default(fields[name], *default) and not (layout and layout.fields[name].is_tag):
            del fields[name]
    return _without_defaults(fields)


def _lacked(stored: Any, known: Any) -> str | None:
    """The name of a stored member that is not known."""
    if isinstance(stored, dict) and isinstance(known, dict):
        known = {name if isinstance(name, str) else json_text(name): item for name, item in known.items()}
        found = [_lacked(item, known[name]) if name in known else name or '""' for name, item in stored.items()]
    else:
        found = (
            list(map(_lacked, stored, known, strict=False))
            if isinstance(stored, list) and isinstance(known, list)
            else []
        )
    return next(filter(None, found), None)


def _with_stored(now: Any, stored: Any) -> Any:
    """JSON of the same form as `now`, with the stored values."""
    if isinstance(now, dict) and isinstance(stored, dict):
        return {name: _with_stored(item, stored.get(name, item)) for name, item in now.items()}
    if isinstance(now, list) and isinstance(stored, list) and len(now) == len(stored):
        return list(map(_with_stored, now, stored, strict=False))
    return stored if type(now) is type(stored) else now


def _has_given(value: Any, own: Any) -> bool:
    """Whether a restored value has every field that a retry gives."""
    return not _lacked(_without_defaults(own), _without_defaults(value))


def _says_the_same(plain: Any, note: Note, own: Any) -> bool:
    """Whether a retry's own argument may stand in for stored JSON that its type no longer reads."""
    if isinstance(own, (set, frozenset)):
        return isinstance(plain, list) and sorted(plain, key=json.dumps) == to_json(own)
    if isinstance(own, (list, tuple)):
        is_alike = isinstance(plain, list) and len(plain) == len(own)
        return is_alike and all(map(_says_the_same, plain, item_notes(note, len(own)), own, strict=False))
    if isinstance(own, Mapping):
        is_alike = isinstance(plain, dict) and list(plain) == list(json.loads(dumps(own)))
        return is_alike and _says_the_same(list(plain.values()), note and note.get("values"), list(own.values()))
    if (layout := layout_of(type(own))) and isinstance(plain, dict):
        members, plain = (note or {}).get("members", {}), {**(note or {}).get("defaults", {}), **plain}
        known = {name: members.get(name, (field.keys[0], 0, None)) for name, field in layout.fields.items()}
        return all(
            _says_the_same(plain[key], its, getattr(own, name)) for name, (key, _, its) in known.items() if key in plain
        )
    with contextlib.suppress(Exception):
        if type(own) in (int, float) and isinstance(plain, str):  # It was a Decimal.
            return bool(own == json.loads(plain))
        return bool(own == from_json(plain, type(own), note))
    return False
