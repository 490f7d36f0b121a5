"""What operators see of a call that waits for an outcome: in the metrics, doctor, the command line and the console."""

import json
import time
from html import escape
from typing import Any
from urllib.parse import urlencode

import pytest
from durable import Api, Call, outcome
from kit import Sandbox, start_dev, until

LATER = ["later"]
DAY_MS = 86_400_000
DATA = json.dumps({"redirect": "<script>\u202e</script>"}, ensure_ascii=False)
QUIET = ["indeterminate", "held_requests"] + [
    f"oldest_{what}_age_seconds" for what in ("indeterminate", "held_request", "due")
]


@pytest.fixture
def api(box: Sandbox) -> Api:
    node = start_dev(box)
    box.env |= {"SEMEL_ENDPOINT": node.url, "SEMEL_ADMIN_ENDPOINT": f"http://{node.admin}"}
    return Api(node)


def waiting(api: Api, later_ms: int = DAY_MS, **fields: Any) -> Call:
    """A call that has charged, and whose step `paid` waits."""
    call = Call(api, supports=LATER, **fields)
    call.run("charge")
    paid = call.start("paid", method="retry")
    assert "state" in api("suspend", record=paid["record"], fence=paid["fence"], later_ms=later_ms)
    assert "waiting" in api("suspend", **call.owner, ending="wait", data=DATA)
    return call


def gauges(api: Api) -> dict[str, float]:
    """Those that are not zero."""
    values = {name: api.node.metric(f"semel_{name}") for name in [*QUIET, "waiting_calls"]}
    return {name: value for name, value in values.items() if value}


def doctor(box: Sandbox) -> list[str]:
    findings = box.json("doctor", "--max-indeterminate-age=1s", status=None)["findings"]
    return [one["summary"] for one in findings if one["check"] == "indeterminate" and one["status"] != "ok"]


def page(api: Api, call: Call) -> str:
    return api.node.get(f"/console/record?{urlencode(call.record)}").text


def due(api: Api) -> set[str]:
    return {one["record"]["key"] for one in api.due(supports=LATER)}


def test_a_waiting_call_is_shown_raises_nothing_and_is_woken(api: Api, box: Sandbox) -> None:
    first, second = (waiting(api, labels={"intent": name}) for name in ("pi_1", "pi_2"))
    end = first.read()["waiting"]["until"]
    assert api("result", record=first.record)["waiting"]["until"] == end
    time.sleep(2.5)
    assert (gauges(api), doctor(box), due(api)) == ({"waiting_calls": 2}, [], set())
    counts = [line for line in api.node.get("/metrics").text.splitlines() if line.startswith("semel_claim_")]
    assert counts and all(line.endswith(" 0") for line in counts), counts

    shown = box.run("get", "intent=pi_1", "--with-outcome")
    rows = [line.split() for line in shown.stdout.splitlines()]
    assert ["waiting", "for", "paid"] in rows and ["waiting", "until", end] in rows
    assert ["paid", "waiting"] in rows and "Nobody has to act" in shown.stdout
    assert '"<script>\\u{202e}</script>"' in shown.stdout
    assert f"semel wake checkout {first.key}" in shown.stderr and "semel resolve" not in shown.stderr
    table = box.run("find", "pi_1").stdout
    assert f"waits until {end}" in table and "paid (waiting)" in table

    text = page(api, first)
    part = text.partition('id="waiting"')[2].partition("</dl>")[0]
    assert "paid" in part and f'datetime="{end}"' in part and escape("<script>\ufffd</script>") in part
    assert 'data-state="waiting"' in text and "Nobody has to act" in text and 'name="verdict"' not in text
    overview = api.node.get("/console/overview").text
    assert ">No request is held" in overview and ">2 wait for an outcome" in overview
    assert "finishing" not in overview.partition("<main")[2]
    assert "waits for an outcome" in box.run("cancel", "checkout", first.key, status=1).stderr

    assert box.json("wake", "--label", "intent=other") == {"woken": 0}
    assert box.json("wake", "--label", "intent=pi_1") == {"woken": 1} and due(api) == {first.key}
    # The time for which it has waited is no delay of a worker.
    assert api.node.metric("semel_oldest_due_age_seconds") < 2
    assert box.run("wake", "checkout", second.key).stdout.split() == ["woken", "1"]
    assert due(api) == {first.key, second.key}
    for wrong in ([], ["checkout"], ["--label=intent"], ["checkout", first.key, "--label=intent=pi_1"]):
        box.run("wake", *wrong, status=2)


def test_a_waiting_call_that_no_worker_takes_or_that_is_stopped_is_reported(api: Api, box: Sandbox) -> None:
    overdue, stopped = waiting(api, later_ms=1000), waiting(api)
    until(lambda: api.node.metric("semel_oldest_due_age_seconds") >= 2, "the call to be overdue")
    assert set(gauges(api)) == {"waiting_calls", "oldest_due_age_seconds"} and due(api) == {overdue.key}
    [warning] = doctor(box)
    assert "for a worker" in warning
    assert "Nobody has to act" not in page(api, overdue) + box.run("get", "checkout", overdue.key).stdout

    box.run("stop", "checkout", stopped.key, "--reason=fraud")
    assert [gauges(api)[name] for name in ("waiting_calls", "held_requests")] == [1, 1]
    assert "No call was woken" in box.run("wake", "checkout", stopped.key).stderr
    assert 'id="waiting"' not in page(api, stopped)


def test_a_contradicted_call_is_explained_and_continued(api: Api, box: Sandbox) -> None:
    def ship() -> Any:
        return api("claim", **call.step_claim("ship"), settles_after_ms=1)

    api("policy/set", policy={"effect_ms_max": 1})
    call = Call(api, supports=LATER)
    step, sent = call.name_of("ship"), ship()
    api("suspend", record=step, fence=sent["fence"], in_flight=True)
    call.fail()
    until(lambda: due(api), "the call to be due")
    call.attempt(resumes=True, kept_request=None)
    assert "state" in api("release", record=step, fence=ship()["fence"], checked=True)
    assert "state" in api("complete", record=step, fence=ship()["fence"], outcome=outcome("second parcel"))
    api("complete", record=step, fence=sent["fence"], outcome=outcome("first parcel"))
    call.fail()
    assert call.read()["held"] == "contradicted" and gauges(api)["held_requests"] == 1
    shown = box.run("get", "checkout", call.key)
    assert "may have happened twice" in shown.stdout and "semel continue --version" in shown.stderr
    assert "may have happened twice" in page(api, call) and 'value="continue"' in page(api, call)
    box.run("continue", "checkout", call.key, "--reason=the second parcel is cancelled")
    assert "held" not in call.read() and "held_requests" not in gauges(api)
