"""The static type of a durable function. Only type checkers import this.

A `ParamSpec` can't gain the keywords `key` and `principal`. So each number of positional arguments has an overload,
which applies only to functions that take so many. The function's own keywords are checked at run time.
"""

from __future__ import annotations

from collections.abc import Callable, Coroutine
from typing import Any, Concatenate, ParamSpec, Protocol, TypeVar, overload

from .._stored.message_keys import MessageId

Key = MessageId | None
P = ParamSpec("P")
A = TypeVar("A")
B = TypeVar("B")
C = TypeVar("C")
D = TypeVar("D")
E = TypeVar("E")
F = TypeVar("F")
Body_co = TypeVar("Body_co", covariant=True)
R_co = TypeVar("R_co", covariant=True)
R = TypeVar("R")
Coro = TypeVar("Coro", bound=Coroutine[Any, Any, Any])


class Call(Protocol[Body_co, R_co]):
    @property
    def _body(self) -> Body_co: ...

    @overload
    def __call__(self, *, key: Key, principal: object, **kwargs: Any) -> R_co: ...
    @overload
    def __call__(
        self: Call[Callable[Concatenate[Any, A, ...], Any], Any], a: A, /, *, key: Key, principal: object, **kwargs: Any
    ) -> R_co: ...
    @overload
    def __call__(
        self: Call[Callable[Concatenate[Any, A, B, ...], Any], Any],
        a: A,
        b: B,
        /,
        *,
        key: Key,
        principal: object,
        **kwargs: Any,
    ) -> R_co: ...
    @overload
    def __call__(
        self: Call[Callable[Concatenate[Any, A, B, C, ...], Any], Any],
        a: A,
        b: B,
        c: C,
        /,
        *,
        key: Key,
        principal: object,
        **kwargs: Any,
    ) -> R_co: ...
    @overload
    def __call__(
        self: Call[Callable[Concatenate[Any, A, B, C, D, ...], Any], Any],
        a: A,
        b: B,
        c: C,
        d: D,
        /,
        *,
        key: Key,
        principal: object,
        **kwargs: Any,
    ) -> R_co: ...
    @overload
    def __call__(
        self: Call[Callable[Concatenate[Any, A, B, C, D, E, ...], Any], Any],
        a: A,
        b: B,
        c: C,
        d: D,
        e: E,
        /,
        *,
        key: Key,
        principal: object,
        **kwargs: Any,
    ) -> R_co: ...
    @overload
    def __call__(
        self: Call[Callable[Concatenate[Any, A, B, C, D, E, F, ...], Any], Any],
        a: A,
        b: B,
        c: C,
        d: D,
        e: E,
        f: F,
        /,
        *args: Any,
        key: Key,
        principal: object,
        **kwargs: Any,
    ) -> R_co: ...


class Durable(Call[Body_co, R_co], Protocol):
    @property
    def start(self) -> Call[Body_co, Any]:
        """Records the call for a worker, and returns nothing. Await it if the function is async."""

    def result(self, *, key: Key, principal: object, wait_s: float = 0) -> R_co:
        """Returns or raises what the call would, without running it. An unknown key is `Refused` as `not_found`."""


class Decorator(Protocol):
    def __call__(self, function: Callable[P, R], /) -> Durable[Callable[P, R], R]: ...


class AsyncDecorator(Protocol):
    def __call__(self, function: Callable[P, Coro], /) -> Durable[Callable[P, Coro], Coro]: ...
