"""Fingerprints of Python values and function calls. See FORMAT.md."""

from __future__ import annotations

import collections
import contextlib
import datetime
import decimal
import enum
import inspect
from collections.abc import Callable, Iterable, Mapping, Set
from typing import Any

from ..errors import ConfigurationError
from ..fingerprint import DEPTH_MAX, Fingerprint, FingerprintError, canonical
from .codec import SCALARS, contains, has_repeated_keys, multi_values
from .models import fields_of, generated_fields, hidden_inputs

#: A request that was not given: None is the request `null`.
MISSING: Any = object()

#: The fingerprint scheme of a call whose arguments are bound to their parameter names.
BOUND_CALL_SCHEME = 101
#: The scheme of a request without the ids and times that its pydantic models generated.
AS_SENT_SCHEME = 102


def fingerprints_of(
    request: Any = MISSING, fingerprint: Fingerprint | Iterable[Fingerprint] | None = None, ignore: Iterable[str] = ()
) -> list[Fingerprint]:
    """The fingerprints that the options of a claim describe."""
    if (request is MISSING) == (fingerprint is None):
        raise ConfigurationError("pass exactly one of `request` and `fingerprint`; request=None if only the key counts")
    if fingerprint is None:
        return _with_as_sent(request, ignore)
    if ignore:
        raise ConfigurationError("`ignore` applies to `request`; with `fingerprint`, pass it to Fingerprint.json")
    return [fingerprint] if isinstance(fingerprint, Fingerprint) else list(fingerprint)


def fingerprint_of(request: Any, ignore: Iterable[str] = ()) -> Fingerprint:
    """Scheme 1 over the request's JSON form."""
    return _with_as_sent(request, ignore)[-1]


def _with_as_sent(request: Any, ignore: Iterable[str]) -> list[Fingerprint]:
    """Scheme 102 if it applies, then scheme 1. A receipt keeps only the first, so retries must share that one."""
    ignore = ignore if isinstance(ignore, str) else list(ignore)
    with contextlib.suppress(FingerprintError):
        plain = Fingerprint.json(request, ignore)
        if not contains(request, _is_lossy):
            return [plain]
    left_out: list[str] = []
    as_sent = Fingerprint.json(_normalize(request, 0, left_out), ignore)
    if not left_out:
        return [as_sent]
    return [Fingerprint(AS_SENT_SCHEME, as_sent.digest), Fingerprint.json(_normalize(request, 0), ignore)]


def _is_lossy(value: Any) -> bool:
    """Whether scheme 1 would accept the value and overlook some of it. It compares fractions as doubles."""
    if isinstance(value, decimal.Decimal):
        return value.is_finite() and value not in (value.to_integral_value(), decimal.Decimal(repr(float(value))))
    return isinstance(value, Mapping) and has_repeated_keys(value)


def _normalize(value: Any, depth: int, left_out: list[str] | None = None) -> Any:
    """One JSON form for equal values. An unsupported object is left in place, where `ignore` can still exclude it.

    Given `left_out`, it omits generated fields and lists them there.
    """
    if depth > DEPTH_MAX:
        raise FingerprintError(f"the request is circular or nested more than {DEPTH_MAX} deep")
    if isinstance(value, decimal.Decimal) and _is_lossy(value):
        return str(value.normalize(decimal.Context(decimal.MAX_PREC, None, decimal.MIN_EMIN, decimal.MAX_EMAX, 1)))
    if value is None or isinstance(value, (str, int, float, decimal.Decimal)):
        return value
    depth += 1
    if isinstance(value, enum.Enum):
        return _normalize(value.value, depth, left_out)
    if isinstance(value, (list, tuple, range, collections.deque)):
        return [_normalize(item, depth, left_out) for item in value]
    if isinstance(value, Set):
        return sorted((_normalize(item, depth, left_out) for item in value), key=canonical)
    if isinstance(value, Mapping) and (hasattr(value, "getlist") or has_repeated_keys(value)):
        value = multi_values(value) or value
    fields = value if isinstance(value, Mapping) else fields_of(value)
    if fields is not None and fields is not value:
        fields = {**fields, **hidden_inputs(value)}
        if left_out is not None:
            for name in generated_fields(value):
                left_out.append(name)
                fields.pop(name, None)
    if fields is not None:
        keys = (_normalize(key, depth, left_out) for key in fields)
        names = [key if isinstance(key, str) else canonical(key) for key in keys]
        if len(set(names)) != len(names):
            raise FingerprintError("two dictionary keys have the same JSON form")
        return {name: _normalize(item, depth, left_out) for name, item in zip(names, fields.values())}
    if isinstance(value, datetime.datetime) and value.utcoffset() is not None:
        value = value.astimezone(datetime.timezone.utc)
    for tag, (kind, to_json, _) in SCALARS.items():
        if isinstance(value, kind):
            return {"$bytes": to_json(value)} if tag == "bytes" else to_json(value)
    if type(value).__module__.startswith("pydantic"):
        if hasattr(value, "get_secret_value"):
            return _normalize(value.get_secret_value(), depth, left_out)
        if hasattr(value, "unicode_string"):
            return str(value)
    return value


class Parameters:
    """The parameters of a decorated function, as its callers see them."""

    def __init__(self, function: Callable[..., Any], given: str = "claim") -> None:
        """`given` names the parameter that gets the claim or the steps."""
        code, self._given = getattr(function, "__code__", None), given
        self.takes_claim = code is not None and given in code.co_varnames[: code.co_argcount + code.co_kwonlyargcount]
        try:
            self._actual = inspect.signature(function, follow_wrapped=False)
            declared = inspect.signature(function)
        except ValueError:  # Some built-in functions have no signature.
            self._actual = declared = inspect.signature(lambda *args, **kwargs: None)
        visible = [one for one in declared.parameters.values() if not (self.takes_claim and one.name == given)]
        self.signature = declared.replace(parameters=visible)
        self._receiver = visible[0].name if visible and visible[0].name in ("self", "cls") else None
        self.is_empty = all(one.name == self._receiver for one in visible)

    def bind(self, args: tuple[Any, ...], kwargs: dict[str, Any]) -> inspect.BoundArguments | None:
        """Raises `TypeError` for an invalid call. None if another decorator changes the function's signature."""
        self._actual.bind(*args, **kwargs, **({self._given: None} if self.takes_claim else {}))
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
        if self._receiver and args and not isinstance(args[0], (dict, list, tuple, str, int, float, decimal.Decimal)):
            skipped, args = self._receiver, (None, *args[1:])
        written = {"args": args, "kwargs": kwargs}
        if bound is None or "/args" in ignore or "/kwargs" in ignore:
            return _with_as_sent(written, ignore)
        named: dict[str, Any] = {"args": (), "kwargs": {}}
        positional = []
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
        *as_sent, whole = _with_as_sent(named, [_by_name(pointer, positional) for pointer in ignore])
        by_name = Fingerprint(BOUND_CALL_SCHEME, whole.digest)
        try:
            return [*as_sent, fingerprint_of(written, ignore), by_name]
        except FingerprintError:
            return [*as_sent, by_name]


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
