"""A call inside a call is a step of the outer one, called a link. See conformance/durable.md."""

from __future__ import annotations

import os
from collections.abc import Awaitable, Callable, Sequence

from .._attempt.protocol import Ending
from .._attempt.runner import AsyncRunner
from .._stored.step_keys import step_key
from ..errors import Pending
from ..outcome import Outcome
from ..records import Answer
from .attempt import LINK, Attempt
from .host import Host
from .kinds import ending_of, new_step, waits_for_call
from .lane import Lane


async def call_as_step(
    outer: Attempt, host: Host, names: Sequence[str], claim: Answer, call: Callable[[], Awaitable[Outcome]]
) -> Outcome:
    """`host`, `names` and `claim` are those of the inner call."""

    async def work(lane: Lane) -> Ending:
        try:
            lane.outcome = await call()
        except Exception as error:
            lane.error = error
            if waits_for_call(lane):
                return "later"
            return "error" if isinstance(error, Pending) else "no_effect"
        return ending_of(lane.outcome)

    # A forked child has lost the outer call.
    if outer.pid != os.getpid() or not (link := _new_link(outer, host, names, claim)):
        return await call()
    link.work, link.is_counted = work, True
    outcome = await outer.step(link, "link")
    assert outcome, "a link is never optional"
    return outcome


def _new_link(outer: Attempt, host: Host, names: Sequence[str], claim: Answer) -> Lane | None:
    grant, enclosing = outer.call.grant, outer.enclosing()
    record, is_start = claim["record"], "start" in claim
    place: tuple[str, ...] = (
        record.get("tenant") or "",
        record["principal"],
        record["key"],
        enclosing.id if enclosing else "",
    )
    place += ("start",) * is_start
    # A link of an earlier attempt may have one of the inner function's former names.
    ids = {f"{LINK} {step_key(grant['downstream_key'], (name, *place))}": name for name in names}
    id = next((one for one in ids if one in outer.earlier_links), next(iter(ids)))
    if not outer.protocol.takes_link(id, enclosing.id if enclosing else None):
        return None
    link: Answer = {}
    if not is_start and host.blocking.cluster_id in (None, outer.host.blocking.cluster_id):
        if record.get("tenant") in (outer.host.blocking.tenant, outer.call.claim["record"].get("tenant")):
            link["call"] = record
    if enclosing:
        link["inside"], enclosing.has_links = enclosing.record, True
    return new_step(outer, _way_to_store(outer.host, host), LINK, (ids[id], *place), "retry", link=link)


def _way_to_store(outer: Host, inner: Host) -> Host:
    """The outer call's client, in the form that the code which makes the inner call can wait for."""
    if outer.blocking is inner.blocking:
        return inner
    if bool(outer.runner) == bool(inner.runner):
        return outer
    return Host(outer.blocking, AsyncRunner(outer.blocking) if inner.runner else None)
