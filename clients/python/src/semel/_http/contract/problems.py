"""The errors that Semel itself answers with."""

from __future__ import annotations

import json
import math
from typing import NamedTuple

from ..._values import rules
from ...errors import _HELD
from ...outcome import Outcome
from .message import Response
from .pages import page
from .settings import Settings

CODES = {code.name: code for code in rules.CODES}
#: The store's errors that the client gets as they are.
CALLER_ERRORS = ("invalid_argument", "quota_exceeded", "rate_limited")
_EXPIRED = {
    "too_old": rules.PROBLEM_TOO_OLD,
    "forgotten": rules.PROBLEM_FORGOTTEN,
    "cancelled": rules.PROBLEM_CANCELLED,
}


class Answer(NamedTuple):
    #: The store's answer or error code, or `setting_refused`. Any other is an outage.
    kind: str
    outcome: Outcome | None = None
    #: The `reason` of `expired`, the `held` of `indeterminate`, or an error's `detail`.
    reason: str = ""
    retry_after_ms: int | None = None
    #: The time since the `since` of `in_progress`.
    age_ms: int = 0
    #: The name of the step that holds the request.
    step: str = ""


class Problem(Exception):
    def __init__(
        self,
        text: rules.ProblemText,
        value: object = None,
        *,
        retry_after_ms: int | None = None,
        needs_operator: bool = False,
    ) -> None:
        self.code, self.status, self.effect = CODES[text.code], text.status, text.effect
        self.text = text
        self.detail = text.detail if value is None else text.detail.replace("{value}", str(value))
        self.retry_after_ms = retry_after_ms or rules.DEFAULT_RETRY_AFTER_MS
        #: A retry helps only once the key is resolved, so an SDK should not block its caller on one.
        self.needs_operator = needs_operator
        super().__init__(self.detail)

    def response(self, settings: Settings, *, as_page: bool = False) -> Response:
        code = self.code
        status = settings.expired_status if code.name == "key_expired" else self.status
        url = settings.problem_base + code.name.replace("_", "-")
        headers = {"cache-control": "no-store", rules.HEADER_ERROR: code.name}
        retryable = code.retryable and not self.needs_operator
        headers.update(dict.fromkeys(rules.HEADER_SHOULD_RETRY, json.dumps(retryable)))
        if code.retryable:
            headers["retry-after"] = str(math.ceil(self.retry_after_ms / 1000))
        if self.effect == "unknown":
            headers[rules.HEADER_EFFECT] = self.effect
        document: dict[str, object]
        if settings.errors == "stripe":
            headers["content-type"] = "application/json"
            status = rules.STRIPE_KEY_REUSED_STATUS if code.name == "key_reused" else status
            error = {"type": code.stripe_type, "code": code.stripe_code, "message": self.detail}
            document = {"error": {**error, "doc_url": url, "effect": self.effect}}
        elif as_page:
            headers["content-type"] = rules.PAGE_TYPE
            return Response(status, headers, page(code.name, self.detail, retryable=retryable, effect=self.effect))
        else:
            headers["content-type"] = "application/problem+json"
            document = {"type": url, "title": code.title, "status": status, "detail": self.detail}
            document.update(code=code.name, retryable=retryable, effect=self.effect)
        return Response(status, headers, json.dumps(document, separators=(",", ":")).encode())


def problem_of(answer: Answer, binds: bool) -> Problem:
    kind, reason, after = answer.kind, answer.reason, answer.retry_after_ms
    if kind == "conflict":
        return Problem(rules.PROBLEM_REUSED_OR_OTHER_CALLER if binds else rules.PROBLEM_REUSED)
    if kind == "in_progress":
        # Half the age, so that retries back off without overshooting a short request.
        hint = min(max(answer.age_ms // 2, 0), rules.LIMIT_RETRY_HINT_MS)
        return Problem(rules.PROBLEM_IN_PROGRESS, retry_after_ms=hint if after is None else min(hint, after))
    if kind == "indeterminate":
        text = rules.PROBLEM_INDETERMINATE
        if answer.step:
            text = text._replace(detail=rules.HELD_STEP.replace("{value}", answer.step))
        elif reason in _HELD:
            text = text._replace(detail=f"{text.detail}; {_HELD[reason]}")
        return Problem(text, retry_after_ms=after or rules.DEFAULT_INDETERMINATE_RETRY_AFTER_MS, needs_operator=True)
    if kind in CALLER_ERRORS:
        return Problem(rules.ProblemText(kind, CODES[kind].status, CODES[kind].effect, reason), retry_after_ms=after)
    texts = {
        "completed": rules.PROBLEM_NOT_STORED,
        "expired": _EXPIRED.get(reason, rules.PROBLEM_EXPIRED),
        "setting_refused": rules.PROBLEM_SETTING_REFUSED,
    }
    return Problem(texts.get(kind, rules.PROBLEM_STORE_DOWN), reason)
