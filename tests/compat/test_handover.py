"""Each SDK finishes the open calls of releases and of other SDKs, with every effect once. Build the drivers first."""

import asyncio
import json
import os
import random

import psycopg
import pytest
from databases import Postgres
from handover import KINDS, PROGRAMS, Call, cuts, for_each, leave
from harness import HERE, clock, scratch, unix_s
from kit import Sandbox

# isort: split
# handover.py has put these on the path.
from handlers.fixture import TABLES, Fixture
from runner.steps import expect
from runner.waiting import bounded, eventually

DRIVERS = sorted(PROGRAMS)
#: Each driver leaves calls once and finishes calls once. The seed chooses for whom, so that long runs try every pair.
SHIFT = random.Random(os.environ.get("SEMEL_TEST_SEED", 0)).randrange(1, len(DRIVERS))
PAIRS = list(zip(DRIVERS, DRIVERS[SHIFT:] + DRIVERS[:SHIFT], strict=True))
#: The node's clock is set this long after a recording: its leases have lapsed, and its waits and resend windows go on.
AGE_S = 300
POLL_S = 0.5

pytestmark = pytest.mark.slow


async def wake(fixture, call):
    done = await fixture.call(call.key, "result")
    assert (done["result"], done.get("data")) == ("pending", "a redirect"), done
    if call.cut.step == "invoice":
        done = await fixture.call(call.inner_key, "wake")
    else:
        done = await fixture.process.command("wake", labels={"order": call.key})
    assert (done["result"], done["value"]) == ("ok", "1"), done


async def resolve_if_held(fixture, call):
    """Only a `once` step that is in doubt and has no check may need a person. Returns the record as it was."""
    if not (record := await fixture.record(call.key)).get("held"):
        return record
    assert (record["held"], call.cut.step, call.cut.is_checked) == ("step", "parcel", False), record
    page = await fixture.api("list", operation="parcel", state="indeterminate", page_size=1000)
    outcome = {"status": 200, "content_type": "application/json", "body_text": json.dumps(call.effects["parcel"][0])}
    for step in (one for one in page["records"] if one["step_of"]["key"] == call.key):
        name = {"record": step["record"], "version": step["version"]}
        await fixture.api("resolve", **name, evidence="the carrier's log", verdict="completed", outcome=outcome)
    return record


async def finish(fixture, calls):
    """The second SDK retries half of the calls, and then its worker gets the rest."""

    async def ask(call):
        await resolve_if_held(fixture, call)
        done = await fixture.call(call.key, **dict.fromkeys(call.context, "another tenant"))
        expect(f"whether {done} is pending", done["result"] == "pending", False)
        answers[call.key] = done["result"], done["value"]

    async def some_have_ended():
        await asyncio.sleep(POLL_S)
        records = {call: await resolve_if_held(fixture, call) for call in left}
        ended = {
            call for call, record in records.items() if record["state"] == "completed" and not record.get("durable")
        }
        expect(f"whether one of these calls has ended: {list(records.values())}", bool(ended), True)
        return ended

    answers, left = {}, set(calls)
    await for_each([call for call in calls if call.cut.how == "waits"], lambda call: wake(fixture, call))
    await for_each([call for call in calls if call.finisher == "retry"], lambda call: eventually(lambda: ask(call)))
    await fixture.start_worker()
    while left:  # The worker chooses the order, so the wait is bounded only for its next call.
        left -= await eventually(some_have_ended)
    await for_each([call for call in calls if call.finisher == "worker"], ask)
    return answers


def judge(fixture, call, answer):
    cut, path, results = call.cut, call.path(), {}
    assert [step for step in KINDS if call.effects[step]] == [step for step in KINDS if step in path]
    for step in path:
        effects = call.effects[step]
        if KINDS[step] == "transaction" and step != cut.declined:
            effects = list(fixture.committed(effects))
        elif KINDS[step] in ("transaction", "retry"):
            assert not fixture.committed(effects), f"{step} was declined, and has committed"
            effects = effects[-1:]
        assert len(effects) == 1, f"{step} has the effects {effects}"
        assert len(call.provider_keys[step]) <= 1, f"{step} was sent under two keys"
        assert call.given[step] == set(effects * (step != "mail")), f"what the function got from {step}"
        results[step] = effects[0]
    values = " ".join(value for step, value in results.items() if step != "mail")
    assert answer == (("declined", results[cut.declined]) if cut.declined else ("ok", values))
    done = (
        path if cut.how == "finished" else path[: path.index(cut.step) + (cut.how == "unreported")] if cut.step else []
    )
    assert not set(done) & set(call.resumed), "a finished step has run again"
    if cut.is_checked:
        assert f"{cut.step} check" in call.resumed
        assert (cut.step in call.resumed) == (cut.how == "before")
    assert set(call.contexts) == {call.context.get("context")}


async def finish_and_judge(fixture, calls):
    async def check(call):
        await bounded("the attempts to end", asyncio.gather(*call.attempts))
        judge(fixture, call, answers[call.key])

    for call in calls:
        call.is_handed_over = True
    answers = await finish(fixture, calls)
    await for_each(calls, check)


def sdk_of(archive):
    return archive.name.removeprefix("cuts-").removesuffix(".tar.xz")


async def hand_over(box, first, second):
    with psycopg.connect(url := Postgres(box).url) as database:
        database.execute(TABLES)
    async with Fixture(second, PROGRAMS[second], box, url) as fixture:
        await fixture.start()
        supports = fixture.process.supports
        await fixture.replace(PROGRAMS[first])
        if "record" not in (supports := supports & fixture.process.supports):
            pytest.skip("a driver does not store its argument as a record")
        chosen = [cut for cut in cuts() if supports.issuperset(cut.needs)]
        calls = [Call(fixture, cut, finisher) for cut in chosen for finisher in ("retry", "worker")]
        await leave(fixture, calls)
        await fixture.replace(PROGRAMS[second])
        await finish_and_judge(fixture, calls)


async def take_over(box, sdk):
    (database := Postgres(box)).load(box.dir / "keys/receipts.sql")
    with psycopg.connect(database.url) as connection:
        # A worker deletes old receipts by the database's clock, which is not set back.
        connection.execute("UPDATE semel_receipts SET touched_at = now()")
    box.env |= clock(unix_s((box.dir / "keys/made-at").read_text()) + AGE_S)
    async with Fixture("data", PROGRAMS[sdk], box, database.url) as fixture:
        await fixture.start()
        saved = json.loads((box.dir / "keys/cases.json").read_text())
        await finish_and_judge(fixture, [Call.load(fixture, one) for one in saved])


@pytest.mark.parametrize(
    "archive", sorted(HERE.glob("*/cuts-*.tar.xz")), ids=lambda one: f"{one.parent.name}-{sdk_of(one)}"
)
def test_todays_sdk_finishes_the_calls_of_a_release(archive):
    with scratch(archive) as root, Sandbox(root) as box:
        asyncio.run(take_over(box, sdk_of(archive)))


@pytest.mark.parametrize(("first", "second"), PAIRS)
def test_the_second_sdk_finishes_the_calls_of_the_first(box, first, second):
    asyncio.run(hand_over(box, first, second))
