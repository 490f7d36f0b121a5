"""Option validation. A bad or unknown option stops start-up."""

from __future__ import annotations

import difflib
import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Any

from ..._values import rules
from ..._values.recovery import RESEND_FOR_S_MAX
from ...errors import ConfigurationError
from . import names
from .settings import Settings, Source

#: Returns a value in its normal form, or raises ValueError.
Parser = Callable[[Any], Any]

BUFFER_BYTES_MAX = 1 << 40
TENANT = re.compile(f"[a-z0-9._-]{{1,{rules.LIMIT_TENANT_BYTES}}}")
_TOKEN = r"[0-9A-Za-z!#$%&'*+.^_`|~-]+"
_PRESETS = {preset.name: preset for preset in rules.PRESETS}


class OptionError(ConfigurationError):
    def __init__(self, option: str, reason: str) -> None:
        super().__init__(f"{option}: {reason}")
        self.option, self.reason = option, reason


def _expect(is_valid: object, expected: str, value: Any) -> Any:
    if not is_valid:
        raise ValueError(f"expected {expected}, not {value!r}")
    return value


def _text(pattern: str, expected: str, normal: Callable[[str], str] = str) -> Parser:
    return lambda value: normal(_expect(isinstance(value, str) and re.fullmatch(pattern, value), expected, value))


def _choice(choices: Sequence[str]) -> Parser:
    return lambda value: _expect(value in choices, " or ".join(map(repr, choices)), value)


def _number(least: float, most: int) -> Parser:
    """Fractions are allowed if `least` is a float."""

    def parse(value: Any) -> Any:
        fits = isinstance(value, (int, float)) and not isinstance(value, bool) and least <= value <= most
        if isinstance(least, float):
            return _expect(fits, f"a number from {least:g} to {most}", value)
        return int(_expect(fits and value == int(value), f"a whole number from {least} to {most}", value))

    return parse


def _list(item: Parser, most: int = rules.LIMIT_NAMES) -> Parser:
    def parse(value: Any) -> Any:
        _expect(isinstance(value, (list, tuple, set, frozenset, range)), "a list", value)
        _expect(len(value) <= most, f"at most {most} entries", len(value))
        return tuple(dict.fromkeys(map(item, value)))

    return parse


def _flag(value: Any) -> Any:
    return _expect(isinstance(value, bool), "True or False", value)


def _fixed_or_function(fixed: Parser) -> Parser:
    def parse(value: Any) -> Any:
        is_table = isinstance(value, Mapping) and list(value) == ["fixed"]
        return value if callable(value) else fixed(value["fixed"] if is_table else value)

    return parse


def _principal(value: Any) -> Any:
    # A bare string, such as a header's name, would make all callers one user.
    expected = 'a function that returns the id of the caller, {"fixed": NAME}, "anonymous" or "shared"'
    _expect(not isinstance(value, str), expected, value)
    return _fixed_or_function(_text(f"[ -~]{{1,{rules.NAME_PRINCIPAL_BYTES_MAX}}}", expected))(value)


_header = _text(f" *{_TOKEN} *", "a header name", lambda name: name.strip().lower())
_pointer = _text(r"/([^~]|~[01])*", "a JSON pointer such as /data/id")
_operation = _text(
    f"[ -~]{{1,{rules.NAME_OPERATION_BYTES_MAX}}}", f"1 to {rules.NAME_OPERATION_BYTES_MAX} printable ASCII characters"
)
_statuses = _list(_number(300, 599), 300)
_window = _number(1, rules.LIMIT_WINDOW_S)


def _source(value: Any) -> Source:
    parsers = {"json": _pointer, "header": _header, "form": _text(".+", "a name"), "query": _text(".+", "a name")}
    is_source = isinstance(value, Mapping) and len(value) == 1 and value.keys() <= parsers.keys()
    _expect(is_source, '{"json": "/id"}, {"form": NAME}, {"query": NAME} or {"header": NAME}', value)
    ((kind, name),) = value.items()
    source = Source(kind, parsers[kind](name))
    if kind == "json" and re.match(r"/[0-9]+(/|\Z)", name):
        raise ValueError(f"{name} points into a batch, whose other items would be lost; handle each with `consume`")
    return source


def _key_from(value: Any) -> Any:
    return _list(_source, rules.LIMIT_KEY_PARTS)(value if value and isinstance(value, (list, tuple)) else [value])


