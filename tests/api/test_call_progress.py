"""What feature level 8 adds to durable functions, through the HTTP API and the command line."""

import json
from typing import Any

import pytest
from durable import ARGUMENTS, PRINTS, Api, Call, interrupted, outcome
from kit import Node, Sandbox, form, leader_of, request, start_dev, token, until, write_tokens

LINK = "semel.call"
CONTEXT = '{"tenant":"secret-tenant"}'
TRACE = f"00-{'1a' * 16}-{'2b' * 8}-01"


@pytest.fixture
def api(box: Sandbox) -> Api:
    node = start_dev(box)
    box.env["SEMEL_ENDPOINT"] = node.url
    return Api(node)


def names(records: list[Any]) -> list[str]:
    return [record["operation"] for record in records]


def test_a_further_attempt_gets_what_the_first_claim_brought(api: Api) -> None:
    def alone(body: Any, trace: str) -> Any:
        return request(f"{api.node.url}/v1/claim", body, headers={"traceparent": trace}).json()

    def shared(body: Any, trace: str) -> Any:
        return json.loads(request(f"{api.node.url}/v1/calls", f"claim {trace} {json.dumps(body)}\n".encode()).text[4:])

    for number, (send, trace, kept) in enumerate([(alone, TRACE, TRACE), (shared, TRACE, TRACE), (alone, "x", None)]):
        record = {"operation": f"checkout-{number}", "key": "k"}
        claim = {"record": record, "fingerprints": PRINTS, "steps": True, "durable": True, "kept_request": "[2]"}
        first = send(claim | {"kept_request": ARGUMENTS, "context": CONTEXT}, trace)
        assert first["feature_level"] == 8 and not {"kept_request", "context", "order"} & set(first)
        assert api("suspend", record=record, fence=first["fence"], ending="hand_over")["state"] == "indeterminate"
        assert api("claim", **claim, supports=["calls"])["held"] == "unsupported"
        assert api.due(record["operation"]) == []
        assert [due["lapses"] for due in api.due(record["operation"], supports=["context", "unknown"])] == [0]
        again = send(claim | {"context": "{}"}, TRACE.replace("1a", "3c"))
        assert [again.get(name) for name in ("kept_request", "context", "traceparent")] == [ARGUMENTS, CONTEXT, kept]


def test_the_order_counts_a_write_from_after_to_its_last_read(api: Api) -> None:
    call = Call(api)
    slow, fast = call.start("slow"), call.start("fast")
    call.fail_step("mail", may_have_acted=False, optional=True)
    assert api("claim", **call.step_claim("open", fast, "retry"), reads=call.reads("z", "a"))["answer"] == "new"
    api("complete", **slow)
    call.fail()
    call.attempt()
    assert names(call.grant["order"]) == ["mail", "fast", "z", "a", "slow"]


def test_the_node_leaves_the_wait_of_a_step_to_an_sdk_that_supports_calls(api: Api) -> None:
    call = interrupted(api, supports=["calls"])
    call.attempt()
    assert call.reach("ship")["answer"] == "in_progress"
    assert call.reach("charge")["answer"] == "completed"
    call.run("ship")


def test_the_answers_tell_a_promise_and_a_hold(api: Api) -> None:
    for send in [api, api.shared, api.batched]:
        call = Call(api, supports=["calls"])
        assert "feature_level" not in send("claim", **call.claim)
        assert send("claim", **call.claim, keep=True)["feature_level"] == 8
        assert send("suspend", **call.owner, ending="hold")["held"] == "code"
        assert call.read()["waits_for"] == "person"
        call.attempt()
        call.fail_step("ship", may_have_acted=True)
        assert send("suspend", **call.owner)["held"] == "step"


def test_steps_and_links_each_have_a_limit_that_holds_the_call_at_once(api: Api) -> None:
    call = Call(api, supports=["calls"])
    for claim in [call.step_claim(LINK, None, "retry", link={}), call.step_claim("mail")]:
        records = [claim["record"] | {"key": f"{claim['record']['key']}/{item}"} for item in range(257)]
        claims = [{"claim": claim | {"record": record}} for record in records[1:]]
        # A busy debug build can't apply all 256 before a request times out.
        granted = [item for at in range(0, 256, 16) for item in api("batch", items=claims[at : at + 16])["items"]]
        assert [item["claim"]["answer"] for item in granted] == ["new"] * 256
        assert "at most 256" in api("claim", **claim | {"record": records[0]})["detail"]
    assert api("suspend", **call.owner)["held"] == "code"


def test_an_outer_call_follows_its_inner_call(api: Api, box: Sandbox) -> None:
    outer, inner = Call(api, supports=["calls"]), interrupted(api, "payment")
    outer.fail_step(LINK, may_have_acted=True, method="retry", link={"call": inner.record})
    outer.fail()
    assert (api.due(), outer.read()["waits_for"]) == ([], "worker")
    assert "waits for a call inside it" in box.run("list", "--state=indeterminate").stdout
    assert api("cancel", record=outer.record)["state"] == "indeterminate"
    api("stop", record=inner.record, reason="test")
    assert (outer.read()["held"], outer.read()["steps"][0]["actions"]) == ("inner_call", [])
    verdict = {"version": inner.read()["version"], "verdict": "completed", "outcome": outcome(1), "evidence": "paid"}
    assert api("resolve", record=inner.record, **verdict)["state"] == "completed"
    assert len(api.due()) == 1
    outer.resume()
    assert names(outer.grant["earlier_steps"]) == [LINK]
    assert outer.finish(outer.start(LINK, method="retry", link={"call": inner.record}))["state"] == "completed"


