"""Decides what happens to a request: pass it on, run it under a claim, replay it or refuse it."""

from __future__ import annotations

import asyncio
import contextlib
import inspect
import io
import logging
import threading
import time
from collections.abc import AsyncIterator, Callable
from concurrent.futures import ThreadPoolExecutor
from datetime import datetime
from typing import Any, NamedTuple, TypeVar

from .._attempt import orm_writes as writes
from .._attempt.asynchronous import AsyncClaim
from .._attempt.claiming import claim_key
from .._attempt.owner import Owner
from .._attempt.runner import AsyncRunner
from .._stored.former_requests import has_only_scheme1
from .._stored.users import id_of
from .._transport.bridge import resolved
from .._transport.telemetry import continuing
from .._values import rules
from ..claim import Claim
from ..errors import ConfigurationError, Expired, Refused, SemelError
from ..fingerprint import Fingerprint
from ..outcome import Outcome
from ..records import Answer, Commands, given, prints, record_id
from .contract import answers, callers, claims, keys, message, paths, problems, redirects
from .contract.credentials import credentials
from .contract.encoding import Body, codings, read_body
from .contract.form_tokens import without_tokens
from .contract.identity import (
    Former,
    Identity,
    Name,
    Resolved,
    Stored,
    binds_credentials,
    identify,
    looked_up,
)
from .contract.operations import principal_text
from .contract.options import OptionError
from .contract.problems import Problem
from .gateway import Response, content_length
from .incoming import Incoming
from .options import NO_USER, Options
from .promise import ReceiptPromise
from .recorder import Recorder

T = TypeVar("T")

log = logging.getLogger("semel")

#: Larger or compressed bodies are parsed one at a time, which bounds memory, and off the event loop.
INLINE_BYTES_MAX = 16 << 10


class Identified(NamedTuple):
    """A request whose record is known. Claiming it runs none of the application's code."""

    key: str
    scope: Resolved
    identities: list[Identity]
    kept: str | None
    body: bytes


