"""Compares the members that a type declares with those of stored JSON, to find what a deploy has renamed."""

from __future__ import annotations

from typing import Any, Union

from .declared import DECLARED_ARRAYS, DECLARED_MAPPINGS, item_types
from .layouts import Layout, layout_of, parts_of


class Members:
    """Each is a path of JSON names, such as `lines.price`."""

    def __init__(self, plain: Any, declared: Any, path: str = "") -> None:
        self.declared: set[str] = set()
        #: Declared and not stored, and the reverse.
        self.absent: set[str] = set()
        self.unknown: set[str] = set()
        #: The items of named tuples, whose JSON has no names.
        self._items: set[str] = set()
        self._misfits = 0
        self._add(plain, declared, path)

    def changes(self, before: list[str] | None) -> tuple[list[str], list[str]]:
        """What the type has gained and lost. `before` is what it declared when the JSON was stored, if known."""
        if before is None:
            return sorted(self.absent), sorted(self.unknown)
        return sorted((self.absent | self._items).difference(before)), sorted(set(before) - self.declared)

    def _add(self, plain: Any, declared: Any, path: str) -> None:
        if not isinstance(plain, (dict, list)):
            return
        kind, parts = parts_of(declared)
        if kind is Union:
            each = (Members(plain, part, path) for part in parts)
            best = min(each, key=lambda one: (one._misfits, len(one.unknown), len(one.absent)))
            self.declared |= best.declared
            self.absent |= best.absent
            self.unknown |= best.unknown
            self._items |= best._items
        elif kind in DECLARED_ARRAYS and isinstance(plain, list):
            for item, part in zip(plain, item_types(kind, parts, len(plain)), strict=False):
                self._add(item, part, path)
        elif kind in DECLARED_MAPPINGS and isinstance(plain, dict):
            for item in plain.values() if len(parts) == 2 else ():
                self._add(item, parts[1], path)
        elif isinstance(kind, type) and (layout := layout_of(kind)):
            self._add_fields(plain, layout, path, issubclass(kind, tuple))
        else:
            self._misfits += 2 if kind is type(None) else kind not in (Any, object)

    def _add_fields(self, plain: Any, layout: Layout, path: str, is_tuple: bool) -> None:
        if layout.is_root:
            self._add(plain, layout.fields["root"].declared, path)
        elif is_tuple != isinstance(plain, list):
            self._misfits += 1
        elif is_tuple:
            for at, (name, field) in enumerate(layout.fields.items()):
                self.declared.add(item := f"{path}{name}[{at}]")
                self._items.add(item)
                self._add(plain[at] if at < len(plain) else None, field.declared, f"{item}.")
        else:
            unknown = set(plain)
            for field in layout.fields.values():
                key = next((key for key in field.keys if key in plain), field.keys[0])
                unknown.discard(key)
                self.declared.add(path + key)
                if key not in plain:
                    self.absent.add(path + key)
                elif field.is_tag:
                    (tag,) = parts_of(field.declared)[1]
                    self._misfits += plain[key] != getattr(tag, "value", tag)
                else:
                    self._add(plain[key], field.declared, f"{path}{key}.")
            self.unknown.update(path + key for key in unknown)
