"""The parts of dataclasses, attrs instances and pydantic models."""

from __future__ import annotations

import contextlib
import dataclasses
import datetime
import functools
import inspect
import time
import uuid
from collections.abc import Callable
from typing import Any

from .._introspection.private import SQLALCHEMY_PREFIX
from .signatures import signature_of


def _is_model(kind: type) -> bool:
    return any(base.__name__ == "BaseModel" and base.__module__.startswith("pydantic.") for base in kind.__mro__)


is_model: Callable[[type], bool] = functools.lru_cache(1024)(_is_model)
_model_fields: Callable[[Any], Any] = functools.lru_cache(1024)(lambda kind: kind.model_fields)


def is_named_tuple(kind: Any) -> bool:
    return issubclass(kind, tuple) and hasattr(kind, "_fields")


def field_names(kind: Any) -> list[str] | None:
    if dataclasses.is_dataclass(kind):
        return [field.name for field in dataclasses.fields(kind)]
    if hasattr(kind, "__attrs_attrs__"):
        return [field.name for field in kind.__attrs_attrs__]
    return None


def fields_of(value: Any) -> dict[str, Any] | None:
    """The fields of a dataclass, attrs instance or pydantic model."""
    if is_model(type(value)):
        declared = _model_fields(type(value)) if hasattr(value, "model_dump") else vars(value)
        own = {name: item for name, item in vars(value).items() if name in declared}  # Without cached properties.
        return {**own, **extra} if (extra := getattr(value, "__pydantic_extra__", None)) else own
    names = field_names(type(value))
    return None if names is None else {name: getattr(value, name) for name in names}


def hidden_state(value: Any) -> dict[str, Any]:
    """What an instance holds besides its fields, without caches and SQLAlchemy's bookkeeping."""
    kind = type(value)
    if is_model(kind):
        return dict(getattr(value, "__pydantic_private__", None) or {})
    fields = field_names(kind) or ()
    return {
        name: item
        for name, item in getattr(value, "__dict__", {}).items()
        if name not in fields
        and not name.startswith((SQLALCHEMY_PREFIX, "__"))
        and not hasattr(inspect.getattr_static(kind, name, None), "__get__")
    }


def hidden_inputs(value: Any) -> dict[str, Any]:
    """The hidden state that can tell two requests apart: it has neither a default nor only the fields as its source."""
    state, kind = hidden_state(value), type(value)
    if state and is_model(kind):
        declared = kind.__private_attributes__
        return {
            name: item
            for name, item in state.items()
            if name not in declared or not (declared[name].default_factory or declared[name].default == item)
        }
    return state if state and signature_of(kind).parameters.keys() - set(field_names(kind) or ()) else {}


def unset_fields(value: Any) -> list[str]:
    """The fields of a pydantic 2 model that have their default."""
    given = getattr(value, "__pydantic_fields_set__", None)
    return [] if given is None else [name for name in _model_fields(type(value)) if name not in given]


def defaults_of(kind: Any) -> dict[str, tuple[Any, Callable[[], Any] | None]]:
    """Each declared field's default and its factory. Without a default, the first is None or the library's marker."""
    if is_named_tuple(kind):
        return {name: (getattr(kind, "_field_defaults", {}).get(name), None) for name in kind._fields}
    if is_model(kind):
        declared = kind.model_fields if hasattr(kind, "model_dump") else kind.__fields__
    elif dataclasses.is_dataclass(kind):
        declared = getattr(kind, "__pydantic_fields__", None) or {one.name: one for one in dataclasses.fields(kind)}
    else:
        return {one.name: (one.default, getattr(one.default, "factory", None)) for one in kind.__attrs_attrs__}
    return {
        name: (field.default, field.default_factory if callable(field.default_factory) else None)
        for name, field in declared.items()
    }


def generated_fields(value: Any) -> list[str]:
    """The unset fields that got a new id or the current time, and so differ when a retry is parsed."""
    if not (unset := unset_fields(value)):
        return []
    factories = {name: _model_fields(type(value))[name].default_factory for name in unset}
    return [name for name, make in factories.items() if make and _is_generated(make, getattr(value, name, None))]


def _is_generated(factory: Callable[[], object], item: object) -> bool:
    if factory in (time.time, time.time_ns, datetime.date.today):
        return True
    with contextlib.suppress(Exception):  # No UUID, or a factory that takes the other fields.
        return bool(isinstance(item, datetime.datetime) or uuid.UUID(str(item))) and _varies(factory)
    return False


@functools.lru_cache(1024)
def _varies(factory: Callable[[], object]) -> bool:
    """Tells `uuid4` or a clock from a factory that returns, say, the current account's id, which must count."""
    first = factory()
    time.sleep(max(0.001, time.get_clock_info("time").resolution))
    return first != factory()
