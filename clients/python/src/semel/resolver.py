"""The endpoint that answers "did this happen?" for `semel reconcile` and a proxy route's `resolver_url`."""

from __future__ import annotations

import asyncio
import base64
import contextlib
import hmac
import json
import logging
import re
import sys
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from dataclasses import dataclass, field
from typing import Any

from ._http import gateway
from ._stored.results import result_of
from ._transport.bridge import resolved, run_blocking
from ._transport.settings import read_secret
from ._values.recovery import downstream_uuid
from .errors import ConfigurationError
from .fingerprint import Fingerprint
from .outcome import Outcome
from .records import given, statement

__all__ = ["Question", "Resolver", "Verdict"]

log = logging.getLogger("semel")

QUESTION_BYTES_MAX = 1 << 20
SIGNATURE_TOLERANCE_S = 300


@dataclass(frozen=True)
class Question:
    """An indeterminate record."""

    #: `tenant`, `principal`, `operation` and `key`.
    record: Mapping[str, Any]
    downstream_key: str
    fence: int
    version: int
    fingerprints: tuple[Fingerprint, ...]
    reason: str
    #: RFC 3339.
    since: str
    labels: Mapping[str, str]
    #: The name and data of the owner's last checkpoint.
    checkpoint: tuple[str, bytes] | None
    service: str | None = None
    #: The recovery method that the attempt declared, if any.
    on_failure: str | None = None
    attempt: int = 1
    #: The JSON value that `keep_request` stored, if any.
    request: Any = None
    #: For how much longer the resolver may send the request again. At 0 it must not.
    resend_ms_left: int = 0
    #: Whether a `completed` verdict should have `receipt_fence`.
    wants_receipt_fence: bool = False
    #: For a step: the `record` and the labels of its call or request.
    step_of: Mapping[str, Any] | None = None
    request_labels: Mapping[str, str] = field(default_factory=dict)

    def downstream_uuid(self, step: str | None = None) -> str:
        """What `Claim.downstream_uuid` gave the handler."""
        return downstream_uuid(self.downstream_key, step)

    @classmethod
    def of_wire(cls, wire: Mapping[str, Any]) -> Question:
        """From a resolver request, or the answer of `records.investigate`."""
        checkpoint = wire.get("checkpoint")
        if not isinstance(wire["downstream_key"], str) or not wire["downstream_key"]:
            raise ValueError("downstream_key must be a string")
        return cls(
            record=dict(wire["record"]),
            downstream_key=wire["downstream_key"],
            fence=int(wire["fence"]),
            version=int(wire["version"]),
            fingerprints=tuple(
                Fingerprint(one["scheme"], bytes.fromhex(one["digest"])) for one in wire["fingerprints"]
            ),
            reason=wire.get("reason") or "",
            since=wire.get("since") or "",
            labels=dict(wire.get("labels") or {}),
            checkpoint=(checkpoint["name"], base64.b64decode(checkpoint["data"])) if checkpoint else None,
            service=wire.get("service"),
            on_failure=wire.get("on_failure"),
            attempt=int(wire.get("attempt", 1)),
            request=json.loads(wire["kept_request"]) if wire.get("kept_request") else wire.get("request"),
            resend_ms_left=int(wire.get("resend_ms_left") or 0),
            wants_receipt_fence=wire.get("wants_receipt_fence") is True,
            step_of=dict(wire["step_of"]) if wire.get("step_of") else None,
            request_labels=dict(wire.get("request_labels") or {}),
        )


@dataclass(frozen=True)
class Verdict:
    """What a resolver found. Evidence says how it knows, and goes into the record's history."""

    verdict: str
    evidence: str = ""
    outcome: Outcome | None = None
    #: `receipt` or `adopted_receipt` if `no_effect` rests on a missing receipt.
    basis: str | None = None
    #: The fence in a transaction step's receipt, in decimal, if the question wants it.
    receipt_fence: str | None = None

    def __post_init__(self) -> None:
        if self.verdict != "unknown" and not self.evidence.strip():
            raise ValueError("a verdict needs evidence: say how it is known")

    @classmethod
    def completed(cls, result: Any, evidence: str) -> Verdict:
        """The effect happened. `result` is the value or `Outcome` that the handler would have returned."""
        return cls("completed", evidence, result_of(result).outcome)

    @classmethod
    def no_effect(cls, evidence: str) -> Verdict:
        """The effect did not happen, so the key may run again."""
        return cls("no_effect", evidence)

    @classmethod
    def unknown(cls) -> Verdict:
        """Not known yet. Semel asks again later."""
        return cls("unknown")

    def to_wire(self) -> dict[str, Any]:
        """As the resolver protocol's response."""
        outcome = given(**self.outcome.to_wire()) if self.outcome else None
        return given(
            verdict=self.verdict,
            evidence=statement(self.evidence) or None,
            outcome=outcome,
            basis=self.basis,
            receipt_fence=self.receipt_fence,
        )


