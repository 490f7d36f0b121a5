"""The methods of the asyncio client that work with a key."""

from __future__ import annotations

import uuid
from collections.abc import AsyncIterator, Callable, Iterable
from contextlib import asynccontextmanager
from typing import Any, TypeVar

from .._stored.kept import identify
from .._stored.results import Done
from .._transport.bridge import resolved
from .._values.recovery import check_recovery
from .._values.signatures import check_parameters, refuse_generator
from ..fingerprint import Fingerprint
from ..records import MISSING, record_id
from .answers import replay, replayed_outcome
from .asynchronous import AsyncClaim, AsyncOnce
from .claiming import claim_key
from .decorator import decorator
from .runner import AsyncRunner

F = TypeVar("F", bound=Callable[..., Any])


class AsyncKeys(AsyncRunner):
    """`Client.idempotent` runs `async def` functions with it."""

    async def claim(
        self,
        operation: str,
        key: str,
        *,
        request: Any = MISSING,
        fingerprint: Fingerprint | Iterable[Fingerprint] | None = None,
        ignore: Iterable[str] = (),
        principal: str | None = None,
        tenant: str | None = None,
        keep_request: bool = False,
        **options: Any,
    ) -> AsyncOnce:
        """Claims a key to drive by hand. See `Client.claim` for the options."""
        fingerprints, kept = identify(request, fingerprint, ignore, keep_request)
        name = record_id(operation, key, principal, tenant)
        record, answer, clock = await claim_key(
            self.blocking, self.records, name, fingerprints, kept_request=kept, **options
        )
        if answer.get("answer") == "new":
            return AsyncOnce(AsyncClaim(self, record, answer, clock))
        return AsyncOnce(outcome=replayed_outcome(answer))

    @asynccontextmanager
    async def once(self, operation: str, key: str, **options: Any) -> AsyncIterator[AsyncOnce]:
        """Runs the block's effect at most once. See `Client.once`. Cancelling the block makes the key indeterminate."""
        check_recovery(options)
        once = await self.claim(operation, key, **options)
        if once.claim is None:
            yield once
            return
        await once.claim.start()
        async with once.claim:
            yield once

    async def run(self, operation: str, key: str, handler: Callable[[Any], Any], **options: Any) -> Done:
        """Awaits the handler if the key is new, and records its result. See `Client.run`."""
        refuse_generator(handler)
        check_parameters(handler, "claim")
        check_recovery(options)
        once = await self.claim(operation, key, **options)
        if once.claim is None:
            return replay(once.outcome)
        await once.claim.start()
        async with once.claim as claim:
            return await claim._record(await resolved(handler(claim)))

    def idempotent(
        self,
        operation: str,
        *,
        key: Callable[..., str | int | uuid.UUID],
        request: Callable[..., Any] | None = None,
        **options: Any,
    ) -> Callable[[F], F]:
        """A decorator that runs the function at most once for each key. See `Client.idempotent`."""
        return decorator(self, operation, key, request, options)
