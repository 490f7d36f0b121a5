"""Lets an outcome be recorded although a restore has lost its claim."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any

from .._transport.bridge import resolved
from ..errors import SemelError

#: The members that a proof leaves out: the kept request, and what the claim carried for earlier steps.
_UNPROVEN = ("kept_request", "after", "reads", "reached")


class Granted(dict[str, Any]):
    """The answer `new`, which remembers its claim."""

    def __init__(self, answer: Mapping[str, Any], claim: Mapping[str, Any]) -> None:
        super().__init__(answer)
        self.claim = {name: value for name, value in claim.items() if name not in _UNPROVEN}


def proof_of(grant: Mapping[str, Any]) -> dict[str, Any]:
    """The members that prove a grant in `complete`. Empty for a nested grant, which has no proof."""
    return {"claim": grant.claim, "proof": grant["proof"]} if isinstance(grant, Granted) and "proof" in grant else {}


async def send_proving(send: Callable[[Mapping[str, Any]], Any], proof: Mapping[str, Any]) -> Any:
    """Sends a `complete`, and again with the members in `proof` if the store does not know its fence."""
    try:
        return await resolved(send({}))
    except SemelError as error:
        if not proof or error.code != "stale_fence":
            raise
    return await resolved(send(proof))
