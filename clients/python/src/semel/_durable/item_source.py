"""Reads the items of `steps.each`, and leaves out those that have finished or have been read before."""

from __future__ import annotations

import logging
from collections.abc import AsyncIterable, AsyncIterator, Awaitable, Callable, Iterable, Iterator
from dataclasses import dataclass
from typing import Any

from .._stored.step_keys import StepId, step_key, texts_of
from .._values.item_values import digest, is_lazy
from ..errors import ConfigurationError

log = logging.getLogger("semel")

#: After skipping so many items in a row, the source lets other tasks run, and looks whether the attempt goes on.
SKIPS_MAX = 256


@dataclass(eq=False)
class Row:
    """An item as the application has given it."""

    value: Any
    id: StepId
    #: The key of its record.
    key: str
    digest: int
    #: Whether it has got its second try in this pass, after a `Retry-After`.
    is_retried: bool = False

    @property
    def name(self) -> str:
        return ", ".join(texts_of(self.id))


def _short(key: str) -> int:
    """128 bits of the hash that ends an item's key."""
    return int(key[-32:], 16)


class Source:
    #: Whether it has given its last item.
    has_ended = False
    #: What has ended it early. `Later` is a pause.
    error: Exception | None = None
    #: The first id that two different items have had.
    conflict: str | None = None

    def __init__(
        self, step: str, items: Iterable[Any] | AsyncIterable[Any], id: Callable[[Any], StepId], is_async: bool
    ) -> None:
        if not (isinstance(items, Iterable) or (is_async and isinstance(items, AsyncIterable))):
            raise ConfigurationError(f"items: expected an iterable, not {type(items).__name__}")
        self._step, self._items, self._id, self._is_async = step, items, id, is_async
        #: The digest of each item that was read, and None for a finished one that was not.
        self._known: dict[int, int | None] = {}
        self._ahead: Row | None = None
        self._has_checked = False

    def open(self, downstream_key: str, goes_on: Callable[[], Awaitable[bool]]) -> None:
        self._prefix, self._goes_on, items = downstream_key, goes_on, self._items
        self._values: AsyncIterator[Any] | Iterator[Any] = (
            aiter(items) if isinstance(items, AsyncIterable) and self._is_async else iter(items)  # type: ignore[arg-type]
        )

    def skip(self, keys: Iterable[str]) -> None:
        self._known.update(dict.fromkeys(map(_short, keys)))

    async def read(self) -> Row | None:
        """The next item that may have to run."""
        skipped = 0
        while not (self.has_ended or self.error):
            try:
                value = next(self._values) if isinstance(self._values, Iterator) else await anext(self._values)
                if row := self._unless_known(value):
                    return row
            except StopIteration, StopAsyncIteration:
                self.has_ended = True
            except Exception as error:
                self.error = error
            if (skipped := skipped + 1) % SKIPS_MAX == 0 and not await self._goes_on():
                break
        return None

    async def read_behind(self) -> Row | None:
        """Gives an item only after the next is read, so that `check` can tell whether that has changed it."""
        row = self._ahead or await self.read()
        self._ahead = row and await self.read()
        return row

    def check(self, rows: Iterable[Row]) -> None:
        """Refuses items that a later read has changed. Running items may change what they share, so only the first
        item's values are compared."""
        for row in rows:
            if is_lazy(row.value) or self._id(row.value) != row.id or not self._is_first_intact(row):
                raise ConfigurationError(
                    f"reading the next item of the step {self._step!r} changes the item {row.name!r}, as a reused "
                    "object or a group of groupby does; yield a copy of each item, or use limit=1"
                )

    def _is_first_intact(self, row: Row) -> bool:
        has_checked, self._has_checked = self._has_checked, True
        return has_checked or digest(row.value) == row.digest

    def _unless_known(self, value: Any) -> Row | None:
        if (id := self._id(value)) in (None, (), "", ("",)):
            raise ConfigurationError(f"an item of the step {self._step!r} has the id {id!r}; give each its own")
        row = Row(value, id, step_key(self._prefix, id), digest(value))
        short = _short(row.key)
        is_new, first = short not in self._known, self._known.get(short)
        if first is None:
            self._known[short] = row.digest
        elif first != row.digest or first < 0 or is_lazy(value):
            log.warning("the step %r skips an item, because another one has its id %r", self._step, row.name)
            self.conflict = self.conflict or row.name
        return row if is_new else None
