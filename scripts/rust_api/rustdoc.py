"""Loads rustdoc's JSON, and finds every path that the `semel` crate exports."""

from __future__ import annotations

import json
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

FORMAT_VERSION = 57
VALUE_KINDS = ("function", "constant", "static")
Json = Any
# The kind of an item and the path of its definition. Unlike rustdoc's IDs, it is the same in every crate.
Key = tuple[str, str]


def tagged(value: Json) -> tuple[str, Json]:
    """Splits an enum value into its variant and contents."""
    return (value, None) if isinstance(value, str) else next(iter(value.items()))


@dataclass
class Crate:
    data: Json

    def item(self, identifier: int) -> Item:
        data = self.data["index"][str(identifier)]
        return Item(self, data["id"], data["name"], "non_exhaustive" not in data["attrs"], *tagged(data["inner"]))

    def key(self, identifier: int) -> Key:
        summary = self.data["paths"].get(str(identifier))
        if summary is None:
            return "private", f"{self.item(self.data['root']).name}::{identifier}"
        return summary["kind"], "::".join(summary["path"])


@dataclass
class Item:
    crate: Crate
    identifier: int
    name: str
    exhaustive: bool
    kind: str
    inner: Json

    def children(self, field: str) -> list[Item]:
        return [self.crate.item(child) for child in self.inner[field]]


class Api:
    def __init__(self, directory: Path) -> None:
        self.items: dict[Key, Item] = {}
        self.paths: dict[Key, list[str]] = {}
        for file in sorted(directory.glob("semel*.json")):
            crate = Crate(json.loads(file.read_text()))
            if crate.data["format_version"] != FORMAT_VERSION:
                raise SystemExit(f"{file} is not in rustdoc format {FORMAT_VERSION}: use Rust 1.95")
            self.items.update((crate.key(identifier), crate.item(identifier)) for identifier in crate.data["index"])
        if ("module", "semel") not in self.items:
            raise SystemExit(f"{directory} has no semel.json: run cargo doc first, as --help shows")
        self._walk(self.items["module", "semel"], "")
        for paths in self.paths.values():
            paths.sort(key=lambda path: (path.startswith("door::"), path.count("::"), path))

    def _walk(self, module: Item, prefix: str) -> None:
        for name, key in self._exports(module):
            self.paths.setdefault(key, []).append(prefix + name)
            if key[0] == "module" and key in self.items:
                self._walk(self.items[key], f"{prefix}{name}::")

    def _exports(self, module: Item) -> Iterator[tuple[str, Key]]:
        named: list[tuple[str, Key]] = []
        from_globs: list[tuple[str, Key]] = []
        for child in module.children("items"):
            if child.kind != "use":
                named.append((child.name, module.crate.key(child.identifier)))
            elif child.inner["is_glob"]:
                from_globs += self._exports(self.items[module.crate.key(child.inner["id"])])
            else:
                named.append((child.inner["name"], module.crate.key(child.inner["id"])))
        yield from named
        # A module's own name hides a glob's in the same namespace.
        taken = {(name, key[0] in VALUE_KINDS) for name, key in named}
        yield from ((name, key) for name, key in from_globs if (name, key[0] in VALUE_KINDS) not in taken)
