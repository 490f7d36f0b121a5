"""Runs a message's handler at most once and says what to tell the broker."""

from __future__ import annotations

import enum
import inspect
import logging
from collections.abc import Callable
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

from ._stored.message_keys import MessageId, message_key
from ._stored.results import Done
from ._transport.bridge import resolved
from ._values.signatures import check_parameters, check_plain, refuse_generator
from .aio import AsyncClient
from .client import Client
from .errors import ConfigurationError, Conflict, Declined, Expired, Indeterminate, NotStored, RefusedAtLast, SemelError
from .fingerprint import FingerprintError

if TYPE_CHECKING:
    from .receipts import AsyncReceipts, Receipts

__all__ = ["Action", "Decision", "consume", "consume_async"]

log = logging.getLogger("semel")

RETRY_DELAY_S_MIN = 1.0


class Action(str, enum.Enum):
    """What to do with a message."""

    ACK = "ack"
    RETRY = "retry"
    DEAD_LETTER = "dead_letter"


@dataclass(frozen=True)
class Decision:
    """The action for one delivery, with the result or error that led to it."""

    action: Action
    #: For `RETRY`: how long the broker should wait before it delivers the message again.
    delay_s: float = 0.0
    done: Done | None = None
    error: Exception | None = None


def consume(
    client: Client | Receipts[Any],
    operation: str,
    key: MessageId,
    handler: Callable[..., Any],
    *,
    dead_letter_indeterminate: bool = False,
    **options: Any,
) -> Decision:
    """Calls `client.run` and maps its result or error to a decision. Only wrong arguments raise.

    A failure that `on_failure` lets run again is always retried. A key that the store holds is retried until a resolver
    settles it, unless `dead_letter_indeterminate` is set.

    A message is acknowledged if its handler has completed, even if the result has expired or was not stored, or if its
    key was cancelled. It is dead-lettered if the key was used for another message, if the key or request is invalid or
    too large to keep, or if `first_sent_at` is older than the evidence window. Inside a transaction, act on the
    decision only after the commit.
    """
    check_plain(handler)
    if inspect.iscoroutinefunction(client.run):
        raise ConfigurationError("use consume_async with an async client")
    check_parameters(handler, *_parameters(client))
    entered = False

    def handle(*args: Any) -> Any:
        nonlocal entered
        entered = True
        return handler(*args)

    try:
        return Decision(Action.ACK, done=client.run(operation, message_key(key), handle, **options))
    except Exception as error:
        return _decide(error, entered, dead_letter_indeterminate)


async def consume_async(
    client: AsyncClient | AsyncReceipts[Any],
    operation: str,
    key: MessageId,
    handler: Callable[..., Any],
    *,
    dead_letter_indeterminate: bool = False,
    **options: Any,
) -> Decision:
    """`consume` for asyncio."""
    refuse_generator(handler)
    if not inspect.iscoroutinefunction(client.run):
        raise ConfigurationError("consume_async needs an AsyncClient or AsyncReceipts")
    check_parameters(handler, *_parameters(client))
    entered = False

    async def handle(*args: Any) -> Any:
        nonlocal entered
        entered = True
        return await resolved(handler(*args))

    try:
        return Decision(Action.ACK, done=await client.run(operation, message_key(key), handle, **options))
    except Exception as error:
        return _decide(error, entered, dead_letter_indeterminate)


def _parameters(client: object) -> tuple[str, ...]:
    return ("connection", "claim") if hasattr(client, "create_table") else ("claim",)


def _decide(error: Exception, entered: bool, dead_letter_indeterminate: bool) -> Decision:
    if entered:
        # The error may come from a nested call, so its type says nothing about this key. The next delivery will.
        log.warning("a message failed and will be delivered again", exc_info=error)
        return Decision(Action.RETRY, RETRY_DELAY_S_MIN, error=error)
    if isinstance(error.refusal if isinstance(error, RefusedAtLast) else error, (ConfigurationError, TypeError)):
        raise error
    if isinstance(error, (NotStored, Declined)) or (isinstance(error, Expired) and error.reason != "too_old"):
        return Decision(Action.ACK, error=error)
    if (
        isinstance(error, (Conflict, Expired, FingerprintError, UnicodeError))
        or (isinstance(error, SemelError) and error.code in ("invalid_argument", "request_too_large"))
        or (isinstance(error, Indeterminate) and dead_letter_indeterminate and error.answer.get("next") != "retry")
    ):
        return Decision(Action.DEAD_LETTER, error=error)
    delay_ms = error.retry_after_ms if isinstance(error, SemelError) else None
    return Decision(Action.RETRY, max(RETRY_DELAY_S_MIN, (delay_ms or 0) / 1000), error=error)
