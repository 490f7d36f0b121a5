"""Finishes requests with steps that nobody has retried."""

from __future__ import annotations

import base64
import json
import logging
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Any

from .._transport.bridge import resolved
from ..errors import NotOwned, SemelError
from ..fingerprint import Fingerprint
from ..records import Answer, given
from .owner import Owner

log = logging.getLogger("semel")

#: For how long a caller's own retries go first.
OLDER_THAN_S = 60.0


@dataclass(frozen=True)
class Abandoned:
    """A request that stopped between its steps, as `keep_request` has kept it."""

    #: `tenant`, `principal`, `operation` and `key`.
    record: Mapping[str, Any]
    #: The `request` of a call. For a route: `method`, `url`, `headers`, `body` in base64, and `principal`.
    request: Any

    @property
    def principal(self) -> str | None:
        """For a route: the id of the user, as text."""
        principal: str | None = self.request.get("principal")
        return principal

    @property
    def body(self) -> bytes:
        """For a route: the body, as it was sent."""
        return base64.b64decode(self.request["body"])

    def json(self) -> Any:
        """For a route: the value of its JSON body."""
        return json.loads(self.body)


Function = Callable[[Abandoned, Any], Any]


async def finish(
    client: Any, session: Any, steps: Callable[[Owner], Any], operation: str, function: Function, older_than_s: float
) -> int:
    """One pass for either client. `session` is the blocking one."""
    query = given(
        tenant=session.tenant,
        operation=operation,
        state="indeterminate",
        older_than_ms=int(older_than_s * 1000),
        services=[session.service or ""],
    )
    finished, cursor = 0, None
    while True:
        page: Answer = await resolved(client.records.call("/v1/list", given(**query, cursor=cursor)))
        for record in page["records"]:
            if record.get("has_steps") and record.get("has_kept_request") and record.get("next") == "retry":
                finished += await _finish_one(client, steps, record["record"], function)
        if (cursor := page.get("cursor")) is None:
            return finished


async def _finish_one(client: Any, steps: Callable[[Owner], Any], name: Answer, function: Function) -> bool:
    try:
        record: Answer = await resolved(client.records.get(name, with_outcome=True))
    except SemelError as error:
        if error.code != "not_found":
            raise
        return False
    # Without a step, nothing shows that the handler has accepted the request: its caller may have been refused.
    if not (record.get("steps") and record.get("kept_request")):
        return False
    options = {
        "fingerprint": [Fingerprint(one["scheme"], bytes.fromhex(one["digest"])) for one in record["fingerprints"]],
        "tenant": name["tenant"],
        "principal": name.get("principal") or "",
    }
    try:
        once = await resolved(client.claim(name["operation"], name["key"], **options, _steps=True, begun=True))
    except NotOwned:
        return False
    claim: Owner | None = once.claim
    if claim is None:
        return False
    if not claim.recovering:
        await claim._try_free("the request was freed before it could be finished")
        return False
    await claim._start()
    try:
        await claim._record(await resolved(function(Abandoned(name, json.loads(record["kept_request"])), steps(claim))))
    except BaseException as error:
        await claim._exit(error)
        if not isinstance(error, Exception):
            raise
        log.warning("could not finish a request of %r; the next pass tries again", name["operation"], exc_info=error)
        return False
    return True
