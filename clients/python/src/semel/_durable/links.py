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
from .attempt import Attempt, step_id
from .host import Host
from .kinds import ending_of, new_step, waits_for_call
from .lane import Lane

OPERATION = "semel.call"
#: Further inner calls run as if nobody had called them from a durable function.
LINKS_MAX = 256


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

    if not (_takes_link(outer, host) and (link := _new_link(outer, host, names, claim))):
        return await call()
    link.work, link.is_counted = work, True
    outcome = await outer.step(link, "link")
    assert outcome, "a link is never optional"
    return outcome


def _takes_link(outer: Attempt, host: Host) -> bool:
    protocol, enclosing = outer.protocol, outer.enclosing()
    if outer.pid != os.getpid():
        return False
    if outer.blocks_loop(host) and len(protocol.steps) > bool(enclosing):
        return False  # The link would wait for steps that can't go on.
    if not enclosing:
        return True
    # An optional step counts as an effect already, and may fail.
    step = protocol.steps.get(enclosing.id)
    return bool(step and step.state == "running" and not step.is_optional)


def _new_link(outer: Attempt, host: Host, names: Sequence[str], claim: Answer) -> Lane | None:
    grant, enclosing, begun = outer.call.grant, outer.enclosing(), outer.protocol.begun.copy()
    record, is_start = claim["record"], "start" in claim
    place: tuple[str, ...] = (
        record.get("tenant") or "",
        record["principal"],
        record["key"],
        enclosing.id if enclosing else "",
    )
    place += ("start",) * is_start
    known = {step_id(one) for one in (*grant.get("order", ()), *grant.get("earlier_steps", ()))}
    # A link of an earlier attempt may have one of the inner function's former names.
    ids = {f"{OPERATION} {step_key(grant['downstream_key'], (name, *place))}": name for name in names}
    id = next((one for one in ids if one in known), next(iter(ids)))
    is_full = sum(one.startswith(f"{OPERATION} ") for one in begun | known) >= LINKS_MAX
    if id in begun or (id not in known and (is_full or grant.get("nested"))):
        return None
    link: Answer = {}
    if not is_start and host.blocking.cluster_id in (None, outer.host.blocking.cluster_id):
        if record.get("tenant") in (outer.host.blocking.tenant, outer.call.claim["record"].get("tenant")):
            link["call"] = record
    if enclosing:
        link["inside"], enclosing.has_links = enclosing.record, True
    return new_step(outer, _way_to_store(outer.host, host), OPERATION, (ids[id], *place), "retry", link=link)


def _way_to_store(outer: Host, inner: Host) -> Host:
    """The outer call's client, in the form that the code which makes the inner call can wait for."""
    if outer.blocking is inner.blocking:
        return inner
    if bool(outer.runner) == bool(inner.runner):
        return outer
    return Host(outer.blocking, AsyncRunner(outer.blocking) if inner.runner else None)
