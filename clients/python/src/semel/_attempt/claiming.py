"""Sends a claim, and withdraws it if nobody learns the answer."""

from __future__ import annotations

import functools
import uuid
from collections.abc import Awaitable, Callable, Mapping, Sequence
from typing import Any

from .._stored.fingerprints import before_added_fields
from .._stored.results import NOT_STORED
from .._transport.bridge import resolved
from .._transport.telemetry import code_of
from .._transport.tries import Tries
from .._values.former import former_identities, with_former_request
from .._values.recovery import check_recovery
from ..fingerprint import Fingerprint
from ..records import Answer, Commands, prints
from .driver import Clock
from .proof import Granted
from .reports import name_of
from .runner import ClaimSession
from .withdrawal import Withdrawal


async def send_claim(
    client: ClaimSession, records: Commands[Any], body: Answer, wait_ms: int, is_answered: Callable[[], bool] = bool
) -> Answer:
    """`is_answered` says whether a copy of this claim has had its answer, whose grant may be in use."""
    tries = Tries()
    try:
        answer = await records._claim(body, wait_ms, tries)
    except BaseException:
        # The caller of a durable function gets `Pending`, so its claim stays for a worker.
        is_call = body.get("durable") and not body.get("resumes")
        if tries.in_doubt and not is_call and not is_answered():
            client._reports.add(Withdrawal(name_of(body["record"]), "release", body, client._telemetry.trace()))
        raise
    return Granted(answer, body) if "proof" in answer else answer


async def claim_key(
    client: ClaimSession,
    records: Commands[Any],
    record: Mapping[str, Any],
    fingerprints: Sequence[Fingerprint],
    identities: Sequence[Mapping[str, Any]] = (),
    /,
    *,
    lease_s: float | None = None,
    wait_s: float = 0.0,
    begun: bool = False,
    _follows_answer: bool = False,
    _in_full: Callable[[], Awaitable[Sequence[Mapping[str, Any]]]] | None = None,
    **options: Any,
) -> tuple[Answer, Answer, Clock]:
    """Claims a key for an attempt without steps. Returns the record's full id, the answer and the attempt's clock.

    With `_follows_answer`, the store may grant a record that has reserved this name.
    `_in_full` gives the identities with the fingerprints that they lack, if the answer may depend on those.
    """
    check_recovery(options, allow_receipt=True)
    named = client.named(record)
    if type(named.get("key")) is int or isinstance(named.get("key"), uuid.UUID):
        named["key"] = str(named["key"])
    renamed = former_identities(named, options.get("formerly"), options.pop("reserve_former", True))
    options.update(fingerprints=fingerprints, formerly=[*identities, *renamed], _follows_answer=_follows_answer)
    options.update(lease_ms=None if lease_s is None else int(lease_s * 1000), wait_ms=int(wait_s * 1000))
    options.update(staged=not begun, _send=functools.partial(send_claim, client, records))
    clock = Clock()
    try:
        answer = await resolved(records.claim(named, **options))
        if answer.get("answer") == "conflict" and (former := before_added_fields(fingerprints)):
            # Only now, so that other claims don't pay for the lookup.
            options["formerly"] = [*identities, *with_former_request(named, renamed, prints(former))]
            answer = await resolved(records.claim(named, **options))
        elif _in_full and answer.get("answer") in ("conflict", "expired"):
            # A cancellation answers `expired` for a record that doesn't match.
            options["formerly"] = [*await _in_full(), *renamed]
            answer = await resolved(records.claim(named, **options))
    except TypeError, ValueError:  # Bad arguments: nothing was sent.
        raise
    except BaseException as error:
        client._telemetry.emit("run", "run", named.get("operation"), code_of(error), clock.started_at)
        raise
    if answer.get("answer") != "new":
        client._telemetry.emit("run", "run", named.get("operation"), event_result(answer), clock.started_at)
    elif answer.get("recovering") and not begun:
        answer["phase"] = "staged"  # The record is begun, but this attempt's `begin` must check the resend window.
    return named, answer, clock


def event_result(answer: Answer) -> str:
    """The result in the `run` event of a claim that was not granted."""
    if answer.get("answer") != "completed":
        return str(answer.get("answer"))
    headers = (answer.get("outcome") or {}).get("headers") or {}
    return "not_stored" if answer.get("not_stored") or NOT_STORED in headers else "replayed"
