"""Asks what has become of a key, and cancels or wakes it. The server decides, and derives a route's other spellings."""

from __future__ import annotations

import hashlib
import re
from collections.abc import Mapping, Sequence
from typing import Any, Literal, get_args

from .._claims.status import KeyStatus, State
from .._stored.message_keys import MessageId, message_key
from .._stored.results import NOT_STORED
from .._stored.users import id_of
from .._transport.bridge import resolved
from .._values.former import former_names
from .._values.labels import Labels
from ..errors import ConfigurationError, SemelError
from ..outcome import Outcome
from ..records import Answer, Commands, given, record_id, statement
from .contract.operations import fit_operation, principal_text
from .contract.options import OptionError

_ROUTE = re.compile(r"[A-Za-z]+ /")


async def ask(
    records: Commands[Any],
    verb: Literal["key-status", "cancel"],
    operation: str,
    key: MessageId,
    principal: object,
    tenant: object,
    formerly: Sequence[str],
    reason: str | None = None,
) -> KeyStatus:
    body = given(
        **_naming(records, operation, key, principal, tenant, formerly),
        reason=statement(reason or "") or None,
        stored_principal=_is_sent_hashed(principal) or None,
    )
    answer = await resolved(records.call(f"/v1/{verb}", body, owner=verb == "cancel"))
    status = _status_of(answer)
    if activity := answer.get("activity"):
        record = answer.get("record") or {}
        vars(status)["_of_call"] = {
            "activity": activity,
            **{one: record.get(one) for one in ("held", "waiting", "steps")},
        }
    return status


async def wake(
    records: Commands[Any],
    operation: str | None,
    key: MessageId | None,
    principal: object,
    formerly: Sequence[str],
    labels: Mapping[str, object],
) -> int:
    if operation is not None and key is not None and not labels:
        body = _naming(records, operation, key, principal, None, formerly)
    elif operation is None and principal is None and len(labels) == 1:
        stored = Labels()
        stored.add(*next(iter(labels.items())))
        if not stored.copy():
            return 0  # No call has an empty label.
        body = given(tenant=records._client.tenant, labels=stored.copy())
    else:
        raise ConfigurationError('give one label, as in wake(order=7), or a key: wake("checkout", key, principal=user)')
    return int((await resolved(records.call("/v1/wake", body))).get("woken", 0))


def _naming(
    records: Commands[Any], operation: str, key: MessageId, principal: object, tenant: object, formerly: Sequence[str]
) -> Answer:
    name, *others = _operations(operation)
    # The server takes the quotes off a header's value, which a digest would hide.
    text = key if isinstance(key, str) and key.startswith('"') and key.isascii() else message_key(key)
    record = record_id(name, text, _principal(principal, records), _tenant(tenant))
    return given(record=records._client.named(record), formerly=[*others, *former_names(formerly)] or None)


async def is_cancelled(records: Commands[Any], record: Answer) -> bool:
    """For an owner that has lost this record. False if the store does not say."""
    try:
        answer = await resolved(records.call("/v1/key-status", {"record": records._client.named(record)}))
    except SemelError:
        return False
    return bool(answer.get("state") == "cancelled")


def _operations(operation: str) -> list[str]:
    """Middleware shortens what an `operation` function returns. The server does that only for a request's path."""
    fitted = fit_operation("", operation.encode()) if operation else operation
    return [operation, fitted] if fitted != operation and _ROUTE.match(operation) else [fitted]


def _principal(principal: object, records: Commands[Any]) -> str | None:
    if principal is None:
        return None
    text = principal_text(id_of(principal))
    if not text and records._client.named({}).get("principal"):
        raise ConfigurationError(
            "principal: middleware stores a guest's key under this client's own principal; leave principal out"
        )
    return hashlib.sha256(text).hexdigest() if _is_sent_hashed(principal) else text.decode()


def _is_sent_hashed(principal: object) -> bool:
    """JSON cannot carry an id that is not UTF-8, and its record has only the hashed name."""
    text = b"" if principal is None else principal_text(id_of(principal))
    return text.decode(errors="ignore").encode() != text


def _tenant(tenant: object) -> str | None:
    try:
        return principal_text(tenant).decode(errors="backslashreplace") or None
    except OptionError as error:
        raise OptionError("tenant", error.reason) from None


def _status_of(answer: Answer) -> KeyStatus:
    if answer.get("state") not in get_args(State):
        return KeyStatus("indeterminate")
    record = answer.get("record") or {}
    if not (wire := record.get("outcome")) or NOT_STORED in (wire.get("headers") or {}):
        return KeyStatus(answer["state"])
    return KeyStatus(answer["state"], Outcome.of_wire(wire, completed_at=record.get("completed_at")))
