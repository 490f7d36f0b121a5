"""The errors that Semel itself answers with."""

from __future__ import annotations

import json
import math

from . import rules
from .message import Response
from .settings import Settings

CODES = {code.name: code for code in rules.CODES}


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
            was_sent = self.effect == "unknown" or code.name == "key_reused"
            advice = rules.PAGE_RETRY if retryable else rules.PAGE_SENT if was_sent else rules.PAGE_REFUSED
            detail = f"{code.name}: {self.detail}".replace("&", "&amp;").replace("<", "&lt;")
            return Response(status, headers, rules.PAGE_HTML.format(advice=advice, detail=detail).encode())
        else:
            headers["content-type"] = "application/problem+json"
            document = {"type": url, "title": code.title, "status": status, "detail": self.detail}
            document.update(code=code.name, retryable=retryable, effect=self.effect)
        return Response(status, headers, json.dumps(document, separators=(",", ":")).encode())
