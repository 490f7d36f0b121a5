"""What the metrics and doctor say of each function: its held requests, and its calls that hang."""

import re

from durable import PRINTS, Api, Call
from kit import Sandbox, start_cluster, start_dev, token, until

NAMED_MAX = 100


def test_held_requests_are_counted_by_operation_up_to_a_limit(box: Sandbox) -> None:
    [node] = start_cluster(box, 1, "metrics.tenant_labels = true")
    api = Api(node, token("acme"))

    def series() -> dict[str, float]:
        found = re.findall(r"(?m)^semel_operation_held_requests\{(.*)\} (\S+)$", node.get("/metrics").text)
        return {labels: float(value) for labels, value in found}

    for function in ["pay"] * 3 + ['news"letter'] * 2:
        call = Call(api, function)
        call.fail_step("send", may_have_acted=True)
        call.fail()
    # An inner call counts under the function that waits for it.
    outer, inner = Call(api, "pay", supports=["calls"]), Call(api, "capture")
    inner.fail_step("send", may_have_acted=True)
    inner.fail()
    outer.fail_step("semel.call", may_have_acted=True, method="retry", link={"call": inner.record})
    outer.fail()
    named = {'tenant="acme",operation="pay"': 4, r'tenant="acme",operation="news\"letter"': 2}
    until(lambda: series() == named | {'tenant="",operation=""': 0}, "a series for each function")

    records = [{"operation": f"job-{at}", "key": "one"} for at in range(NAMED_MAX + 5)]
    grants = api("batch", items=[{"claim": {"record": one, "fingerprints": PRINTS}} for one in records])["items"]
    owners = [{"record": one, "fence": grant["claim"]["fence"]} for one, grant in zip(records, grants, strict=False)]
    api("batch", items=[{"suspend": owner} for owner in owners])
    until(lambda: sum(series().values()) == 6 + len(records), "all of them to be counted")
    assert len(series()) == NAMED_MAX + 1 and series().items() >= named.items()
    assert series()['tenant="",operation=""'] == 7


def test_doctor_names_the_functions_whose_calls_hang(box: Sandbox) -> None:
    node = start_dev(box)
    api = Api(node)

    def hung(limit: str) -> list[str]:
        flags = [f"--admin-endpoint=http://{node.admin}", f"--max-indeterminate-age={limit}"]
        summaries = [one["summary"] for one in box.json("doctor", *flags, status=None)["findings"]]
        return sorted(summary.partition(" (")[0] for summary in summaries if "no progress" in summary)

    calls, ended = [Call(api, "export") for _ in range(8)], Call(api, "checkout")
    steps = [call.start("upload") for call in calls]
    mail = ended.start("mail", optional=True)
    ended.finish()
    api("claim", record={"operation": "plain", "key": "one"}, fingerprints=PRINTS, lease_ms=300_000)
    until(lambda: node.metric("semel_oldest_call_progress_age_seconds") >= 4, "the calls to age")
    for call in calls:
        assert api("renew", **call.owner)["state"] == "in_progress"
    assert hung("1h") == []
    assert hung("1s") == ["1 running call of checkout", "8 running calls of export"]
    assert "semel_operation_held_requests{" not in node.get("/metrics").text

    age = node.metric("semel_oldest_call_progress_age_seconds")
    for step in [*steps, mail]:
        assert api("complete", **step)["state"] == "completed"
    assert node.metric("semel_oldest_call_progress_age_seconds") < age