class Engine:
    """An adapter calls `applies`, `buffered` and `admit`, and answers a `Problem` with `refuse`."""

    def __init__(
        self,
        client: AsyncRunner,
        options: Options,
        *,
        is_async: bool,
        in_thread: Callable[..., Any] | None = None,
    ) -> None:
        """`in_thread(function, request)` keeps the plain functions among the options off the event loop."""
        self._in_thread = in_thread
        self._options = options
        self.settings = self._options.settings
        self.client = client
        self._records: Commands[Any] = self.client.records if is_async else self.client.blocking.records
        self._is_async = is_async
        self._parser = ThreadPoolExecutor(1, "semel-fingerprint")
        self._parsing = threading.Lock()
        self._lock = threading.Lock()
        self._buffered = 0
        self._promise = ReceiptPromise() if self.settings.on_failure == "receipt" else None

    def applies(self, incoming: Incoming) -> bool:
        """Whether the request has a key, or may have one in its body. Any other passes untouched."""
        if not self.settings.takes_header(incoming.decoded.method):
            return False
        return keys.needs_body(self.settings, incoming.sent) or self._key(incoming) is not None

    def refuse(self, request: message.Request, problem: Problem) -> Response:
        # Otherwise the request had a claim, which has counted it.
        if problem.effect == "none" and problem.code.name != rules.PROBLEM_CANCELLED.code:
            operation = self.settings.operation if isinstance(self.settings.operation, str) else None
            self.client.blocking._telemetry.emit("run", "run", operation, problem.code.name, time.monotonic())
        return _sendable(answers.refuse(self.settings, request, problem))

    @contextlib.asynccontextmanager
    async def buffered(self, incoming: Incoming, chunks: AsyncIterator[bytes]) -> AsyncIterator[bytes]:
        """The whole body, which counts against `buffer_bytes_max` until the block ends."""
        self._check_size(content_length(incoming.decoded.headers) or 0)
        body = io.BytesIO()
        try:
            try:
                async for chunk in chunks:
                    self._check_size(body.tell() + len(chunk))
                    with self._lock:
                        if self._buffered + len(chunk) > self.settings.buffer_bytes_max:
                            raise Problem(rules.PROBLEM_BUFFER_FULL)
                        self._buffered += body.write(chunk)
            except EOFError, OSError:
                raise Problem(rules.PROBLEM_BODY_INCOMPLETE) from None
            with continuing(incoming.decoded.headers):
                yield body.getvalue()
        finally:
            with self._lock:
                self._buffered -= body.tell()

    async def before_authentication(self, incoming: Incoming) -> None:
        """Lets `admit` find the record that the same request made when the key was claimed before authentication."""
        if self.settings.upgrade != "done" and callable(principal := self.settings.principal):
            incoming.outer_principal = b""
            with contextlib.suppress(Exception):  # The function may need what authentication provides.
                incoming.outer_principal = principal_text(await self._call(principal, incoming))

    async def admit(self, incoming: Incoming, body: bytes) -> Recorder | Response | None:
        """The response to send, or a recorder for the application's. None if there is nothing to record."""
        identified = await self.identify(incoming, body)
        return identified and await self.claim(incoming, identified)

    async def identify(self, incoming: Incoming, body: bytes) -> Identified | None:
        settings, request = self.settings, incoming.sent
        if keys.needs_body(settings, request):
            key = await self._parse(request, body, lambda read: self._key(incoming, read))
        else:
            key = self._key(incoming)
        if key is None:
            return None
        if request.peer and "remote-user" in settings.fingerprint_headers:
            # Since release 0.2.0, this name also stands for REMOTE_USER.
            request.headers.by_name.setdefault("remote-user", []).append(request.peer[0][1].encode())
        scope = await self._resolve(incoming)
        if self._options.needs_user and not scope.principal:
            raise OptionError("principal", NO_USER)
        found = await self._identities(request, body, lambda read: self._identify(incoming, read, key, scope))
        return Identified(key, scope, found, claims.kept_request(settings, request, body, scope), body)

    async def claim(self, incoming: Incoming, identified: Identified) -> Recorder | Response | None:
        settings, request, key, scope = self.settings, incoming.sent, identified.key, identified.scope
        try:
            is_taken = await self._ran_as_another_user(incoming, key, scope)
            found = problems.Answer("conflict") if is_taken else await self._claim_or_follow(incoming, identified)
        except SemelError as error:
            found = _failure(error)
        if isinstance(found, problems.Answer):
            return _sendable(answers.respond(settings, request, scope, found))
        if found._is_nested and incoming.enclosing:
            return None
        if self._promise:
            if found.recovering and self._promise.is_broken:
                await found._give_up("no_effect", "the handler was never started: its route writes without a receipt")
                after_ms = rules.DEFAULT_INDETERMINATE_RETRY_AFTER_MS
                problem = Problem(rules.PROBLEM_RECEIPT_MISSING, retry_after_ms=after_ms, needs_operator=True)
                return self.refuse(request, problem)
            writes.hook()
        incoming.grant(found)
        is_guest = callers.is_guest(settings, scope)
        return Recorder(found, settings, request, incoming.commits, self._promise, is_guest=is_guest)

    async def _call(self, function: Callable[[Any], Any], incoming: Incoming) -> Any:
        if self._in_thread is None or inspect.iscoroutinefunction(function):
            return await resolved(function(incoming.native))
        return await resolved(await self._in_thread(function, incoming.native))

    def _check_size(self, size: int) -> None:
        if size > self.settings.body_bytes_max:
            raise Problem(rules.PROBLEM_BODY_TOO_LARGE, self.settings.body_bytes_max)

    def _key(self, incoming: Incoming, body: Body | None = None) -> str | None:
        return keys.find(self._options.at(incoming.decoded.path, incoming.decoded.root), incoming.sent, body)

    async def _parse(self, request: message.Request, body: bytes, function: Callable[[Body], T]) -> T:
        """Calls `function` with the decompressed body, which exists only during that call."""

        def call() -> T:
            return function(read_body(request.headers, body, self.settings.body_bytes_max))

        if len(body) <= INLINE_BYTES_MAX and not codings(request.headers):
            return call()
        if self._is_async:
            return await asyncio.wrap_future(self._parser.submit(call))
        with self._parsing:
            return call()

    async def _identities(
        self, request: message.Request, body: bytes, of: Callable[[Body], Identity]
    ) -> list[Identity]:
        return await self._parse(request, body, lambda read: without_tokens(request.headers, read, of))

    async def _resolve(self, incoming: Incoming) -> Resolved:
        values = {}
        for name in Resolved._fields:
            option = getattr(self.settings, name)
            value = await self._call(option, incoming) if callable(option) else option
            if name == "principal" and hasattr(value, "is_authenticated"):
                value = id_of(value)  # The framework's user keeps the name that it has by default.
            try:
                values[name] = principal_text(value)
            except OptionError as error:
                raise OptionError(name, error.reason) from None
        operation, tenant = (values[name].decode(errors="backslashreplace") for name in ("operation", "tenant"))
        return Resolved(operation, tenant, values["principal"])

    def _identify(self, incoming: Incoming, body: Body, key: str, scope: Resolved) -> Identity:
        settings, request = self.settings, incoming.sent
        identity = identify(settings, request, body, key, scope, self._stored(incoming, body.raw, key, scope))
        identity = callers.bind(settings, request, scope, identity)
        if incoming.outer_principal != b"" or not scope.principal or settings.upgrade == "done":
            return identity
        # Middleware that claimed before authentication knew this user only by credentials. `bind` puts that name last.
        *formerly, unknown = identity.formerly
        fingerprint = identity.fingerprint_with(credentials(settings, request))
        digests = [fingerprint, callers.bound_to_guest(fingerprint)] if identity.bound else [fingerprint]
        [released] = self._stored(incoming, body.raw, key, scope._replace(principal=None))
        return identity._replace(formerly=[*formerly, unknown._replace(fingerprints=digests), looked_up(released)])

    async def _ran_as_another_user(self, incoming: Incoming, key: str, scope: Resolved) -> bool:
        """Whether release 0.2.0 recorded the key under the session's user, who is not the one that the view found.

        That record may be either user's, so it is not listed as a former identity, which would replay it.
        """
        if not incoming.outer_principal or incoming.outer_principal == scope.principal:
            return False
        name = Name(*incoming.decoded.name(incoming.outer_principal, key))
        return has_only_scheme1(await self._get(name, scope.tenant or None))

    async def _get(self, name: Name, tenant: str | None) -> Answer:
        """The record without its outcome, or nothing."""
        body = {"record": self.client.blocking.named(record_id(name.operation, name.key, name.principal, tenant))}
        try:
            record: Answer = await resolved(self._records._call_for_claim("/v1/get", body))
        except SemelError as error:
            if error.code != "not_found":
                raise
            return {}
        return record

    def _stored(self, incoming: Incoming, body: bytes, key: str, scope: Resolved) -> list[Stored]:
        settings, old = self.settings, incoming.decoded
        if settings.upgrade == "done":
            return []

        def fingerprint() -> Fingerprint:
            named = old.credential_names() if binds_credentials(settings, scope) else ()
            names = {*settings.fingerprint_headers, *named} - set(settings.key_headers)
            return old.fingerprint(body, names, settings.fingerprint_without, settings.body_bytes_max)

        return [Stored(Name(*old.name(principal_text(scope.principal), key)), deferred=fingerprint)]

    async def _claim_or_follow(self, incoming: Incoming, identified: Identified) -> Owner | problems.Answer:
        """Claims the key. After a conflict, looks whether the client has only followed a redirect."""
        settings, request, (key, scope, identities, _, body) = self.settings, incoming.sent, identified

        async def claim_at(path: bytes) -> Owner | problems.Answer:
            moved = request._replace(path=path)
            found = await self._identities(
                moved,
                body,
                lambda read: callers.bind(settings, moved, scope, identify(settings, moved, read, key, scope)),
            )
            return await self._claim(incoming, moved, found, identified)

        answer = await self._claim(incoming, request, identities, identified)
        for _ in range(rules.LIMIT_REDIRECTS):
            if not _is_conflict(answer):
                break
            record = await self._get(identities[0].name._replace(key=key), identities[0].tenant)
            first = (record.get("labels") or {}).get("path", "").encode()
            relation = redirects.relation(request, first) if first else None
            if relation == "slashes":
                return await claim_at(first)
            if not (relation and scope.operation and record.get("state") == "completed"):
                break
            if not isinstance(earlier := await claim_at(first), problems.Answer):
                return earlier
            if (target := redirects.target(earlier.outcome, first)) is None:
                break
            key = redirects.next_key(key)
            if target == paths.fold(request.path):
                answer = await claim_at(request.path)
        return answer

    async def _claim(
        self, incoming: Incoming, request: message.Request, identities: list[Identity], identified: Identified
    ) -> Owner | problems.Answer:
        for identity in identities:
            if not _is_conflict(answer := await self._claim_as(incoming, request, identity, identified)):
                break
        return answer

    async def _claim_as(
        self, incoming: Incoming, request: message.Request, identity: Identity, identified: Identified
    ) -> Owner | problems.Answer:
        settings, client, name = self.settings, self.client.blocking, identity.name
        within = incoming.enclosing._attempt_id if incoming.enclosing else claims.within(request)

        async def in_full() -> list[Answer]:
            def formerly(_: Body) -> list[Former]:
                return [
                    one._replace(fingerprints=[one.deferred()]) if one.deferred else one for one in identity.formerly
                ]

            return [_to_wire(one, client.principal) for one in await self._parse(request, identified.body, formerly)]

        record, answer, clock = await claim_key(
            client,
            self._records,
            record_id(name.operation, name.key, name.principal, identity.tenant),
            [identity.bound or identity.fingerprint],
            [_to_wire(former, client.principal) for former in identity.formerly],
            begun=True,
            _follows_answer=True,
            _in_full=in_full if any(former.deferred for former in identity.formerly) else None,
            _is_hashed=settings.hash_principal and bool(name.principal),
            within=within,
            first_sent_at=claims.first_sent_at(request),
            labels=claims.labels(request),
            wait_s=claims.wait_ms(settings, request) / 1000,
            lease_s=settings.lease_s,
            replay_s=settings.replay_s,
            evidence_s=settings.evidence_s,
            on_failure=settings.on_failure,
            resend_for_s=settings.resend_for_s,
            service=settings.service,
            kept_request=identified.kept,
        )
        if answer.get("answer") != "new":
            return _from_wire(answer)
        grant = (record, answer, clock)
        claim = AsyncClaim(self.client, *grant) if self._is_async else Claim(client, *grant)
        claim._attempt_id = within if claim._is_nested else answer.get("attempt_id")
        claim._receipt_fingerprint = identity.fingerprint
        await claim._start()
        return claim


