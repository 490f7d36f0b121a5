"""Fingerprints of Python values and function calls. See FORMAT.md."""

from __future__ import annotations

import collections
import contextlib
import datetime
import decimal
import enum
import functools
import inspect
from collections.abc import Callable, Iterable, Mapping, Sequence, Set
from dataclasses import dataclass
from typing import Any

from .._introspection.private import has_own_parameter
from .._values.models import defaults_of, fields_of, generated_fields, hidden_inputs, is_named_tuple
from .._values.plain import JSON_SCALARS, SCALARS, contains, has_repeated_keys, multi_values
from .._values.recovery import MISSING
from .._values.signatures import signature_of
from ..errors import ConfigurationError
from ..fingerprint import DEPTH_MAX, SCHEME, Fingerprint, FingerprintError, canonical

#: The fingerprint scheme of a call whose arguments are bound to their parameter names.
BOUND_CALL_SCHEME = 101
#: The scheme of a request without the ids and times that its pydantic models generated.
AS_SENT_SCHEME = 102
#: The schemes of a typed request and of a call without their empty fields, so that a deploy may add such a field.
FILLED_SCHEME = 4
FILLED_CALL_SCHEME = 103

_JSON_TYPES = (dict, frozendict, list, tuple, str, int, float, decimal.Decimal)
_defaults_of = functools.lru_cache(1024)(defaults_of)


def fingerprints_of(
    request: Any = MISSING, fingerprint: Fingerprint | Iterable[Fingerprint] | None = None, ignore: Iterable[str] = ()
) -> list[Fingerprint]:
    """The fingerprints that the options of a claim describe."""
    if (request is MISSING) == (fingerprint is None):
        raise ConfigurationError("pass exactly one of `request` and `fingerprint`; request=None if only the key counts")
    if fingerprint is None:
        return _in_each_scheme(request, ignore)
    if ignore:
        raise ConfigurationError("`ignore` applies to `request`; with `fingerprint`, pass it to Fingerprint.json")
    return [fingerprint] if isinstance(fingerprint, Fingerprint) else list(fingerprint)


def fingerprint_of(request: Any, ignore: Iterable[str] = ()) -> Fingerprint:
    """Scheme 1 over the request's JSON form."""
    return _in_each_scheme(request, ignore)[-1]


def before_added_fields(fingerprints: Sequence[Fingerprint]) -> list[Fingerprint]:
    """What release 0.3.0 stored for this request, if its class did not have the empty fields yet."""
    for one in fingerprints:
        whole = {FILLED_SCHEME: SCHEME, FILLED_CALL_SCHEME: BOUND_CALL_SCHEME}.get(one.scheme)
        if whole and Fingerprint(whole, one.digest) not in fingerprints:
            return [Fingerprint(scheme, one.digest) for scheme in (whole, AS_SENT_SCHEME)]
    return []


@dataclass
class _Omissions:
    """Makes `_normalize` omit generated fields, and notes what it finds."""

    #: Whether to omit empty fields too.
    of_empty: bool
    is_typed: bool = False
    has_generated: bool = False
    has_empty: bool = False


def _in_each_scheme(request: Any, ignore: Iterable[str]) -> list[Fingerprint]:
    """Schemes 4 and 102 if they apply, then scheme 1. A receipt keeps only the first, which retries must share."""
    ignore = ignore if isinstance(ignore, str) else list(ignore)
    with contextlib.suppress(FingerprintError):
        plain = Fingerprint.json(request, ignore)
        if not contains(request, lambda part: _is_lossy(part) or is_named_tuple(type(part))):
            return [plain]

    def digest(omit: _Omissions | None) -> Fingerprint:
        return Fingerprint.json(_normalize(request, 0, omit), ignore)

    filled = digest(found := _Omissions(of_empty=True))
    fingerprints = [Fingerprint(FILLED_SCHEME, filled.digest)] if found.is_typed else []
    if found.has_generated:
        fingerprints.append(Fingerprint(AS_SENT_SCHEME, digest(_Omissions(of_empty=False)).digest))
    return [*fingerprints, digest(None) if found.has_generated or found.has_empty else filled]


def _is_zero(plain: Any) -> bool:
    if plain is None or isinstance(plain, (str, int, float, decimal.Decimal, list)):
        return not plain
    return isinstance(plain, dict) and plain in ({}, {"$bytes": ""})


