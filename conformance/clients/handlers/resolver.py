"""An operator who settles held `once` steps, and open steps that `continue` has skipped, by what really happened."""

from __future__ import annotations

import hashlib
import json
from collections.abc import Mapping

from runner.cluster import Json

from .fixture import Fixture
from .model import nodes
from .world import World

#: The operation of the step that stands for an inner call.
LINK = "semel.call"


async def settle_held_steps(fixture: Fixture, worlds: Mapping[str, World]) -> None:
    """Makes one pass over the indeterminate records, and notes in each history which of its steps are among them."""
    page = await fixture.api("list", state="indeterminate", page_size=1000)
    records = page["records"]
    while page.get("cursor"):
        page = await fixture.api("list", state="indeterminate", page_size=1000, cursor=page["cursor"])
        records += page["records"]
    for key, world in worlds.items():
        keys = {key, *world.inner_keys}
        steps = {step_name(world, one["record"]): one for one in records if one.get("step_of", {}).get("key") in keys}
        world.history.queued = set(steps)
        held_calls = world.history.held_calls
        world.history.held_steps = {step for step, one in steps.items() if one["step_of"]["key"] in held_calls}
        left = {node.name for node in nodes(world.history.case.code) if node.is_checked}
        # The step around a call whose key changes fails in every attempt, so a verdict would only start the next one.
        if any(one["record"]["key"] == key and (one.get("reason") or "").startswith("diverged") for one in records):
            left |= {node.name for node in nodes(world.history.case.code) if node.op == "call" and node.is_unstable}
        for step, record in steps.items():
            is_held = record["on_failure"] == "hold" and record.get("next") == "resolve"
            is_skipped = world.history.continued_at is not None and step not in world.history.attempts[-1].called
            is_held |= is_skipped and world.history.held == "step" and record["step_of"]["key"] == key and step != LINK
            # A step that is claimed after the listing has another version, so the store refuses a stale verdict.
            if is_held and not world.running[step] and record["record"]["operation"] not in left:
                await _settle(fixture, world, step, record)


async def _settle(fixture: Fixture, world: World, step: str, record: Json) -> None:
    acts = [act for act in world.history.acts if act.step == step and act.result != "error"]
    if record["on_failure"] == "receipt":
        acts = [act for act in acts if fixture.committed([act.value])]
    act = acts[-1] if acts else None
    verdict: Json = {"verdict": "no_effect"}
    if act:
        outcome: Json = {"status": 200, "content_type": "application/json", "body_text": json.dumps(act.value)}
        if act.result == "declined":
            outcome |= {"status": 422, "headers": {"semel-declined": "true"}}
        verdict = {"verdict": "completed", "outcome": outcome}
    elif record.get("refuses_no_effect"):
        return
    answer = await fixture.api("resolve", record=record["record"], version=record["version"], evidence="log", **verdict)
    world.trace.append(f"the operator settles {step} as {verdict['verdict']}: {answer.get('detail', 'accepted')}")


def step_name(world: World, name: Json) -> str:
    """Finds a step by its key, as in tests/vectors/step-keys.json."""
    for step in world.running:
        operation, _, item = step.partition("#")
        digest = hashlib.sha256(f"{len(item)}:{item}".encode()).hexdigest()
        if operation == name["operation"] and name["key"].endswith(f"/{digest}"):
            return step
    return str(name["operation"])
