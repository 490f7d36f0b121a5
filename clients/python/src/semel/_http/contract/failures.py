"""Turns the error of a call into an HTTP response or a gRPC status. conformance/http/vectors/durable.json pins both."""

from __future__ import annotations

import contextlib
import json
import logging
import math
from collections.abc import Iterable, Iterator
from typing import NamedTuple, Protocol

from ..._values import rules
from ...errors import NONE, ConfigurationError, Declined, Expired, NoEffect, NotOwned, Pending, SemelError, _InvalidCall
from ...outcome import Outcome
from .message import Headers
from .pages import page, wants_page

log = logging.getLogger("semel")

_ANSWERS = {one.name: one for one in rules.CALL_ANSWERS}
_LEVELS = {"error": logging.ERROR, "warning": logging.WARNING}
_ANSWERABLE = "_semel_answerable"
_OF_RESULT = "_semel_of_result"


class _RequestHeaders(Protocol):
    def items(self) -> Iterable[tuple[str, str]]: ...


class HttpAnswer(NamedTuple):
    status: int
    headers: dict[str, str]
    body: bytes


class GrpcStatus(NamedTuple):
    code: int
    message: str


def http_answer(
    error: SemelError, *, request_headers: _RequestHeaders | None = None, allow_202: bool = False
) -> HttpAnswer:
    """The response for an error of a durable function. It shows the error's `data`, and none of its text.

    So it logs a failure that gets a 5xx. The body is JSON, or an HTML page if `request_headers`, such as your
    framework's `request.headers`, show that a browser has submitted a form.

    With `allow_202`, a `Pending` call gets 202 if the store has promised that it goes on. Pass that only if the route's
    callers know that a 202 is no success, and neither middleware nor the proxy protects the route. They would hold its
    key.
    """
    answer = _logged_answer(error)
    headers = {"cache-control": "no-store", "content-type": "application/problem+json"}
    headers.update(dict.fromkeys(rules.HEADER_SHOULD_RETRY, json.dumps(answer.retryable)))
    if allow_202 and isinstance(error, Pending) and error.accepted and answer.state in rules.CALL_ACCEPTED_STATES:
        answer = answer._replace(status=rules.CALL_ACCEPTED_STATUS, code=rules.CALL_ACCEPTED_CODE)
        # A page on another origin that can't read Semel-Effect would take this for a success.
        headers["access-control-expose-headers"] = rules.CALL_ACCEPTED_EXPOSED
    document: dict[str, object] = {"type": answer.type_uri, "title": answer.title, "status": answer.status}
    if isinstance(error, Declined):
        # No Semel-Error header: this is an outcome, which middleware or a proxy in front should record.
        document.update(code=answer.code, retryable=False, data=error.data)
    else:
        headers[rules.HEADER_ERROR] = answer.code
        if answer.retryable:
            headers["retry-after"] = str(math.ceil((error.retry_after_ms or rules.DEFAULT_RETRY_AFTER_MS) / 1000))
        if answer.effect != NONE:
            headers[rules.HEADER_EFFECT] = answer.effect
        document.update(detail=answer.detail, code=answer.code, retryable=answer.retryable, effect=answer.effect)
    if request_headers is not None and wants_page(Headers(request_headers.items())):
        headers["content-type"] = rules.PAGE_TYPE
        detail = _reason_shown(error, answer.title) if isinstance(error, Declined) else answer.detail
        body = page(answer.code, detail, retryable=answer.retryable, effect=answer.effect)
        return HttpAnswer(answer.status, headers, body)
    if answer.state:
        document["state"] = answer.state
    if isinstance(error, Pending) and error.data is not None:
        document["data"] = error.data
    return HttpAnswer(answer.status, headers, _json(document).encode())


def grpc_status(error: SemelError) -> GrpcStatus:
    """The number of a gRPC status code, and a message. Only `Declined` is FAILED_PRECONDITION.

    Its data is `null` if it would take over 7.5 KiB. A gRPC client may turn over 8 KiB of trailers into
    RESOURCE_EXHAUSTED, which looks like a reason to retry.
    """
    answer = _logged_answer(error)
    text = answer.detail
    if isinstance(error, Declined):
        text = _json(error.data)
        text = text if len(text.replace("%", "%25")) <= rules.CALL_GRPC_DATA_BYTES_MAX else "null"
    return GrpcStatus(answer.grpc, f"{answer.code}: {text}")


@contextlib.contextmanager
def answerable() -> Iterator[None]:
    """Lets the adapters answer an error of the block. A programming error is left to the framework, which logs it."""
    try:
        yield
    except SemelError as error:
        vars(error)[_ANSWERABLE] = _name_of(error) not in ("misconfigured", "failed")
        raise


def note_result_error(error: SemelError) -> None:
    """From `result`, `not_found` is about the caller's key. From any other call it is a fault of the setup."""
    vars(error)[_OF_RESULT] = True


def answer_for_adapter(error: BaseException, request_headers: _RequestHeaders) -> HttpAnswer | None:
    if isinstance(error, SemelError) and (isinstance(error, Declined) or vars(error).get(_ANSWERABLE)):
        return http_answer(error, request_headers=request_headers)
    return None


def is_routine(error: BaseException) -> bool:
    """Whether a call is only queued, running or waiting, and no attempt of this caller has failed."""
    if not isinstance(error, Pending) or error.state not in rules.CALL_ACCEPTED_STATES:
        return False
    return error.state == "waiting" or error.__cause__ is None


def _reason_shown(refusal: Declined, otherwise: str) -> str:
    data = Outcome.json(200, refusal.data).value()
    if data is None:
        return otherwise
    return data if isinstance(data, str) else json.dumps(data, ensure_ascii=False, separators=(",", ":"))


def _json(value: object) -> str:
    return json.dumps(Outcome.json(200, value).value(), separators=(",", ":"))


def _logged_answer(error: SemelError) -> rules.CallAnswer:
    answer = _ANSWERS[_name_of(error)]
    if answer.log or (answer.state and not is_routine(error)):
        log.log(_LEVELS[answer.log or "warning"], "answering %s: %s", answer.code, error, exc_info=error)
    return answer


def _name_of(error: SemelError) -> str:
    from .problems import CALLER_ERRORS

    if not isinstance(error, SemelError):
        raise TypeError(f"expected a semel.SemelError, not {type(error).__name__}; let other errors propagate")
    if isinstance(error, Pending):
        return error.state or "unfinished"
    if isinstance(error, (Declined, NoEffect)):  # A subclass may have a `code` of its own.
        return "declined" if isinstance(error, Declined) else "no_effect"
    if isinstance(error, Expired) and error.reason in ("too_old", "forgotten", "cancelled"):
        return error.reason
    if isinstance(error, (NotOwned, _InvalidCall)):
        return error.code
    if error.code == "not_found" and vars(error).get(_OF_RESULT):
        return error.code
    if error.effect != NONE:
        return "unfinished"
    if error.code in CALLER_ERRORS and not isinstance(error, ConfigurationError):
        return error.code
    if error.code == "other_key":
        return "failed" if error.retryable else "misconfigured"
    # Even a final refusal, as of an expired token, says nothing about earlier attempts with this key.
    return "misconfigured" if isinstance(error, ConfigurationError) and not error.retryable else "store_down"