def _is_empty(plain: Any, default: Any, factory: Callable[[], Any] | None = None) -> bool:
    """Whether a field has its default, if that is a zero value, and otherwise None.

    So only one value of each field is omitted. Another default may be all that tells two classes apart.
    """
    if not _is_zero(plain):
        return False
    if factory not in (None, str, int, float, bool, decimal.Decimal) and not isinstance(plain, (list, dict)):
        return False  # It may be a counter or a clock, so it is not called.
    with contextlib.suppress(Exception):  # Such as a factory that takes the other fields.
        usual = _normalize(factory() if factory else default, 0, _Omissions(of_empty=True))
        return canonical(plain) == canonical(usual) if _is_zero(usual) else plain is None
    return False


def _without_empty(kind: type, plain: Any, omit: _Omissions) -> Any:
    """The JSON form of a typed object without its empty fields. A named tuple can lose only its last ones."""
    size, defaults = len(plain), _defaults_of(kind)
    if isinstance(plain, list):
        while plain and _is_empty(plain[-1], *list(defaults.values())[len(plain) - 1]):
            plain.pop()
    elif any(map(_is_zero, plain.values())):
        plain = {
            name: item for name, item in plain.items() if not (name in defaults and _is_empty(item, *defaults[name]))
        }
    omit.is_typed = True
    omit.has_empty |= len(plain) < size
    return plain


def _is_lossy(value: Any) -> bool:
    """Whether scheme 1 would accept the value and overlook some of it. It compares fractions as doubles."""
    if isinstance(value, decimal.Decimal):
        return value.is_finite() and value not in (value.to_integral_value(), decimal.Decimal(repr(float(value))))
    return isinstance(value, Mapping) and has_repeated_keys(value)


def _key_text(key: Any, depth: int, omit: _Omissions | None) -> str:
    plain = _normalize(key, depth, omit)
    return plain if isinstance(plain, str) else canonical(plain)


def _normalize(value: Any, depth: int, omit: _Omissions | None = None) -> Any:
    """One JSON form for equal values. An unsupported object is left in place, where `ignore` can still exclude it."""
    if depth > DEPTH_MAX:
        raise FingerprintError(f"the request is circular or nested more than {DEPTH_MAX} deep")
    if type(value) in JSON_SCALARS:
        return value
    if isinstance(value, decimal.Decimal) and _is_lossy(value):
        return str(value.normalize(decimal.Context(decimal.MAX_PREC, None, decimal.MIN_EMIN, decimal.MAX_EMAX, 1)))
    if value is None or isinstance(value, (str, int, float, decimal.Decimal)):
        return value
    depth += 1
    if isinstance(value, enum.Enum):
        return _normalize(value.value, depth, omit)
    if isinstance(value, (list, tuple, range, collections.deque)):
        items = [_normalize(item, depth, omit) for item in value]
        return (
            _without_empty(type(value), items, omit)
            if omit and omit.of_empty and is_named_tuple(type(value))
            else items
        )
    if isinstance(value, Set):
        return sorted((_normalize(item, depth, omit) for item in value), key=canonical)
    if (is_mapping := isinstance(value, Mapping)) and (hasattr(value, "getlist") or has_repeated_keys(value)):
        value = multi_values(value) or value
    fields = value if is_mapping else fields_of(value)
    if fields is not None and fields is not value:
        fields = {**fields, **hidden_inputs(value)}
        if omit:
            for name in generated_fields(value):
                omit.has_generated = True
                fields.pop(name, None)
    if fields is not None:
        in_keys = None if omit and omit.of_empty else omit
        names = [key if type(key) is str else _key_text(key, depth, in_keys) for key in fields]
        if len(set(names)) != len(names):
            raise FingerprintError("two dictionary keys have the same JSON form")
        plain = {name: _normalize(item, depth, omit) for name, item in zip(names, fields.values(), strict=False)}
        return _without_empty(type(value), plain, omit) if omit and omit.of_empty and not is_mapping else plain
    if isinstance(value, datetime.datetime) and value.utcoffset() is not None:
        value = value.astimezone(datetime.timezone.utc)
    for tag, (kind, to_json, _) in SCALARS.items():
        if isinstance(value, kind):
            return {"$bytes": to_json(value)} if tag == "bytes" else to_json(value)
    if type(value).__module__.startswith("pydantic"):
        if hasattr(value, "get_secret_value"):
            return _normalize(value.get_secret_value(), depth, omit)
        if hasattr(value, "unicode_string"):
            return str(value)
    return value


