"""A placeholder for a result that is not available, so that only code that uses the result fails."""

from __future__ import annotations

from collections.abc import Callable
from typing import NoReturn

from ..errors import ConfigurationError

NOT_STORABLE = "is too large or not serializable, so it was not stored; return an id or a dict"


class UnusableResult(ConfigurationError):
    """Its text has nothing of the request, so it may be stored as a reason."""


class Unusable:
    def __init__(self, name: str, why: str = NOT_STORABLE) -> None:
        self._message = f"the result of {name!r} {why}"
        #: Told of each use, because the code may catch the error.
        self._on_use: Callable[[Exception], None] = lambda _: None

    def __repr__(self) -> str:
        return f"<{self._message}>"

    def _fail(self, *_: object) -> NoReturn:
        error = UnusableResult(self._message)
        self._on_use(error)
        raise error

    def __getattr__(self, name: str) -> NoReturn:
        if name.startswith("__"):
            raise AttributeError(name)
        self._fail()

    __bool__ = __str__ = __format__ = __len__ = __iter__ = __getitem__ = __hash__ = __index__ = __float__ = _fail
    __eq__ = __lt__ = __le__ = __gt__ = __ge__ = __add__ = __radd__ = __sub__ = __rsub__ = __mul__ = __rmul__ = _fail
