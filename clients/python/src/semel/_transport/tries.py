"""Tells a claim that was never sent from one whose answer is unknown."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from ..errors import NONE, ClusterChanged, SemelError
from .bridge import resolved
from .sharing import NOT_SENT


class Tries:
    """Notes whether a try of a claim may have been granted. A cancellation between tries does not say."""

    in_doubt = False

    async def make(self, post: Callable[..., Any], *args: object) -> Any:
        try:
            answer = post(*args)
            return answer if type(answer) is dict else await resolved(answer)
        except TypeError, ValueError, ClusterChanged:  # Not sent, or not to this client's cluster.
            raise
        except BaseException as error:
            was_held = vars(error).pop(NOT_SENT, False)
            self.in_doubt |= not (was_held or (isinstance(error, SemelError) and error.effect == NONE))
            raise
