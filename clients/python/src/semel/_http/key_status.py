"""Asks what has become of a key, and cancels or wakes it. The server decides, and derives a route's other spellings."""

from __future__ import annotations

import hashlib
import json
import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Literal, NoReturn, get_args

from .._stored.message_keys import MessageId, message_key
from .._stored.results import NOT_STORED
from .._stored.users import id_of
from .._transport.bridge import resolved
from .._values.former import former_names
from .._values.labels import Labels
from ..errors import ConfigurationError
from ..outcome import Outcome
from ..records import Answer, Commands, given, record_id, statement
from .contract.operations import fit_operation, principal_text
from .contract.options import OptionError

_ROUTE = re.compile(r"[A-Za-z]+ /")

State = Literal["not_started", "in_progress", "indeterminate", "completed", "cancelled"]


@dataclass(frozen=True)
class KeyStatus:
    """What has become of a key. Only `cancelled` means that nothing has happened and nothing will."""

    __module__ = "semel"  # A stored result names its classes.

    state: State
    #: For `completed`: the outcome, during its replay window and if the token has `read_outcomes`.
    outcome: Outcome | None = None

    # These describe an open call of a durable function. They are no fields, so they don't count in comparisons.

    @property
    def activity(self) -> Literal["queued", "running", "waiting", "held"] | None:
        return self._call.get("activity")

    @property
    def held(self) -> str | None:
        """Why the call needs a person."""
        return self._call.get("held")

    @property
    def waits_until(self) -> str | None:
        """When a waiting call is due, in RFC 3339."""
        return (self._call.get("waiting") or {}).get("until")

    @property
    def data(self) -> Any:
        """The data of a waiting call's `Later`."""
        return json.loads((self._call.get("waiting") or {}).get("data") or "null")

    @property
    def steps(self) -> list[tuple[str, str]]:
        """The name and the state of each step that has started."""
        return [(one["record"]["operation"], one["state"]) for one in self._call.get("steps") or ()]

    @property
    def _call(self) -> dict[str, Any]:
        return vars(self).get("_of_call") or {}

    def __bool__(self) -> NoReturn:
        # `if client.cancel(...)` would take a lost cancel for a won one.
        raise TypeError('a KeyStatus is neither true nor false; compare its state, as in `.state == "cancelled"`')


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
        **_naming(records, operation, key, principal, tenant, formerly), reason=statement(reason or "") or None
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
    return given(
        record=records._client.named(record),
        formerly=[*others, *former_names(formerly)] or None,
        stored_principal=_is_sent_hashed(principal) or None,
    )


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