def test_a_call_that_keeps_lapsing_is_listed_but_not_held(api: Api, box: Sandbox) -> None:
    call = Call(api, lease_ms=1)
    for _ in range(2):
        call.attempt(wait_ms=10_000)
    until(lambda: call.read().get("lapses") == 3, "the third lapse")
    assert (call.read()["waits_for"], call.read().get("held"), api.due()) == ("person", None, [])
    assert "tried rarely: 3 attempts" in box.run("list").stdout
    api("continue", record=call.record, reason="rolled back")
    assert call.wait_due()["lapses"] == 0


def test_malformed_members_are_refused(api: Api) -> None:
    call = Call(api)
    refused = {
        "at most 8192": call.claim | {"context": json.dumps("x" * 8191)},
        "holds JSON text": call.claim | {"context": "{"},
        "at most 16": call.claim | {"supports": ["calls"] * 17},
        "need durable": call.claim | {"durable": False, "keep": True},
        "the operation semel.call": call.step_claim("charge", None, "retry", link={}),
        "on_failure=retry": call.step_claim(LINK, None, "hold", link={}),
        "a required step": call.step_claim(LINK, None, "retry", link={}, optional=True),
        "of the same request": call.step_claim(LINK, None, "retry", link={"inside": call.record}),
    }
    for text, claim in refused.items():
        assert text in api("claim", **claim)["detail"]
    assert "keep, hand_over, hold or wait" in api("suspend", **call.owner, ending="later")["detail"]


def test_giving_up_a_call_reaches_the_call_inside_it(box: Sandbox, api: Api) -> None:
    outer, inner = Call(api, supports=["calls"]), interrupted(api, "shipping")
    link = outer.start(LINK, method="retry", link={"call": inner.record})
    api("suspend", record=link["record"], fence=link["fence"])
    outer.fail(ending="keep")
    api("stop", record=outer.record, reason="given up")
    assert inner.read()["held"] == "stopped"
    [step] = outer.read()["steps"]
    assert (step["call"]["key"], step["actions"]) == (inner.key, [])
    assert f"inner call: shipping {inner.key}" in box.run("get", "checkout", outer.key).stdout
    verdict = {"record": link["record"], "verdict": "completed", "outcome": outcome(None), "evidence": "none"}
    assert "still open" in api("resolve", **verdict, version=outer.read(LINK)["version"])["detail"]
    api("continue", record=outer.record, reason="after all")
    assert "held" not in inner.read() | outer.read()


def test_links_and_contexts_with_a_narrow_token_on_an_encrypted_follower(box: Sandbox) -> None:
    box.run("keys", "generate", "--out=seal.keys")
    write_tokens(box, "acme")
    nodes = form([Node(box, number, 'seal.key_file = "seal.keys"').start() for number in [1, 2, 3]])
    leader = leader_of(nodes)
    node = next(node for node in nodes if node is not leader)

    def issue(operation: str) -> Api:
        grant = {"tenant": "acme", "permissions": ["claim", "finish"], "operations": [operation]}
        return Api(node, node.api("token/create", grant, "admin")["token"])

    def keys(verb: str, **body: Any) -> Any:
        return request(f"{leader.admin}/v1/admin/keys/{verb}", body, token("admin")).json()

    # This comes first, because the audit row of a new token would keep the old key.
    call = Call(Api(node, token("acme")), supports=["calls"], context=CONTEXT)
    assert keys("rotate", data=True, tenant="acme")["data_keys"] == 1
    until(lambda: not keys("status")["reseal"], "the old data key to be dropped")

    own, other = issue("checkout"), issue("payment")
    call.api, hidden = own, Call(other, "payment")
    assert call.reach(LINK, method="retry")["code"] == "forbidden"
    assert other("claim", **call.step_claim(LINK, None, "retry", link={}))["code"] == "forbidden"
    link = call.start(LINK, method="retry", link={"call": hidden.record})
    assert other("complete", **link)["code"] == "stale_fence"
    assert other("get", record=link["record"])["code"] == "forbidden"
    assert own.batched("suspend", record=link["record"], fence=link["fence"])["state"] == "indeterminate"
    call.fail(ending="hand_over")
    assert len(own.due(supports=["context"])) == 1, "it doesn't wait for a call that its token doesn't cover"

    call.attempt()
    assert (call.grant["context"], names(call.grant["earlier_steps"])) == (CONTEXT, [LINK])
    assert call.finish(call.start(LINK, method="retry", link={}))["state"] == "completed"
    node.stop()
    assert not any(b"secret-tenant" in file.read_bytes() for file in node.data.rglob("*") if file.is_file())
