"""The methods of the asyncio client that work with a key. Each loads its implementation on first use."""

from __future__ import annotations

import uuid
from collections.abc import AsyncIterator, Callable, Iterable, Sequence
from contextlib import asynccontextmanager
from typing import TYPE_CHECKING, Any, TypeVar

from .._claims import finishing
from .._durable.steps import AsyncSteps
from .._stored.message_keys import MessageId
from .._stored.results import Done
from .._transport.bridge import resolved
from .._values.recovery import check_recovery
from .._values.signatures import refuse_generator
from ..fingerprint import Fingerprint
from ..records import MISSING, record_id
from .answers import replayed_outcome
from .runner import AsyncRunner

if TYPE_CHECKING:
    from .._claims.status import KeyStatus
    from .asynchronous import AsyncOnce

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
        from .._stored.kept import identify
        from .asynchronous import AsyncClaim, AsyncOnce

        fingerprints, kept = identify(request, fingerprint, ignore, keep_request)
        completions = options.pop("_completions", None)
        record, answer, sent_at = await self.blocking._claim(
            self.records, record_id(operation, key, principal, tenant), fingerprints, kept_request=kept, **options
        )
        if answer.get("answer") == "new":
            claim = AsyncClaim(self, record, answer, sent_at)
            claim._completions = claim._completions or completions
            return AsyncOnce(claim)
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
        from .._legacy.steps import in_steps, replay

        refuse_generator(handler)
        handler = in_steps(AsyncSteps, handler, options)
        check_recovery(options)
        once = await self.claim(operation, key, **options)
        if once.claim is None:
            return replay(once.outcome, options)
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
        from .decorator import decorator

        return decorator(self, operation, key, request, options)

    async def finish(
        self,
        operation: str,
        function: Callable[[finishing.Abandoned, AsyncSteps], Any],
        *,
        older_than_s: float = finishing.OLDER_THAN_S,
    ) -> int:
        """Finishes the requests with steps that nobody has retried. See `Client.finish`."""
        from .._legacy.finishing import finish

        return await finish(self, self.blocking, AsyncSteps, operation, function, older_than_s)

    async def status(
        self,
        operation: str,
        key: MessageId,
        *,
        principal: object = None,
        tenant: object = None,
        formerly: Sequence[str] = (),
    ) -> KeyStatus:
        """Tells what has become of a key, without running it. See `Client.status`."""
        from .._http.key_status import ask

        return await ask(self.records, "key-status", operation, key, principal, tenant, formerly)

    async def cancel(
        self,
        operation: str,
        key: MessageId,
        *,
        principal: object = None,
        tenant: object = None,
        formerly: Sequence[str] = (),
        reason: str | None = None,
    ) -> KeyStatus:
        """Cancels a key. It has succeeded only if the answer's `state` is `cancelled`. See `Client.cancel`."""
        from .._http.key_status import ask

        return await ask(self.records, "cancel", operation, key, principal, tenant, formerly, reason)
