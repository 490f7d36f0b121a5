"""`POST /v1/calls` on a real node."""

import base64
import json
import time

import pytest
from kit import Node, form, start_cluster, start_dev, write_tokens


def line(method, key, **fields):
    return f"{method} - {json.dumps({'record': {'operation': 'pay', 'key': key}, **fields})}"


def share(node, *lines):
    """For each call, `alone`, or its status and its answer, error code or state."""
    response = node.post("calls", "".join(f"{one}\n" for one in lines).encode())
    assert (response.status, response.headers["semel-calls"], response.text[-1]) == (200, "64", "\n")

    def summary(status, text):
        body = json.loads(text)
        return f"{status} {body.get('answer') or body.get('code') or body['state']}"

    return [one if one == "alone" else summary(*one.split(" ", 1)) for one in response.text.splitlines()]


def test_each_call_gets_its_own_answer(box):
    node = start_dev(box)
    node.complete("done")
    node.complete("large", body=bytes(20_000))
    fences = {key: node.claim(key, lease_ms=600_000)["fence"] for key in ("running", "ending", "freed", "failed")}
    large = {"status": 200, "body": base64.b64encode(bytes(20_000)).decode()}
    expected = {
        line("claim", "new", request={}, wait_ms=30_000): "200 new",
        line("claim", "done", request={}): "200 completed",
        line("claim", "done", request=2): "200 conflict",
        line("claim", "running", request={}): "200 in_progress",
        line("claim", "running", request={}, wait_ms=30_000): "alone",
        line("claim", "large", request={}): "alone",
        line("get", "large", with_outcome=True): "alone",
        line("get", "absent"): "404 not_found",
        line("complete", "running", fence=fences["running"], outcome=large): "alone",
        line("complete", "ending", fence=fences["ending"], outcome={"status": 200}): "200 completed",
        line("suspend", "failed", fence=fences["failed"], in_flight=True): "200 indeterminate",
        line("renew", "running", fence=fences["running"]) + "\r": "200 in_progress",
        line("release", "running", fence=fences["freed"]): "409 stale_fence",
        line("forget", "done"): "400 invalid_argument",
        'claim - {"record":': "400 invalid_argument",
        "": "400 invalid_argument",
    }
    assert dict(zip(expected, share(node, *expected), strict=True)) == expected
    assert node.call("get", "running")["state"] == "in_progress"

    twins = [line("claim", "twin", request={})] * 64
    refused = node.post("calls", "\n".join([*twins, twins[0]]).encode())
    assert (refused.status, refused.json()["effect"]) == (400, "none")
    assert sorted(share(node, *twins)) == ["200 in_progress"] * 63 + ["200 new"]


def test_each_call_needs_its_own_permission(box):
    write_tokens(box, "acme", permissions="reconcile")
    [node] = form([Node(box).start()])
    assert share(node, line("claim", "k", request={}), line("get", "k")) == ["403 forbidden", "404 not_found"]
    assert node.post("calls", line("get", "k").encode(), tenant="nobody").status == 401


@pytest.mark.slow
def test_a_claim_that_waits_for_a_late_report_delays_no_other_call(box):
    [node] = start_cluster(box, 1)
    late = {"record": {"operation": "pay", "key": "late"}}
    fence = node.claim("late", lease_ms=1000)["fence"]
    node.kill()
    time.sleep(4)
    node.start().wait_ready()
    assert share(node, line("claim", "late", request={}), line("claim", "k", request={})) == ["alone", "200 new"]
    items = [{"claim": {**late, "request": {}}}, {"complete": {**late, "fence": fence, "outcome": {"status": 200}}}]
    claim, report = node.api("batch", {"items": items})["items"]
    assert (claim["refused"]["code"], claim["refused"]["effect"]) == ("rate_limited", "none")
    assert report["complete"]["state"] == "completed"
