"""Sets that iterate in the same order in every process. Python's order depends on each process's hash seed."""

from __future__ import annotations

import copy
import datetime
import numbers
import uuid
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from typing import Any

from .models import fields_of, is_named_tuple
from .plain import JSON_SCALARS


def _has_fixed_hash(item: Any) -> bool:
    if isinstance(item, numbers.Number):
        return not isinstance(item, int) or hash(item) == hash(int(item))  # An enum may hash its name.
    if isinstance(item, (datetime.datetime, datetime.time)):
        return item.utcoffset() is not None
    if isinstance(item, (tuple, frozenset)):
        return all(map(_has_fixed_hash, item))
    if type(item) is not str and (fields := fields_of(item)) is not None:
        values = tuple(fields.values())
        return _has_fixed_hash(values) and hash(item) in map(hash, (values, *values))
    return isinstance(item, (uuid.UUID, datetime.timedelta))


def _sort_key(item: Any) -> str:
    if isinstance(item, (tuple, frozenset)):
        return repr((list if isinstance(item, tuple) else sorted)(map(_sort_key, item)))
    fields = None if type(item) is str else fields_of(item)
    return repr(item) if fields is None else _sort_key((*fields.values(), type(item).__name__))


def _derived(name: str) -> Callable[..., Any]:
    def method(self: Any, *others: Any) -> Any:
        result = getattr(self._base, name)(self, *others)
        return result if result is NotImplemented else set_of(type(result), result)

    return method


class _Sorted:
    _base: Any

    def __iter__(self) -> Iterator[Any]:
        return iter(sorted(self._base.__iter__(self), key=_sort_key))

    def __repr__(self) -> str:
        items = repr(list(self))[1:-1]
        return f"{{{items}}}" if items and self._base is set else f"{self._base.__name__}({items and f'{{{items}}}'})"

    def __reduce__(self) -> Any:
        return self._base, (list(self),)  # A pickle must not name a private class.

    def __deepcopy__(self, memo: dict[int, Any]) -> Any:
        return set_of(self._base, copy.deepcopy(list(self), memo))

    __copy__ = copy = _derived("copy")
    union, intersection, difference = map(_derived, ("union", "intersection", "difference"))
    symmetric_difference = _derived("symmetric_difference")
    __or__, __and__, __sub__, __xor__ = map(_derived, ("__or__", "__and__", "__sub__", "__xor__"))
    __ror__, __rand__, __rsub__, __rxor__ = map(_derived, ("__ror__", "__rand__", "__rsub__", "__rxor__"))


class _Set(_Sorted, set[Any]):
    _base = set

    def pop(self) -> Any:
        for first in self:
            self.remove(first)
            return first
        return super().pop()


class _FrozenSet(_Sorted, frozenset[Any]):
    _base = frozenset


def set_of(kind: type, items: Iterable[Any]) -> Any:
    """A set of numbers keeps Python's order, on which the open calls of release 0.5.0 may rely."""
    items = list(items)
    is_fixed = items and all(map(_has_fixed_hash, items))
    return ((_Set, set) if issubclass(kind, set) else (_FrozenSet, frozenset))[bool(is_fixed)](items)


def with_ordered_sets(value: Any) -> Any:
    """For what a constructor has made. It changes mutable parts in place."""
    kind = type(value)
    if kind in JSON_SCALARS:
        return value
    if kind in (set, frozenset):
        return value if value and all(map(_has_fixed_hash, value)) else set_of(kind, map(with_ordered_sets, value))
    if kind is tuple or is_named_tuple(kind):
        return tuple.__new__(kind, map(with_ordered_sets, value))
    if kind is frozendict:
        return frozendict({key: with_ordered_sets(item) for key, item in value.items()})
    if isinstance(value, (dict, list, deque)):
        for at, item in list(value.items() if isinstance(value, dict) else enumerate(value)):
            if (ordered := with_ordered_sets(item)) is not item:
                value[at] = ordered
    else:
        for name, item in (fields_of(value) or {}).items():
            if (ordered := with_ordered_sets(item)) is not item:
                object.__setattr__(value, name, ordered)
    return value
