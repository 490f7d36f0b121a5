"""Decides what happens to a request: pass it on, run it under a claim, replay it or refuse it."""

from __future__ import annotations

import asyncio
import hashlib
import io
import re
import threading
import uuid
from collections.abc import AsyncIterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import asynccontextmanager
from functools import partial
from typing import Any

from .._bridge import resolved
from .._gateway import Response, content_length
from ..aio import AsyncClient
from ..client import Client
from ..errors import ConfigurationError, SemelError
from ..fingerprint import Fingerprint
from ..records import MISSING
from .options import Options
from .problems import Problem, unclaimed
from .recorder import Recorder
from .replay import replay
from .request import Request, canonical_path, check_size, parse_key, path_pattern

PREFERRED_WAIT_S_MAX = 30
LABEL_BYTES_MAX = 256
#: Larger bodies are fingerprinted one at a time, which bounds memory, and off the event loop.
INLINE_BYTES_MAX = 16 << 10
#: The time limits of the default client: a caller is waiting, so an outage should be reported soon.
DEADLINE_S, ATTEMPT_S = 5.0, 2.0


class Engine:
    def __init__(self, client: Client | AsyncClient | None, options: Options, *, is_async: bool) -> None:
        if not isinstance(client, AsyncClient):
            client = AsyncClient(client or Client(deadline_s=DEADLINE_S, attempt_s=ATTEMPT_S))
        self.client = client
        self.options = options
        self._is_async = is_async
        required = options.required
        self._required = [path_pattern(path) for path in (["/*"] if required is True else required or [])]
        self._hasher = ThreadPoolExecutor(1, "semel-fingerprint")
        self._lock = threading.Lock()
        self._buffered = 0

    def key(self, request: Request) -> str | None:
        """The request's key, or None if it passes through untouched."""
        if request.method not in self.options.methods:
            return None
        value = request.headers.get(self.options.key_header.lower())
        if value is not None:
            return parse_key(value)
        paths = (request.path, request.path.removeprefix(request.root))
        if any(pattern.fullmatch(canonical_path(path)) for pattern in self._required for path in paths):
            raise Problem("key_missing", f"this request needs the header {self.options.key_header}, such as a UUID")
        return None

    @asynccontextmanager
    async def buffered(self, request: Request, chunks: AsyncIterator[bytes]) -> AsyncIterator[bytes]:
        """The whole body, which counts against `buffer_bytes_max` until the block ends."""
        check_size(content_length(request.headers) or 0, self.options.body_bytes_max)
        body = io.BytesIO()
        try:
            try:
                async for chunk in chunks:
                    check_size(body.tell() + len(chunk), self.options.body_bytes_max)
                    with self._lock:
                        if self._buffered + len(chunk) > self.options.buffer_bytes_max:
                            raise Problem("unavailable", "too many large requests at once (buffer_bytes_max); retry")
                        self._buffered += body.write(chunk)
            except (EOFError, OSError):
                raise Problem("invalid_argument", "the request body was cut off; send the request again") from None
            yield body.getvalue()
        finally:
            with self._lock:
                self._buffered -= body.tell()

    async def admit(self, request: Request, key: str, body: bytes) -> Recorder | Response:
        """A recorder if the application is to run, otherwise the replay. Raises `Problem`."""
        principal = await self._principal(request)
        credentials_count = principal is None and self.options.principal != "shared"
        names = {*self.options.fingerprint_headers, *(request.credential_names() if credentials_count else ())}
        preferred = re.search(r'\bwait\s*=\s*"?([0-9]{1,9})', request.headers.get("prefer", "").lower())
        labels = {
            "method": request.method,
            "path": request.quoted_path,
            "request_id": request.headers.get("x-request-id"),
        }
        client: Any = self.client if self._is_async else self.client.blocking
        try:
            claiming = client.claim(
                request.operation,
                key,
                fingerprint=await self._fingerprint(request, body, names - {self.options.key_header.lower()}),
                principal=principal,
                lease_s=self.options.lease_s,
                wait_s=min(int(preferred[1]), PREFERRED_WAIT_S_MAX) if preferred else self.options.wait_s,
                on_failure=self.options.on_failure,
                resend_for_s=self.options.resend_for_s,
                service=self.options.service,
                keep_request=self.options.keep_request,
                request=request.kept(body, self.options.keep_headers) if self.options.keep_request else MISSING,
                labels={name: re.sub("[^ -~]", "?", text[:LABEL_BYTES_MAX]) for name, text in labels.items() if text},
            )
            once = await resolved(claiming)
            if once.claim is None:
                return replay(once.outcome, request.headers)
            await once.claim._start_unless_retake()
        except SemelError as error:
            raise unclaimed(error, credentials_count) from error
        return Recorder(once.claim, self.options, request.headers)

    async def _principal(self, request: Request) -> str | None:
        caller = await resolved(self.options.principal(request.native)) if callable(self.options.principal) else None
        if caller in (None, "", b""):
            return None
        if isinstance(caller, bool) or not isinstance(caller, (str, bytes, int, uuid.UUID)):
            raise ConfigurationError(f"principal: return a string, number, UUID or None, not {type(caller).__name__}")
        # Hashed, because it may be a credential, and of any length.
        return hashlib.sha256(caller if isinstance(caller, bytes) else str(caller).encode()).hexdigest()

    async def _fingerprint(self, request: Request, body: bytes, names: set[str]) -> Fingerprint:
        compute = partial(request.fingerprint, body, names, self.options.ignore, self.options.body_bytes_max)
        if len(body) <= INLINE_BYTES_MAX and "content-encoding" not in request.headers:
            return compute()
        future = self._hasher.submit(compute)
        return await asyncio.wrap_future(future) if self._is_async else future.result()
