"""The result of a durable function or of one of its steps, as a stored outcome. See FORMAT.md."""

from __future__ import annotations

import contextlib
import json
import logging
from types import GenericAlias
from typing import Any, Union

from .._attempt.answers import body_of, raise_if_declined
from .._stored.results import NO_RESULT_STATUS, NOT_STORED, not_stored
from .._values import rules
from .._values.declared import Misfit, from_json, from_note
from .._values.layouts import layout_of, types_in
from .._values.members import Members
from .._values.notes import Writer, pack, unpack
from .._values.plain import JSON_SCALARS, contains, is_json, json_text, survives, to_json
from .._values.signatures import annotation_of
from .._values.unusable import Unusable, UnusableResult
from ..outcome import Outcome

log = logging.getLogger("semel")

#: Marks a result that was no JSON value. It is stored all the same, so that a deploy can declare its type.
NEEDS_TYPE = "semel-needs-type"
#: Marks the JSON of an object whose members are attributes too, as those of Stripe's library are.
HAS_ATTRIBUTES = "semel-attributes"
#: The value's note, and the members that its declared type had.
NOTE = "semel-python-note"
NOTE_BYTES_MAX = 12 << 10
#: How many gained or lost members an error names.
NAMES_MAX = 5
_PLAIN = (Any, dict, list, *JSON_SCALARS)


class _Attributes(dict[str, Any]):
    def __getattr__(self, name: str) -> Any:
        if name not in self:
            raise AttributeError(f"the stored result has no member {name!r}")
        return self[name]


def outcome_of(
    name: str, value: Any, refuse: tuple[type[Exception], ...] = (), function: object = None, is_call: bool = False
) -> Outcome:
    """An effect may have happened, so only the errors in `refuse` are raised."""
    try:
        is_plain, headers = is_json(value), {}
        text = json_text(value if is_plain else to_json(value))
        if len(body := text.encode()) > rules.DEFAULT_OUTCOME_BYTES_MAX:
            raise ValueError(f"it is larger than {rules.DEFAULT_OUTCOME_BYTES_MAX} bytes")
        declared = _declared(function)
        classes = _classes_in(declared)
        if classes or not is_plain:
            plain = json.loads(text)
            if not is_plain and not survives(value, plain):
                headers[NEEDS_TYPE] = "true"
            if contains(value, lambda part: isinstance(part, dict) and hasattr(type(part), "__getattr__")):
                headers[HAS_ATTRIBUTES] = "true"
            is_undeclared = is_call and declared is Any and NEEDS_TYPE in headers
            if note := _note(name, value, plain, declared, classes, is_undeclared):
                headers[NOTE] = note
        return Outcome(200, body, "application/json", headers)
    except refuse:
        raise
    except Exception as error:
        log.info("the result of %r is not stored: %s", name, error)
        return not_stored(NO_RESULT_STATUS)


def value_of(name: str, outcome: Outcome, function: object, is_step: bool = False) -> Any:
    """What every attempt gets, the first one too. Raises `Declined`, and `UnusableResult` after a rename in a step."""
    raise_if_declined(outcome)
    headers, declared = outcome.headers, _declared(function)
    if NOT_STORED in headers:
        return Unusable(name)
    if declared is Any and NEEDS_TYPE in headers:
        # A step can wait for a deploy that declares its type. The caller of a finished call can't.
        if not is_step and NOTE in headers and HAS_ATTRIBUTES not in headers:
            with contextlib.suppress(Exception):
                return from_note(body_of(outcome), unpack(headers[NOTE])["value"])
        return Unusable(name, "is no JSON value; give its function a return annotation that is importable at run time")
    if declared is Any and HAS_ATTRIBUTES in headers:
        return json.loads(outcome.body or b"null", object_hook=_Attributes)
    plain, gained, lost = body_of(outcome), list[str](), list[str]()
    try:
        note = unpack(headers[NOTE]) if NOTE in headers else {}
        # JSON without either, such as a provider's answer, may never have had the declared members.
        if "members" in note or NEEDS_TYPE in headers:
            gained, lost = Members(plain, declared).changes(note.get("members"))
        if not (is_step and gained and lost):
            return from_json(plain, declared, note.get("value"))
    except Exception as error:
        why = error if isinstance(error, Misfit) else type(error).__name__
        fix = f"give {_listed(gained)} a default" if gained else f"declare {_listed(lost)} again" if lost else ""
        return Unusable(
            name, f"does not fit its function's return annotation ({why}); {fix or 'declare a type that fits it'}"
        )
    raise UnusableResult(
        f"the result of {name!r} has lost {_listed(lost)} and gained {_listed(gained)}, which looks like a rename; "
        "deploy code that declares the stored name, as a field or an alias"
    )


def _declared(function: object) -> Any:
    try:
        return annotation_of(function, "return")
    except Exception:  # The annotation may be no type.
        return Any


def _classes_in(declared: Any) -> tuple[type, ...]:
    """Those with declared members."""
    if not _is_plain(declared):
        with contextlib.suppress(Exception):
            return tuple(kind for kind, _ in types_in(declared) if isinstance(kind, type) and layout_of(kind))
    return ()


def _is_plain(declared: Any) -> bool:
    if declared in _PLAIN:
        return True
    return type(declared) is GenericAlias and declared.__origin__ in _PLAIN and all(map(_is_plain, declared.__args__))


def _note(name: str, value: Any, plain: Any, declared: Any, classes: tuple[type, ...], is_needed: bool) -> str | None:
    members, described = {}, {}
    with contextlib.suppress(Exception):  # The result is stored all the same.
        if classes and (names := Members(plain, declared).declared):
            members = {"members": sorted(names)}
        writer = Writer(is_argument=False)
        note = writer.note(value, plain)
        objects = tuple(kind for kind in classes if not issubclass(kind, (tuple, dict)))
        if members and objects and not any(issubclass(kind, objects) for kind in writer.classes):
            # The declared class has not validated it yet, and may add defaults.
            note = writer.note(from_json(plain, declared, None if writer.classes else note), plain)
        is_needed |= writer.is_needed
        if note and (is_needed or writer.classes or any(kind is Union for kind, _ in types_in(declared))):
            described = {"value": note}
    if described:
        if packed := pack({**members, **described}, NOTE_BYTES_MAX):
            return packed
        log.warning("the result of %r is too varied to keep its time zones and exact types; return less data", name)
    return pack(members, NOTE_BYTES_MAX) if members else None


def _listed(names: list[str]) -> str:
    return ", ".join(f"`{name}`" for name in names[:NAMES_MAX]) + (" and more" if len(names) > NAMES_MAX else "")
