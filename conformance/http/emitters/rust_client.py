"""The answers of durable functions, for the Rust client."""

from collections.abc import Iterator

from .model import NOTICE, Section
from .rust import items

PATH = "crates/client/src/durable/rules.rs"


def emit(sections: list[Section]) -> Iterator[str]:
    yield f"//! What the caller of a durable function is told.\n// {NOTICE}"
    yield from items([one for one in sections if one.constants[0].name.startswith("call_")])
