"""The arguments of a call, as a kept request and a fingerprint. See FORMAT.md."""

from __future__ import annotations

import inspect
import json
import typing
from collections.abc import Callable, Mapping
from typing import Any

from .._contract import rules
from .._values.arguments import fingerprint_of
from .._values.declared import dumps, from_json, is_json, survives
from .._values.exports import converter_of
from .._values.models import defaults_of, fields_of, generated_fields, is_model
from .._values.signatures import annotation_of, signature_of
from ..errors import ConfigurationError, _InvalidCall
from ..fingerprint import Fingerprint

SCHEME = 6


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

    def keep(self, args: tuple[Any, ...], kwargs: Mapping[str, Any]) -> tuple[str, Fingerprint, dict[str, Any]]:
        """Also returns what `restore` would, for the caller's own attempt."""
        bound = self._signature.bind(*args, **kwargs)
        bound.apply_defaults()
        plain, copies = {}, {}
        for name, value in bound.arguments.items():
            plain[name], copies[name] = self._round_trip(name, value)
        kept = dumps(plain)
        if len(kept) > rules.LIMIT_KEPT_REQUEST_BYTES:
            limit = f"the arguments take {len(kept)} bytes as JSON, and the limit is {rules.LIMIT_KEPT_REQUEST_BYTES}"
            raise _InvalidCall("arguments_too_large", f"{limit}; store large data first, and pass its id")
        return kept.decode(), self._fingerprint(bound.arguments), copies

    def restore(self, kept: str, fingerprint: Fingerprint) -> dict[str, Any]:
        stored, known = json.loads(kept), self._signature.parameters
        values = {name: self._decode(name, plain) for name, plain in stored.items() if name in known}
        # During a deploy, older code may ignore a new parameter or field only if that has its default.
        if _has_more(stored, json.loads(dumps(values))) and self._fingerprint(values) != fingerprint:
            raise ConfigurationError("the call has a parameter or field that this code lacks; deploy code that has it")
        return values

    def _decode(self, name: str, plain: Any) -> Any:
        if plain is None and self._signature.parameters[name].default is None:
            return None
        return from_json(plain, annotation_of(self._function, name))

    def _round_trip(self, name: str, value: Any) -> tuple[Any, Any]:
        """The argument as a JSON value, and restored from that."""
        # A model's unset fields stay unset if they can, because code may ask which were sent.
        for exclude_unset in (True, False):
            try:
                text = dumps(value, exclude_unset=exclude_unset).decode()
                if survives(value, copy := self._decode(name, json.loads(text))):
                    return json.loads(text), copy  # Parsed again, because a constructor may change what it is given.
                why = "JSON and its annotation do not restore it"
            except Exception as error:
                why = str(error)
        advice = "Pass a JSON value, or annotate the parameter with its exact type, such as a dataclass"
        raise ConfigurationError(f"the argument {name!r} cannot be stored: {why}. {advice}")

    def _fingerprint(self, values: Mapping[str, Any]) -> Fingerprint:
        known = self._signature.parameters
        given = {name: value for name, value in values.items() if not _is_default(value, known[name].default)}
        return Fingerprint(SCHEME, fingerprint_of(_without_defaults(given)).digest)


def _is_default(value: Any, default: Any, factory: Callable[[], Any] | None = None) -> bool:
    if factory and (isinstance(value, (list, dict, set, tuple)) or isinstance(factory, type)):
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
    for name, default in defaults_of(kind).items():
        if _is_default(fields[name], *default) and not _is_tag(kind, name):
            del fields[name]
    return _without_defaults(fields)


def _is_tag(kind: Any, name: str) -> bool:
    """A field with one possible value may be all that tells the classes of a union apart."""
    declared = kind.model_fields[name].annotation if is_model(kind) else typing.get_type_hints(kind)[name]
    return typing.get_origin(declared) is typing.Literal and len(typing.get_args(declared)) == 1


def _has_more(stored: Any, known: Any) -> bool:
    if isinstance(stored, dict) and isinstance(known, dict):
        return any(name not in known or _has_more(item, known[name]) for name, item in stored.items())
    return isinstance(stored, list) and isinstance(known, list) and any(map(_has_more, stored, known))
