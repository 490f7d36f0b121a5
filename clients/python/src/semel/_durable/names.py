"""The record of a call, and the names under which a route or `run` may have recorded its key. See FORMAT.md."""

from __future__ import annotations

import hashlib
import re
from collections.abc import Sequence
from typing import Any

from .._http.contract.operations import is_route, is_template, principal_text, spellings
from .._stored.message_keys import message_key
from .._stored.users import id_of
from .._values import rules
from .._values.former import former_names
from .._values.text import is_printable
from ..errors import ConfigurationError, Refused, _InvalidCall
from ..records import Answer, given


def operations(name: str, formerly: Sequence[str]) -> list[str]:
    """The function's name, and then its former ones."""
    if not (isinstance(name, str) and is_printable(name.encode(), rules.NAME_OPERATION_BYTES_MAX)):
        raise ConfigurationError('name the function in 1 to 128 ASCII characters, as in @client.durable("checkout")')
    if len(former := former_names(formerly)) > rules.LIMIT_FORMER_OPERATIONS:
        raise ConfigurationError(f"formerly: list at most {rules.LIMIT_FORMER_OPERATIONS} names")
    if template := next(filter(is_template, former), None):
        raise ConfigurationError(
            f"formerly: the keys of {template!r} are stored under each request's own path, so a function can't find "
            "them. First give the route's middleware an `operation`, with this path in its `formerly`. Once the old "
            "keys have expired, list that operation here, and take the middleware off the route"
        )
    return [name, *former]


def identify(names: Sequence[str], key: Any, principal: object, nobody: str | None) -> tuple[Answer, list[Answer]]:
    """`nobody` is the client's own principal, which the records without a user have."""
    (bare, sent), user = _keys(key), _user(principal)
    hashed = hashlib.sha256(user).hexdigest()
    readable = [user.decode()] if is_printable(user, rules.NAME_PRINCIPAL_BYTES_MAX) else []
    found = dict.fromkeys(
        (operation, owner, spelling)
        for name in names
        for operation in spellings(name)
        for spelling in ([bare] if is_route(name) else [bare, sent])
        for owner in (hashed, *readable, nobody)
    )
    own, *others = (given(operation=operation, principal=owner, key=spelling) for operation, owner, spelling in found)
    for one in others:
        is_listed = one["operation"] in names[1:] and (one.get("principal"), one["key"]) == (hashed, bare)
        is_shared = one.get("principal") != hashed
        # A readable id that looks hashed may name another user's record.
        is_lookalike = is_shared and re.fullmatch("[0-9a-f]{64}", one.get("principal", ""))
        one.update(optional=not is_listed, shared=is_shared, reserve=len(names) > 1 and not is_lookalike)
    return own, others


def _keys(key: Any) -> tuple[str, str]:
    """The key without the quotes of a header's value, and as it was given."""
    if key is None or key in ("", b""):
        raise _InvalidCall("key_missing", "pass key=, such as the Idempotency-Key header or the message's id")
    try:
        sent = message_key(key)
    except Refused as error:
        raise _InvalidCall("key_invalid", error.detail) from None
    return _unquoted(key) if isinstance(key, str) and key.startswith('"') else sent, sent


def _unquoted(key: str) -> str:
    from .._http.contract.keys import parse_header
    from .._http.contract.problems import Problem

    try:
        return parse_header(key.encode())
    except Problem as error:
        raise _InvalidCall("key_invalid", error.detail) from None


def _user(principal: object) -> bytes:
    user = principal_text(id_of(principal))
    is_unset = user.lower().decode("latin-1") in (*rules.CALLER_PLACEHOLDERS, *rules.CALL_ZERO_UUIDS)
    if not user or (is_unset and user != b"anonymous"):
        raise _InvalidCall("principal_missing", 'pass principal=, the id of the caller, or "anonymous" without users')
    return user