class Resolver:
    """Serves a function from `Question` to `Verdict`. The object is an ASGI application; `wsgi` is a WSGI one.

    `secret`, or `@file`, verifies the request's Standard Webhooks signature. Verdicts reveal outcomes, so pass None
    only if nothing but Semel can reach the endpoint. If the function raises, the key stays indeterminate.
    """

    def __init__(self, function: Callable[[Question], Verdict | Awaitable[Verdict]], *, secret: str | None) -> None:
        self._function = function
        self._key = None if secret is None else _signing_key(read_secret("secret", secret))

    def handle(self, body: bytes, headers: Mapping[str, str]) -> tuple[int, bytes]:
        """The status and JSON body of the response to a request, for any web framework."""
        return run_blocking(self._handle(body, headers, self._function))

    async def handle_async(self, body: bytes, headers: Mapping[str, str]) -> tuple[int, bytes]:
        """Like `handle`. A blocking function runs in a worker thread."""

        async def ask(question: Question) -> Verdict:
            answer = await asyncio.to_thread(self._function, question)
            return await resolved(answer)

        return await self._handle(body, headers, ask)

    def wsgi(self, environ: dict[str, Any], start_response: Callable[..., Any]) -> list[bytes]:
        """The WSGI application."""
        body = run_blocking(_read(gateway.wsgi_body(environ)))
        return _response(*self.handle(body, gateway.wsgi_headers(environ))).to_wsgi(start_response)

    async def __call__(self, scope: gateway.Message, receive: gateway.Receive, send: gateway.Send) -> None:
        if scope["type"] == "http":
            body = await _read(gateway.asgi_body(receive))
            await _response(*await self.handle_async(body, gateway.asgi_headers(scope))).to_asgi(send)

    def main(self) -> None:
        """Answers one question on stdin and stdout, for `semel reconcile --exec`."""
        question = Question.of_wire(json.loads(sys.stdin.buffer.read(QUESTION_BYTES_MAX)))
        with contextlib.redirect_stdout(sys.stderr):
            answer = self._function(question)
            verdict: Verdict = asyncio.run(resolved(answer))
        print(json.dumps(verdict.to_wire()))

    async def _handle(
        self, body: bytes, headers: Mapping[str, str], ask: Callable[[Question], Any]
    ) -> tuple[int, bytes]:
        if len(body) > QUESTION_BYTES_MAX:
            return _error(413, f"the request is larger than {QUESTION_BYTES_MAX} bytes")
        if self._key is not None and not _is_signed(self._key, body, gateway.joined(headers.items())):
            return _error(401, "missing, wrong or outdated webhook-signature; check the secret and the clocks")
        try:
            question = Question.of_wire(json.loads(body))
        except ValueError, LookupError, TypeError, AttributeError, OverflowError, RecursionError:
            return _error(400, "the body is not a resolver request from Semel")
        try:
            verdict = await resolved(ask(question))
            if not isinstance(verdict, Verdict):
                raise TypeError(f"a resolver must return a Verdict, not {type(verdict).__name__}")
            return 200, json.dumps(verdict.to_wire()).encode()
        except Exception:
            log.exception("the resolver failed for %r", question.downstream_key)
            return _error(500, "the resolver failed; see the application's log")


def _signing_key(secret: str) -> bytes:
    key = secret.encode()
    if secret.startswith("whsec_"):
        text = secret.removeprefix("whsec_").strip()
        try:
            key = base64.b64decode(text + "=" * (-len(text) % 4), validate=True)
        except ValueError:
            raise ConfigurationError("secret: the text after whsec_ must be base64") from None
    if not key:
        raise ConfigurationError("secret: it is empty; pass None to accept unsigned requests")
    return key


def _is_signed(key: bytes, body: bytes, headers: Mapping[str, str]) -> bool:
    timestamp = headers.get("webhook-timestamp", "")
    if not re.fullmatch(r"[0-9]{1,12}", timestamp) or abs(time.time() - int(timestamp)) > SIGNATURE_TOLERANCE_S:
        return False
    signed = f"{headers.get('webhook-id', '')}.{timestamp}.".encode(errors="replace") + body
    expected = b"v1," + base64.b64encode(hmac.digest(key, signed, "sha256"))
    offered = headers.get("webhook-signature", "").encode(errors="replace").split()
    return any(hmac.compare_digest(expected, signature) for signature in offered)


async def _read(chunks: AsyncIterator[bytes]) -> bytes:
    body = bytearray()
    with contextlib.suppress(EOFError):  # A truncated body fails the checks that follow.
        async for chunk in chunks:
            body += chunk
            if len(body) > QUESTION_BYTES_MAX:
                break
    return bytes(body)


def _error(status: int, message: str) -> tuple[int, bytes]:
    return status, json.dumps({"error": message}).encode()


def _response(status: int, body: bytes) -> gateway.Response:
    return gateway.Response(status, [("content-type", "application/json")], body)
