"""Calls back when a library has been imported, which may first happen inside a handler."""

from __future__ import annotations

import sys
from collections.abc import Callable, Sequence
from importlib import import_module
from importlib.machinery import ModuleSpec
from types import ModuleType
from typing import Any

_callbacks: dict[str, Callable[[], None]] = {}


def after_import(name: str, callback: Callable[[], None]) -> None:
    """Calls back now if the module is loaded, and otherwise before its import returns. It may call more than once."""
    _callbacks[name] = callback
    if _Finder not in sys.meta_path:
        sys.meta_path.insert(0, _Finder)
    if sys.modules.get(name):
        import_module(name)  # Waits for another thread that is still importing it.
        callback()


class _Finder:
    @staticmethod
    def find_spec(name: str, path: Sequence[str] | None, target: ModuleType | None = None) -> ModuleSpec | None:
        if name not in _callbacks:
            return None
        for finder in sys.meta_path[sys.meta_path.index(_Finder) + 1 :]:
            if finder is not _Finder and (spec := finder.find_spec(name, path, target)):
                loader: Any = spec.loader and _Loader(spec)
                spec.loader = loader
                return spec
        return None


class _Loader:
    """Stands in for a module's loader until the module runs."""

    def __init__(self, spec: ModuleSpec) -> None:
        self._spec = spec
        self._loader: Any = spec.loader

    def __getattr__(self, name: str) -> Any:
        return getattr(self._loader, name)

    def exec_module(self, module: ModuleType) -> None:
        module.__loader__ = self._spec.loader = self._loader
        self._loader.exec_module(module)
        _callbacks[self._spec.name]()
