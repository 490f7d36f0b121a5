"""An error as an HTML page, for a person who has submitted a form."""

from __future__ import annotations

from ..._values import rules
from .message import Headers


def is_browser_form(headers: Headers) -> bool:
    is_form = headers.media_type in ("application/x-www-form-urlencoded", "multipart/form-data")
    return is_form and b"text/html" in headers.joined("accept")


def wants_page(headers: Headers) -> bool:
    is_program = any(word.encode() in headers.joined("accept") for word in rules.PAGE_UNLESS_ACCEPTED)
    return is_browser_form(headers) and not is_program


def page(code: str, detail: str, *, retryable: bool, effect: str) -> bytes:
    if retryable:
        advice = rules.PAGE_RETRY
    elif code == "declined":
        advice = rules.PAGE_DECLINED
    else:
        advice = rules.PAGE_SENT if effect == "unknown" or code == "key_reused" else rules.PAGE_REFUSED
    text = f"{code}: {detail}".replace("&", "&amp;").replace("<", "&lt;")
    return rules.PAGE_HTML.format(advice=advice, detail=text).encode(errors="replace")
