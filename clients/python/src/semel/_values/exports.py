"""Objects of other libraries that convert to plain values and back, such as those that a provider's SDK returns."""

from __future__ import annotations

import json
from collections.abc import Callable, Mapping
from typing import Any, NamedTuple

from .._introspection.private import TWILIO_CLIENT


class Converter(NamedTuple):
    export: Callable[[Any], Any]
    restore: Callable[[Any], Any]


def converter_of(kind: Any) -> Converter | None:
    """None of them exports the client or the credentials that an object may hold."""

    def has(*methods: str) -> bool:
        return all(callable(getattr(kind, name, None)) for name in methods)

    if issubclass(kind, Mapping):
        return None
    if has("to_dict", "construct_from"):  # Stripe
        return Converter(kind.to_dict, lambda plain: kind.construct_from(plain, None))
    if has("to_dict", "from_dict"):  # Clients from OpenAPI Generator, and many others
        return Converter(kind.to_dict, kind.from_dict)
    if has("to_json", "from_json"):  # Google Cloud's proto-plus
        return Converter(lambda value: json.loads(kind.to_json(value)), lambda plain: kind.from_json(json.dumps(plain)))
    bases = {f"{base.__module__}.{base.__name__}" for base in kind.__mro__}
    if "google.protobuf.message.Message" in bases:
        from google.protobuf import json_format

        return Converter(json_format.MessageToDict, lambda plain: json_format.ParseDict(plain, kind()))
    if bases & {"twilio.base.instance_resource.InstanceResource", "types.SimpleNamespace"}:
        return Converter(_attributes, lambda plain: _with_attributes(kind, plain))
    return None


def _attributes(value: Any) -> dict[str, Any]:
    """Without Twilio's client. Its `_solution` has the ids that `repr` shows."""
    return {name: item for name, item in vars(value).items() if name not in TWILIO_CLIENT}


def _with_attributes(kind: Any, attributes: dict[str, Any]) -> Any:
    instance = kind.__new__(kind)
    vars(instance).update(attributes)
    return instance