_PARSERS: dict[str, Parser] = {
    "operation": _fixed_or_function(_operation),
    "tenant": _fixed_or_function(_text(TENANT.pattern, f"a function, or a name that matches {TENANT.pattern}")),
    "principal": _principal,
    "hash_principal": _flag,
    "formerly": _list(_operation, rules.LIMIT_FORMER_OPERATIONS),
    "upgrade": _choice(rules.CHOICE_UPGRADE),
    "preset": lambda value: _PRESETS[_choice(list(_PRESETS))(value)],
    "subscriber_headers": _list(_header),
    "key": _choice(rules.CHOICE_KEY),
    "methods": _list(_text(_TOKEN, "a method", str.upper)),
    "key_headers": _list(_header),
    "key_from": _key_from,
    "duplicate_window": _window,
    "fingerprint": _choice(rules.CHOICE_FINGERPRINT),
    "fingerprint_headers": _list(_header),
    "fingerprint_without": _list(_pointer, rules.LIMIT_POINTERS),
    "credential_headers": _list(_header),
    "ignore_cookies": _list(_text(r"((?![*;=,])[!-~])+\*?", "a cookie's name, or its start followed by *")),
    "release": _statuses,
    "record_statuses": _statuses,
    "in_flight_statuses": _statuses,
    "record_headers": _list(_header),
    "lease_s": _number(0.001, rules.LIMIT_LEASE_S),
    "replay_s": _window,
    "evidence_s": _window,
    "expired_status": _number(400, 499),
    "wait_s": _number(0.0, rules.LIMIT_WAIT_MS // 1000),
    "wait_ms_max": _number(0, rules.LIMIT_WAIT_MS),
    "on_failure": _choice(rules.CHOICE_ON_FAILURE),
    "resend_for_s": _number(1, RESEND_FOR_S_MAX),
    "service": _text(
        f"[!-)+-~]{{1,{rules.LIMIT_SERVICE_BYTES}}}",
        f"1 to {rules.LIMIT_SERVICE_BYTES} printable ASCII characters without spaces or *",
    ),
    "keep_request": _flag,
    "keep_headers": _list(_header),
    "keep_anonymous": _flag,
    "errors": _choice(rules.CHOICE_ERRORS),
    "problem_base": _text(".*", "the start of a URL"),
    "body_bytes_max": _number(0, rules.LIMIT_BODY_BYTES),
    "buffer_bytes_max": _number(0, BUFFER_BYTES_MAX),
    "outcome_bytes_max": _number(0, rules.LIMIT_OUTCOME_BYTES),
}


def unknown_option(option: str, similar: Sequence[str]) -> OptionError:
    return OptionError(option, "unknown option; " + (f"did you mean {similar[0]}?" if similar else "remove it"))


def parse(options: Mapping[str, Any]) -> Settings:
    """Raises `OptionError`. None stands for an option's default."""
    given: dict[str, Any] = {}
    for option, value in options.items():
        if option not in _PARSERS:
            raise unknown_option(option, difflib.get_close_matches(option, list(_PARSERS), 1))
        if option == "principal" and value in ("shared", "anonymous"):
            given["shared"] = value == "shared"
        elif value is not None:
            try:
                given[option] = _PARSERS[option](value)
            except ValueError as error:
                raise OptionError(option, str(error)) from None
    settings = Settings(**{**_implied(given), **given})
    for check in (_key_conflicts, _fingerprint_conflicts, _response_conflicts, _recovery_conflicts):
        if conflict := next(check(settings), None):
            raise OptionError(*conflict)
    return settings


def require_callers(settings: Settings) -> None:
    """Only the user knows what tells a route's callers apart. A webhook's keys are scoped by their subscriber."""
    is_stated = settings.principal or settings.shared or settings.credential_headers
    if not (is_stated or settings.preset or settings.key == "ignore"):
        raise OptionError(
            "principal",
            "say how to tell callers apart, or one could get another's response. Add principal=FUNCTION, which returns "
            'the id of the signed-in user; or credential_headers=["Authorization"], with every header that identifies '
            'a caller; or principal="shared" if all callers may get the same responses',
        )


def require_statuses(settings: Settings, *, identifies_users: bool) -> None:
    """Only the user knows which statuses refuse a request before its handler runs."""
    if settings.preset and not settings.release:
        raise OptionError(
            "release",
            f"{rules.QUESTION_WEBHOOK} Add them beside the preset:\n"
            "    release=[400, 404]  # if a wrong signature gets 400, and an unknown path 404",
        )
    listed = (*settings.release, *settings.in_flight_statuses, *settings.record_statuses)
    if not (settings.preset or identifies_users or rules.STATUS_UNAUTHENTICATED in listed):
        raise OptionError(
            "release",
            f"{rules.QUESTION_LOGIN} Add one of these options:\n"
            "    release=[401]             # yes: a 401 frees the key, so the retry after a new login runs\n"
            "    in_flight_statuses=[401]  # no: a 401 holds the key until a person settles it\n"
            "Or put your login outside the middleware, and name its user with principal=FUNCTION.",
        )


def _implied(given: Mapping[str, Any]) -> dict[str, Any]:
    """The defaults that depend on other options."""
    implied: dict[str, Any] = {"buffer_bytes_max": max(rules.DEFAULT_BUFFER_BYTES_MAX, given.get("body_bytes_max", 0))}
    implied["spreads"] = "methods" not in given
    if "key_from" in given or "preset" in given:
        implied["key_headers"] = ()
    if preset := given.get("preset"):
        implied.update(key=preset.key, subscriber_headers=preset.subscriber_headers, fingerprint="none")
        implied["wait_s"] = rules.DEFAULT_WEBHOOK_WAIT_S
        implied["replay_s"] = min(rules.DEFAULT_WEBHOOK_REPLAY_S, given.get("evidence_s", rules.LIMIT_WINDOW_S))
    return implied


def _key_conflicts(settings: Settings) -> Iterator[tuple[str, str]]:
    if settings.preset and not settings.sources:
        yield "key_from", 'this preset needs the place of the event\'s id, such as {"json": "/id"}'
    if not settings.key_headers and not settings.sources:
        yield "key_headers", "is empty; name a header, or set key_from"
    if settings.key == "ignore" and (settings.sources or settings.duplicate_window):
        yield "key", 'cannot be "ignore" with key_from, preset or duplicate_window'
    if settings.subscriber_headers and not settings.preset:
        yield "subscriber_headers", "needs a webhook preset; set both, or remove it"
    if settings.operation in settings.formerly:
        yield "formerly", "has the current operation; list only its earlier names"
    if settings.duplicate_window and (settings.fingerprint == "none" or settings.preset):
        yield "duplicate_window", 'compares the content of requests; remove it, or fingerprint="none" and preset'
    if settings.duplicate_window and len(settings.key_from) > 1:
        yield (
            "duplicate_window",
            "would take requests that differ in any part of the key for duplicates; use one source",
        )


def _fingerprint_conflicts(settings: Settings) -> Iterator[tuple[str, str]]:
    for option in ("fingerprint_headers", "fingerprint_without"):
        if getattr(settings, option) and settings.fingerprint == "none":
            yield option, 'has no effect where the key alone counts; set fingerprint="request"'
    if len(settings.fingerprint_without) + len(settings.uncounted("json")) > rules.LIMIT_POINTERS:
        yield "fingerprint_without", f"takes at most {rules.LIMIT_POINTERS} pointers, including that of key_from"
    for option in ("credential_headers", "ignore_cookies"):
        if getattr(settings, option) and (settings.shared or isinstance(settings.principal, str)):
            yield option, "has no effect with a shared or fixed principal; remove one of them"
    if settings.body_bytes_max > settings.buffer_bytes_max:
        yield "body_bytes_max", "must not exceed buffer_bytes_max"


def _response_conflicts(settings: Settings) -> Iterator[tuple[str, str]]:
    for status in set(settings.record_statuses) & set(settings.release):
        yield "record_statuses", f"{status} is in another status list too; remove one"
    for status in set(settings.in_flight_statuses) & {*settings.release, *settings.record_statuses}:
        yield "in_flight_statuses", f"{status} is in another status list too; remove one"
    for name in settings.record_headers:
        if not names.is_recordable(name):
            yield "record_headers", f"{name} cannot be listed; remove it"
    if settings.evidence_s and settings.evidence_s < (settings.replay_s or 0):
        yield "evidence_s", "must not be shorter than replay_s"


def _recovery_conflicts(settings: Settings) -> Iterator[tuple[str, str]]:
    if settings.on_failure == "resend" and not settings.resend_for_s:
        yield "on_failure", '"resend" needs resend_for_s, such as 82800 if the provider remembers keys for 24 hours'
    if settings.on_failure not in (None, "resend") and settings.resend_for_s:
        yield "resend_for_s", 'needs on_failure="resend"; set both, or remove it'
    for name in settings.keep_headers:
        if names.identifies_caller(name) or name in settings.credential_headers:
            yield "keep_headers", f"{name} is a credential, which is never kept; remove it"
    for option in ("keep_headers", "keep_anonymous"):
        if getattr(settings, option) and not settings.keep_request:
            yield option, "needs keep_request=True; set both, or remove it"
    if settings.keep_request and not (callable(settings.principal) or settings.keep_anonymous):
        yield (
            "keep_request",
            "keeps only the requests of known callers; set a principal function, or keep_anonymous=True",
        )
