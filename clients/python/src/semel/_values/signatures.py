"""The signature of a function whose annotations may name types that are imported only for type checking."""

from __future__ import annotations

import contextlib
import functools
import inspect
import types
import typing
import weakref
from annotationlib import Format
from collections.abc import Callable
from typing import Any

from ..errors import ConfigurationError

signature_of = functools.partial(inspect.signature, annotation_format=Format.FORWARDREF)

_PLAIN = {"None": type(None), **{kind.__name__: kind for kind in (bool, int, float, str, list, dict)}}
_resolved: weakref.WeakKeyDictionary[Any, dict[str, Any]] = weakref.WeakKeyDictionary()


def annotation_of(function: Any, name: str) -> Any:
    """The declared type of one parameter, or of `return`. It is `Any` if it is not defined at run time."""
    while isinstance(function, functools.partial):
        function = function.func
    if hasattr(function, "__wrapped__"):
        function = inspect.unwrap(function)
    try:
        declared = getattr(function, "__annotations__", {}).get(name, Any)
    except NameError:
        signature = signature_of(function)
        declared = signature.return_annotation if name == "return" else signature.parameters[name].annotation
    if declared is Any or declared is inspect.Signature.empty:
        return Any
    if isinstance(declared, type):
        return declared
    if declared is None or (isinstance(declared, str) and declared in _PLAIN):
        return _PLAIN[str(declared)]
    function = getattr(function, "__func__", function)
    known = _resolved.setdefault(function, {}) if inspect.isfunction(function) else {}
    if name not in known:
        holder = types.SimpleNamespace(__annotations__={name: declared}, __wrapped__=function)
        with contextlib.suppress(NameError):
            known.update(typing.get_type_hints(holder))
    return known.get(name, Any)


def refuse_generator(function: Callable[..., Any]) -> None:
    if inspect.isgeneratorfunction(function) or inspect.isasyncgenfunction(function):
        raise ConfigurationError("handler: a generator returns before its body has run; return a list instead")


def check_plain(function: Callable[..., Any]) -> None:
    if inspect.iscoroutinefunction(function):
        raise ConfigurationError("handler: use semel.AsyncClient to run an async function")
    refuse_generator(function)


def takes(function: Callable[..., Any], count: int, *, follow_wrapped: bool = True) -> bool:
    """Whether the function can be called with so many positional arguments."""
    try:
        signature_of(function, follow_wrapped=follow_wrapped).bind(*range(count))
    except TypeError:
        return False
    except ValueError:  # Some built-in functions have no signature.
        pass
    return True


def check_parameters(function: Callable[..., Any], *names: str, what: str = "the handler") -> None:
    """After the claim, the `TypeError` of a wrong call would look like an unknown outcome, and hold the key."""
    # A decorator may supply further arguments, so only the outermost function counts.
    if not takes(function, len(names), follow_wrapped=False):
        raise ConfigurationError(f"{what} is called as function({', '.join(names)}); give it those parameters")
