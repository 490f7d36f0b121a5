"""Turns the error of a call into an HTTP response or a gRPC status. conformance/http/vectors/durable.json pins both."""

from __future__ import annotations

import contextlib
import json
import logging
from collections.abc import Iterator
from typing import TYPE_CHECKING, NamedTuple

from ..._values import rules
from ...errors import NONE, ConfigurationError, Declined, NoEffect, NotOwned, Pending, SemelError, _InvalidCall
from ...outcome import Outcome

if TYPE_CHECKING:
    from .problems import Problem

log = logging.getLogger("semel")

_INVALID = {
    "key_missing": rules.PROBLEM_KEY_MISSING._replace(detail="this request needs an idempotency key"),
    "key_invalid": rules.PROBLEM_KEY_EMPTY._replace(detail="send a key of 1 to 255 printable ASCII characters"),
    "principal_missing": rules.PROBLEM_PRINCIPAL_MISSING,
    "arguments_too_large": rules.PROBLEM_KEPT_TOO_LARGE._replace(detail="the request is too large to be stored"),
}
_NO_EFFECT = rules.ProblemText("unavailable", 503, "none", "the request has had no effect; retry it")
_INTERNAL = rules.PROBLEM_INTERRUPTED._replace(status=500)
_NO_CALL = _INVALID["key_invalid"]._replace(status=404, detail="no request of this user has this key")
#: Only `result` has this code, so the contract of the routes lacks it.
_NO_CALL_CODE = rules.ErrorCode(
    "not_found", 404, "Idempotency-Key is not known", False, "none", "idempotency_error", "not_found"
)

_INVALID_ARGUMENT, _NOT_FOUND, _ALREADY_EXISTS, _RESOURCE_EXHAUSTED, _FAILED_PRECONDITION = 3, 5, 6, 8, 9
_GRPC_INTERNAL, _UNAVAILABLE, _UNAUTHENTICATED = 13, 14, 16
_GRPC_CODES = {
    400: _INVALID_ARGUMENT,
    401: _UNAUTHENTICATED,
    404: _NOT_FOUND,
    413: _INVALID_ARGUMENT,
    429: _RESOURCE_EXHAUSTED,
    500: _GRPC_INTERNAL,
}
#: A gRPC client may turn over 8 KiB of trailers into RESOURCE_EXHAUSTED, which looks like a reason to retry.
GRPC_DATA_BYTES_MAX = 7680
_ANSWERABLE = "_semel_answerable"
_OF_RESULT = "_semel_of_result"


class HttpAnswer(NamedTuple):
    status: int
    headers: dict[str, str]
    body: bytes


class GrpcStatus(NamedTuple):
    code: int
    message: str


def http_answer(error: SemelError) -> HttpAnswer:
    """The response for an error of a durable function. It shows the error's `data`, and none of its text.

    So it logs an error that gets a 5xx, unless the call is only waiting.
    """
    if not isinstance(error, Declined):
        from .settings import Settings

        response = _logged_problem(error).response(Settings())
        body = response.body
        if isinstance(error, Pending) and error.data is not None:
            body = _json({**json.loads(body), "data": error.data}).encode()
        return HttpAnswer(response.status, dict(response.headers), body)
    # No Semel-Error header: this is an outcome, which middleware or a proxy in front should record.
    headers = {"cache-control": "no-store", "content-type": "application/problem+json"}
    headers.update(dict.fromkeys(rules.HEADER_SHOULD_RETRY, "false"))
    document = {"type": f"{rules.DEFAULT_PROBLEM_BASE}declined", "title": "The request was declined", "status": 422}
    document.update(code="declined", retryable=False, data=error.data)
    return HttpAnswer(422, headers, _json(document).encode())


def grpc_status(error: SemelError) -> GrpcStatus:
    """The number of a gRPC status code, and a message. Only `Declined` is FAILED_PRECONDITION.

    Its data is `null` if it would take over 7.5 KiB, which gRPC cannot deliver reliably.
    """
    if isinstance(error, Declined):
        data = _json(error.data)
        fits = len(data.replace("%", "%25")) <= GRPC_DATA_BYTES_MAX
        return GrpcStatus(_FAILED_PRECONDITION, f"declined: {data if fits else 'null'}")
    problem = _logged_problem(error)
    code = _GRPC_CODES.get(problem.status, _UNAVAILABLE if problem.code.retryable else _ALREADY_EXISTS)
    return GrpcStatus(code, f"{problem.code.name}: {problem.detail}")


@contextlib.contextmanager
def answerable() -> Iterator[None]:
    """Lets the adapters answer an error of the block. A programming error is left to the framework, which logs it."""
    try:
        yield
    except SemelError as error:
        vars(error)[_ANSWERABLE] = isinstance(error, Declined) or _problem(error).status != _INTERNAL.status
        raise


def note_result_error(error: SemelError) -> None:
    """From `result`, `not_found` is about the caller's key. From any other call it is a fault of the setup."""
    vars(error)[_OF_RESULT] = True


def answer_for_adapter(error: BaseException) -> HttpAnswer | None:
    if isinstance(error, SemelError) and (isinstance(error, Declined) or vars(error).get(_ANSWERABLE)):
        return http_answer(error)
    return None


def _json(value: object) -> str:
    return json.dumps(Outcome.json(200, value).value(), separators=(",", ":"))


def _logged_problem(error: SemelError) -> Problem:
    problem = _problem(error)
    if problem.status >= _INTERNAL.status and not (isinstance(error, Pending) and error.waits_until):
        level = logging.ERROR if problem.status == _INTERNAL.status else logging.WARNING
        log.log(level, "answering %d: %s", problem.status, error, exc_info=error)
    return problem


def _problem(error: SemelError) -> Problem:
    from .problems import CALLER_ERRORS, CODES, Answer, Problem, problem_of

    if not isinstance(error, SemelError):
        raise TypeError(f"expected a semel.SemelError, not {type(error).__name__}; let other errors propagate")
    after = error.retry_after_ms
    if isinstance(error, Pending):
        return Problem(rules.PROBLEM_UNFINISHED, retry_after_ms=after, needs_operator=error.held is not None)
    if isinstance(error, _InvalidCall):
        return Problem(_INVALID[error.code])
    if error.code == "not_found" and vars(error).get(_OF_RESULT):
        problem = Problem(_NO_CALL)
        problem.code = _NO_CALL_CODE
        return problem
    if isinstance(error, NotOwned):
        kind = "completed" if error.code == "not_stored" else error.code
        return problem_of(Answer(kind, None, error.answer.get("reason") or "", after), False)
    if isinstance(error, NoEffect):
        return Problem(_NO_EFFECT)
    if error.effect != NONE:
        return Problem(rules.PROBLEM_UNFINISHED, retry_after_ms=after)
    if error.code in CALLER_ERRORS and not isinstance(error, ConfigurationError):
        return problem_of(Answer(error.code, None, CODES[error.code].title, after), False)
    return Problem(rules.PROBLEM_STORE_DOWN) if error.retryable else Problem(_INTERNAL, needs_operator=True)
