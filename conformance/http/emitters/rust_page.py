"""The error page, which the Rust client shares with the proxy and the tower layer."""

from collections.abc import Iterator

from .model import NOTICE, Section
from .rust import items

PATH = "crates/client/src/page/rules.rs"


def emit(sections: list[Section]) -> Iterator[str]:
    yield f"//! The texts of the error page.\n// {NOTICE}"
    yield from items([one for one in sections if one.constants[0].name.startswith("page_")])