def _is_conflict(answer: Owner | problems.Answer) -> bool:
    return isinstance(answer, problems.Answer) and answer.kind == "conflict"


def _sendable(response: message.Response) -> Response:
    return Response(response.status, list(response.headers.items()), response.body)


def _to_wire(former: Former, default_principal: str | None) -> Answer:
    return given(
        operation=former.name.operation,
        principal=former.name.principal or default_principal,
        key=former.name.key,
        fingerprints=prints(former.fingerprints),
        reserve=former.reserve,
        keep_fingerprints=former.keep_fingerprints,
        shared=former.shared,
        optional=former.optional,
        window_s=former.window_s,
    )


def _from_wire(answer: Answer) -> problems.Answer:
    kind, outcome, age_s = str(answer.get("answer")), None, 0.0
    if kind == "completed" and answer.get("outcome") and not answer.get("not_stored"):
        outcome = Outcome.of_wire(answer["outcome"], answer.get("stale") is True, answer.get("completed_at"))
    if since := answer.get("since"):
        age_s = time.time() - datetime.fromisoformat(since).timestamp()
    reason = answer.get("held" if kind == "indeterminate" else "reason") or ""
    step = (answer.get("step") or {}).get("operation", "")
    return problems.Answer(kind, outcome, reason, answer.get("retry_after_ms"), int(age_s * 1000), step)


def _failure(error: SemelError) -> problems.Answer:
    if isinstance(error, Expired):
        return problems.Answer("expired", reason=error.reason)
    kind, detail = (error.code, error.detail) if isinstance(error, Refused) else ("unavailable", "")
    if isinstance(error, Refused) and isinstance(error, ConfigurationError):
        kind = "setting_refused"
    if kind not in problems.CALLER_ERRORS:
        log.error("refused a request because its key could not be claimed: %s", error)
    return problems.Answer(kind, reason=detail, retry_after_ms=error.retry_after_ms)
