"""Restores a stored result from its JSON and its shape, which names Python classes. See FORMAT.md."""

from __future__ import annotations

import contextlib
import dataclasses
import datetime
import enum
import json
import sys
from importlib import import_module
from typing import Any
from zoneinfo import ZoneInfo

from .._values import rows
from .._values.codec import COLLECTIONS, EXACT, known_classes
from .._values.exports import converter_of
from .._values.models import field_names, is_model, is_named_tuple
from .._values.plain import SCALARS


def decode(plain: Any, shape: Any) -> Any:
    """The reverse of `encode`. Raises if the shape does not fit, or a class is gone or has other fields."""
    if shape is None:
        return plain
    if isinstance(shape, str):
        return SCALARS[shape][2](plain)
    tag, inner = shape[:2]
    if tag == "exact":
        return EXACT[shape[2]][0](decode(plain, inner))
    if tag == "zoned":
        return datetime.datetime.fromisoformat(plain).replace(tzinfo=ZoneInfo(inner), fold=shape[2])
    if tag in COLLECTIONS:
        shapes = (item for count, item in inner for _ in range(count))
        return COLLECTIONS[tag]([decode(item, next(shapes)) for item in plain])
    if tag in ("dict", "json-keys"):
        keys = [key if tag == "dict" else json.loads(key) for key in plain]
        return dict(zip(decode(keys, shape[2]), decode(list(plain.values()), inner), strict=False))
    kind, content = _find(shape[2]), decode(plain, inner)
    if tag == "enum" and issubclass(kind, enum.Enum):
        return kind(content)
    if tag == "namedtuple" and is_named_tuple(kind):
        return kind._make(content)
    if tag == "exported" and (converter := converter_of(kind)):
        return converter.restore(content)
    is_json = tag == "model" and is_model(kind)
    instance = kind.model_validate_json(json.dumps(content)) if is_json else _rebuild(kind, content)
    if len(shape) > 3:
        if state := decode(*shape[3]):
            (instance.__pydantic_private__ if is_model(kind) else vars(instance)).update(state)
        if shape[4]:
            instance.__pydantic_fields_set__.difference_update(shape[4])
    if rows.is_row_class(kind):
        rows.instrument(instance)
        if len(shape) > 5:
            rows.detach(instance, {name: decode(*pair) for name, pair in shape[5].items()}, {*shape[4]} - {*content})
    return instance


def _rebuild(kind: Any, fields: dict[str, Any]) -> Any:
    """Skips `__post_init__` and validators: the stored fields have been through them once."""
    if is_model(kind):
        return (getattr(kind, "model_construct", None) or kind.construct)(**fields)
    names = field_names(kind)
    if names is None:
        raise TypeError(f"{kind.__name__} is not a dataclass or model")
    for field in dataclasses.fields(kind) if dataclasses.is_dataclass(kind) else ():
        if field.name not in fields and field.default is not dataclasses.MISSING:
            fields[field.name] = field.default
        elif field.name not in fields and field.default_factory is not dataclasses.MISSING:
            fields[field.name] = field.default_factory()
    instance = object.__new__(kind)
    for name in names:
        object.__setattr__(instance, name, fields[name])
    return instance


def _find(name: str) -> Any:
    """Imports only what the program has declared with `lazy`, because a stored name must not choose code to run."""
    package, tried = name.partition(":")[0].partition(".")[0], set[str]()
    while True:
        try:
            return _loaded(name)
        except KeyError:
            waiting = sys.lazy_modules - tried - sys.modules.keys()
            own = [one for one in waiting if one.partition(".")[0] == package]
            # The class may also come with a module of another package, which imports it.
            others = [one for one in waiting if one.partition(".")[0] not in sys.stdlib_module_names]
            if name.partition(":")[0] in sys.modules or not (own or others):
                raise
        tried.add(module := min(own or others))
        with contextlib.suppress(Exception):  # The list also has names that are no modules, and optional libraries.
            import_module(module)


def _loaded(name: str) -> Any:
    """A class that is loaded, or that a loaded package exports lazily."""
    module, _, path = name.partition(":")
    found: Any = sys.modules.get(module)
    for part in path.split("."):
        found = getattr(found, "__dict__", {}).get(part)
    if found is None and name not in known_classes:
        exported: Any = sys.modules.get(module.partition(".")[0])
        for part in (*(one for one in module.split(".")[1:-1] if not one.startswith("_")), *path.split(".")):
            exported = getattr(exported, part, None)
        if isinstance(exported, type):
            return exported
    return found if isinstance(found, type) else known_classes[name]