class Parameters:
    """The parameters of a decorated function, as its callers see them."""

    def __init__(self, function: Callable[..., Any]) -> None:
        self.takes_claim = has_own_parameter(function, "claim")
        try:
            self._actual = signature_of(function, follow_wrapped=False)
            declared = signature_of(function)
        except ValueError:  # Some built-in functions have no signature.
            self._actual = declared = signature_of(lambda *args, **kwargs: None)
        visible = [one for one in declared.parameters.values() if not (self.takes_claim and one.name == "claim")]
        self.signature = declared.replace(parameters=visible)
        self._receiver = visible[0].name if visible and visible[0].name in ("self", "cls") else None
        self.is_empty = all(one.name == self._receiver for one in visible)

    def bind(self, args: tuple[Any, ...], kwargs: dict[str, Any]) -> inspect.BoundArguments | None:
        """Raises `TypeError` for an invalid call. None if another decorator changes the function's signature."""
        self._actual.bind(*args, **kwargs, **({"claim": None} if self.takes_claim else {}))
        try:
            bound = self.signature.bind(*args, **kwargs)
        except TypeError:
            return None
        bound.apply_defaults()
        return bound

    def request(self, args: tuple[Any, ...], kwargs: dict[str, Any], bound: inspect.BoundArguments | None) -> Any:
        """The call as a request to keep: its arguments by name."""
        if bound is None:
            return {"args": args[1:] if self._receiver else args, "kwargs": kwargs}
        return {name: value for name, value in bound.arguments.items() if name != self._receiver}

    def fingerprints(
        self, args: tuple[Any, ...], kwargs: dict[str, Any], bound: inspect.BoundArguments | None, ignore: Iterable[str]
    ) -> list[Fingerprint]:
        """The call as written, which is what release 0.1.0 recorded, and the call by parameter name."""
        skipped = None
        if self._receiver and args and not isinstance(args[0], _JSON_TYPES):
            skipped, args = self._receiver, (None, *args[1:])
        written = {"args": args, "kwargs": kwargs}
        if bound is None or "/args" in ignore or "/kwargs" in ignore:
            return _in_each_scheme(written, ignore)
        named: dict[str, Any] = {"args": (), "kwargs": {}}
        positional, empty = [], set()
        for name, value in bound.arguments.items():
            parameter = self.signature.parameters[name]
            if parameter.kind is parameter.VAR_POSITIONAL:
                named["args"] = value
            elif parameter.kind is parameter.VAR_KEYWORD:
                named["kwargs"].update(value)
            else:
                label = f"{name}." if parameter.kind is parameter.POSITIONAL_ONLY else name
                if parameter.kind is not parameter.KEYWORD_ONLY:
                    positional.append(label)
                if name != skipped and (value is not parameter.default or _has_fingerprint(value)):
                    named["kwargs"][label] = value
                    if _is_empty_argument(value, parameter.default):
                        empty.add(label)
        pointers = [_by_name(pointer, positional) for pointer in ignore]
        filled = whole = _in_each_scheme(named, pointers)
        if empty:
            named["kwargs"] = {label: value for label, value in named["kwargs"].items() if label not in empty}
            filled = _in_each_scheme(named, pointers)
        fingerprints = [one for one in whole if one.scheme == AS_SENT_SCHEME]
        with contextlib.suppress(FingerprintError):
            fingerprints.append(fingerprint_of(written, ignore))
        by_name = Fingerprint(BOUND_CALL_SCHEME, whole[-1].digest)
        return [*fingerprints, by_name, Fingerprint(FILLED_CALL_SCHEME, filled[0].digest)]


def _is_empty_argument(value: Any, default: Any) -> bool:
    if default is inspect.Parameter.empty or default is None:
        return value is None
    with contextlib.suppress(FingerprintError):
        return _is_empty(_normalize(value, 0, _Omissions(of_empty=True)), default)
    return False


def _has_fingerprint(value: Any) -> bool:
    try:
        fingerprint_of(value)
    except FingerprintError:
        return False
    return True


def _by_name(pointer: str, positional: list[str]) -> str:
    """Translates a pointer such as `/args/0/sent_at` to `/kwargs/order/sent_at`."""
    parts = pointer.split("/")
    if len(parts) > 2 and parts[1] == "args" and parts[2].isdecimal():
        index = int(parts[2])
        parts[1:3] = (
            ["kwargs", positional[index]] if index < len(positional) else ["args", f"{index - len(positional)}"]
        )
    return "/".join(parts)
