"""Durable functions through the HTTP API and the command line."""

import base64
import hashlib
from typing import Any

import pytest
from durable import ARGUMENTS, PRINTS, Api, Call, interrupted, outcome
from kit import Node, Sandbox, form, leader_of, request, start_dev, token, until, write_tokens


@pytest.fixture
def api(box: Sandbox) -> Api:
    node = start_dev(box)
    box.env["SEMEL_ENDPOINT"] = node.url
    return Api(node)


def issue(node: Node, permissions: str, tenant: str = "acme", operations: str = "*") -> Api:
    grant = {"tenant": tenant, "permissions": permissions.split(), "operations": operations.split()}
    made = node.api("token/create", grant, "admin")
    assert set(made.get("permissions", [])) == set(grant["permissions"]), made
    return Api(node, made["token"])


def test_three_steps_take_five_log_entries_and_an_idle_worker_none(api: Api) -> None:
    def entries(send: Any) -> float:
        before, call, after = api.entries(), Call(api), None
        assert call.grant["durable"] and call.grant["follows_path"]
        for step, method in [("price", "retry"), ("order", "receipt"), ("mail", "hold")]:
            claim = call.step_claim(step, after, method, labels={step: "1"})
            grant = send("claim", **claim, reads=call.reads(f"before-{step}"))
            after = {"record": call.name_of(step), "fence": grant["fence"], "outcome": outcome(step)}
        assert [step["state"] for step in call.read()["steps"]] == ["completed"] * 5 + ["in_progress"]
        result = send("complete", **call.owner, outcome=outcome(1), after=after, reads=call.reads("last"))
        assert [result["state"], call.read("last")["state"]] == ["completed"] * 2
        assert list(call.read()["labels"]) == ["mail", "order", "price"]
        assert [api.due() for _ in range(5)] == [[]] * 5
        return api.entries() - before

    # The first call opens the tenant, and a new node writes a few entries of its own.
    for send in [api, api.shared, api.batched]:
        assert min(entries(send) for _ in range(3)) == 5


def test_nothing_follows_a_result_that_is_refused(api: Api) -> None:
    api("policy/set", policy={"outcome_bytes_max": 20})
    call, other = Call(api), Call(api)
    charge = call.start("charge")
    wrong = {
        "stale_fence": {**charge, "fence": "1"},
        "outcome_too_large": {**charge, "outcome": outcome("x" * 50)},
        "invalid_argument": other.start("charge"),
    }
    for code, after in wrong.items():
        assert [call.reach("mail", after)["code"], call.finish(after)["code"]] == [code, code]
    api("complete", **charge | {"outcome": outcome("another")})
    assert [call.reach("mail", charge)["code"], call.finish(charge)["code"]] == ["outcome_immutable"] * 2
    assert (call.read("mail")["code"], call.read()["state"]) == ("not_found", "in_progress")


def test_no_step_follows_a_read_that_is_refused_and_a_retry_replays_the_others(api: Api) -> None:
    api("policy/set", policy={"outcome_bytes_max": 20})
    call, other = Call(api), Call(api)
    assert call.grant["takes_reads"]
    wrong = [
        ("outcome_too_large", call.reads("large", value="x" * 50) + call.reads("tax")),
        ("invalid_argument", other.reads("price")),
        ("invalid_argument", call.reads(*"abcdefghijklmnopq")),
        ("invalid_argument", call.reads("price", value=10) + call.reads("price", value=20)),
    ]
    for code, reads in wrong:
        assert api("claim", **call.step_claim("charge"), reads=reads)["code"] == code
        assert [call.read("charge")["code"], call.read("tax")["code"]] == ["not_found"] * 2
    grant = api("claim", **call.step_claim("charge"), reads=call.reads("price", value=10))
    api("complete", record=call.name_of("charge"), fence=grant["fence"], outcome=outcome(1))
    call.fail()
    call.attempt()
    assert "takes_reads" not in call.grant
    assert api("claim", **call.step_claim("charge"), reads=call.reads("price", value=20))["code"] == "wrong_state"
    assert base64.b64decode(call.reach("price", method="retry")["outcome"]["body"]) == b"10"


def test_a_result_is_recorded_although_the_claim_starts_nothing(api: Api) -> None:
    call = Call(api)
    call.run("done")
    call.start("running")
    for step, answer in [("done", "completed"), ("running", "in_progress")]:
        assert call.reach(step, call.start(f"before-{step}"))["answer"] == answer
        assert call.read(f"before-{step}")["state"] == "completed"


def test_bad_fields_are_refused_but_not_in_the_claim_of_a_report(api: Api) -> None:
    call = Call(api)
    charge = call.start("charge")
    cases: list[tuple[str, dict[str, Any], str]] = [
        ("claim", call.claim | {"steps": None}, "durable needs steps"),
        ("claim", call.claim | {"kept_request": None}, "durable needs kept_request"),
        ("claim", call.claim | {"durable": None, "resumes": True}, "resumes needs durable"),
        ("claim", call.claim | {"after": charge}, "after needs step_of"),
        ("claim", call.step_claim("mail", charge | {"outcome": None}), "after: outcome is required"),
        ("due", {"operations": []}, "name 1 to 256 functions"),
        ("stop", {"record": call.record, "reason": " "}, "reason must not be empty"),
    ]
    for verb, body, detail in cases:
        assert detail in api(verb, **body)["detail"]
    report = {"claim": call.claim | {"kept_request": None}, "proof": call.grant["proof"]}
    assert call.finish(charge, **report)["state"] == "completed"


def test_new_steps_outside_a_durable_function_are_refused_without_a_write(api: Api) -> None:
    record, former = {"operation": "checkout", "key": "k"}, {"operation": "POST /orders", "key": "k"}
    claim = {"record": record, "fingerprints": PRINTS, "steps": True, "kept_request": ARGUMENTS}

    def entries(send: Any, fields: dict[str, Any]) -> float:
        before = api.entries()
        assert send("claim", **claim | fields).get("code") == "invalid_argument"
        return api.entries() - before

    for send in (api, api.batched):
        for fields in ({}, {"durable": False}, {"formerly": [former]}):
            # A new node writes a few entries of its own.
            assert min(entries(send, fields) for _ in range(3)) == 0, (send, fields)
    assert [api("get", record=name).get("code") for name in (record, former)] == ["not_found"] * 2
    assert api("claim", **claim, formerly=[former], durable=True)["answer"] == "new"


def test_workers_get_what_is_due_by_function_and_service(api: Api, box: Sandbox) -> None:
    start = api("due", operations=["checkout"])["time"]
    many = [interrupted(api, service="shop") for _ in range(6)]
    rare, killed = interrupted(api, "refund"), Call(api, "killed", lease_ms=1000, labels={"order": "7"})
    for call in [many[-1], rare, killed]:
        call.wait_due()
    draws = [{one["record"]["key"] for one in api.due("checkout", "refund", limit=2)} for _ in range(20)]
    assert all(rare.key in keys for keys in draws) and len(set().union(*draws)) > 2
    assert [len(api.due(service=name)) for name in ["shop", "other"]] == [6, 0]
    assert api.due(before=start) == []

    until(lambda: api.node.metric("semel_oldest_due_age_seconds") > 0, "the backlog to age")
    doctor = box.run("doctor", f"--admin-endpoint=http://{api.node.admin}", "--max-indeterminate-age=0s", status=None)
    assert "for a worker" in doctor.stdout

    api("policy/set", policy={"indeterminate_max": "1", "key_bytes_min": 40})
    assert killed.resume()["kept_request"] == ARGUMENTS
    assert (api.due("killed"), killed.read()["labels"]) == ([], {"order": "7"})
    killed.run("charge")
    for call in [*many, rare]:
        api("stop", record=call.record, reason="test")
    assert api.node.metric("semel_oldest_due_age_seconds") == 0
    assert len(api("list")["records"]) == 16


def test_the_backlog_of_another_service_hides_no_call(api: Api) -> None:
    first = Call(api, service="other", lease_ms=1000)
    for batch in range(2):
        names = [{"operation": "checkout", "key": f"{first.key}-{batch}-{number}"} for number in range(200)]
        api("batch", items=[{"claim": first.claim | {"record": name}} for name in names])
    own = Call(api, service="shop", lease_ms=1100)
    # With so many functions, one scan reads only 256 entries of each.
    functions = ["checkout", *map(str, range(255))]
    [found] = until(lambda: api.due(*functions, service="shop"), "the call behind the backlog")
    assert found["record"]["key"] == own.key


def test_a_step_off_the_path_waits_and_is_then_held(api: Api, box: Sandbox) -> None:
    renamed, beside = interrupted(api), interrupted(api)
    for call in [renamed, beside]:
        call.attempt()
    before = api.entries()
    assert api.shared("claim", **renamed.step_claim("pay")) is None
    assert api.batched("claim", **beside.step_claim("mail"))["answer"] == "in_progress"
    assert [beside.reach(step)["answer"] for step in ["charge", "mail"]] == ["completed", "new"]
    diverged = renamed.reach("pay")
    assert api.entries() - before < 15, "polls must stay out of the log"
    assert (diverged["answer"], diverged["held"]) == ("indeterminate", "diverged")
    assert diverged["reason"].startswith("diverged: the code reached the step `pay` without the step `charge`")
    assert "step" not in diverged
    assert renamed.finish()["detail"].startswith("diverged: the code reached its end without the step `charge`")
    renamed.fail()
    assert "runs again under its new name" in box.run("get", "checkout", renamed.key).stdout
    assert "held: diverged" in box.run("list", "--state=indeterminate").stdout
    go_on = ["continue", "checkout", renamed.key, "--reason=the charge was refunded"]
    assert "taken effect: `charge`" in box.run(*go_on, status=1).stderr
    assert renamed.read()["held"] == "diverged"
    box.run(*go_on, "--skip-steps")
    renamed.attempt()
    assert "earlier_steps" not in renamed.grant
    assert renamed.finish(renamed.start("pay"))["state"] == "completed"


def test_an_operator_stops_a_call_and_declines_its_step(api: Api, box: Sandbox) -> None:
    call = Call(api)
    order = call.start("order")
    box.run("stop", "checkout", call.key, "--reason=fraud")
    assert call.reach("charge", order)["held"] == "stopped"
    call.fail()
    assert [api("claim", **call.claim)["held"], call.read()["held"]] == ["stopped"] * 2
    page = api.node.get(f"/console/record?tenant=default&operation=checkout&key={call.key}").text
    assert "Somebody has stopped it" in page and 'value="continue"' in page
    box.run("continue", "checkout", call.key, "--reason=cleared")
    assert "stopped: fraud" in box.run("history", "checkout", call.key).stdout

    call.attempt()
    call.reach("order")
    call.fail_step("charge", may_have_acted=True)
    call.fail()
    assert "still held" in box.run("continue", "checkout", call.key, "--reason=again").stderr
    resolve = ["resolve", *call.name_of("charge").values(), "--evidence=the dashboard", "--declined"]
    assert "must be JSON" in box.run(*resolve, "expired", status=2).stderr
    box.run(*resolve, '"expired"')
    stored = call.read("charge")["outcome"]
    assert (stored["status"], stored["headers"]) == (422, {"semel-declined": "true"})
    assert base64.b64decode(stored["body"]) == b'"expired"'


def test_a_step_is_not_declined_while_its_request_may_be_on_its_way(api: Api, box: Sandbox) -> None:
    call = Call(api)
    step = {"operation": "charge", "key": f"{call.grant['downstream_key']}/{'ab' * 32}"}
    grant = api("claim", **call.step_claim("charge") | {"record": step})
    api("policy/set", policy={"effect_ms_max": 3_600_000})
    api("suspend", record=step, fence=grant["fence"], in_flight=True)
    decline = ["resolve", "checkout", call.key, "--step=charge", "--declined=null", "--evidence=no charge"]
    assert "may still" in box.run(*decline, status=None).stderr
    assert api("get", record=step)["state"] == "indeterminate"
    api("policy/set", policy={"effect_ms_max": 0})
    box.run(*decline)


def test_an_anonymous_call_is_not_cancelled_under_an_empty_principal(api: Api, box: Sandbox) -> None:
    record = {"operation": "checkout", "key": "first", "principal": hashlib.sha256(b"anonymous").hexdigest()}
    Call(api, record=record)
    for key in ["first", "late"]:
        assert "`anonymous`" in box.run("cancel", "checkout", key, "--principal=", status=None).stderr
    box.run("cancel", "checkout", "late", "--principal=anonymous")


def test_a_stopped_call_is_ended_in_the_order_that_the_errors_name(api: Api, box: Sandbox) -> None:
    box.file("body", "1")
    endings = {"--no-effect": ["cancel"], "--completed=body": ["resolve", "--declined=null", "--evidence=refunded"]}
    for verdict, ending in endings.items():
        call = Call(api)
        call.fail_step("charge", may_have_acted=True)
        call.fail()
        api("stop", record=call.record, reason="fraud")
        assert "its step `charge`" in box.run(*ending, "checkout", call.key, status=1).stderr
        box.run("resolve", *call.name_of("charge").values(), verdict, "--evidence=the dashboard")
        box.run(*ending, "checkout", call.key)


def test_a_held_step_is_found_and_settled_by_the_labels_of_its_request(api: Api, box: Sandbox) -> None:
    call = Call(api)
    call.fail_step("charge", may_have_acted=True, labels={"order": "73021"})
    call.fail(labels={"cart": "c-9"})
    for text in ["73021", "c-9"]:
        assert [one["record"]["operation"] for one in api("find", text=text)["records"]] == ["checkout", "charge"]
    box.file("ran.csv", "order\n73021\n")
    box.file("body", "1")
    match = ["--match=label.order=order", "--ran=all", "--operation=charge", "--completed=body"]
    box.run("resolve", "--file=ran.csv", *match, "--evidence=statement")
    box.run("resolve", "--apply=ran.csv.plan")
    assert call.read("charge")["state"] == "completed"

    crowded = Call(api)
    for step in "abc":
        crowded.run(step, labels={f"{step}{number}": "1" for number in range(16)})
    assert len(crowded.read()["labels"]) == 32


def test_a_worker_needs_its_permission_and_sees_only_its_own_calls(box: Sandbox) -> None:
    write_tokens(box, "acme", "other", permissions="claim finish")
    box.run("keys", "generate", "--out=seal.keys")
    [node] = form([Node(box, 1, 'seal.key_file = "seal.keys"').start()])
    worker, other = Api(node, token("acme")), Api(node, token("other"))
    call, running = interrupted(worker), Call(worker)
    assert call.wait_due()["kept_request"] == ARGUMENTS
    without = issue(node, "claim reconcile read_outcomes administer")
    for refusal in [without("due", operations=["checkout"]), without("claim", **call.claim, resumes=True)]:
        assert refusal["code"] == "forbidden" and "`finish` permission" in refusal["detail"]
    # The administrator of an upgraded cluster lacks the permission too, but must be able to give it.
    assert without("token/create", permissions=["finish"], operations=["*"])["permissions"] == ["finish"]
    reader, narrow = issue(node, "finish"), issue(node, "claim finish", operations="refund")
    assert reader("open-keys", downstream_keys=["unknown"])["open"] == []
    assert [len(one.due("checkout", "refund")) for one in [reader, narrow, other]] == [1, 0, 0]
    [named] = reader.due()
    assert named["record"]["key"] == call.key and "secret-cart" not in str(named) and not named.get("labels")
    assert narrow("policy/get")["policy"]["evidence_s"] == 30 * 86400
    forbidden = [
        narrow("policy/get", operation="checkout"),
        other("policy/get", tenant="acme"),
        worker("policy/set", policy={}),
        other("due", tenant="acme", operations=["checkout"]),
        reader("claim", **call.claim, resumes=True),
        reader("list"),
        worker("stop", record=call.record, reason="x"),
        worker("continue", record=call.record, reason="x"),
        issue(node, "claim", operations="checkout mail")(
            "claim", **running.step_claim("mail", running.start("charge"))
        ),
        issue(node, "claim administer")("token/create", permissions=["finish"], operations=["*"]),
    ]
    assert [one.get("code") for one in forbidden] == ["forbidden"] * len(forbidden)
    limited = Call(issue(node, "claim", operations="checkout"))
    refusal = limited.finish(reads=limited.reads("price"))
    assert refusal["code"] == "wrong_state" and "the step `price`" in refusal["detail"]


def leave_mail_held(api: Api) -> Call:
    call = Call(api)
    call.fail_step("mail", may_have_acted=True, after=call.start("charge"), optional=True, labels={"order": "7"})
    assert call.finish()["state"] == "completed"
    assert (call.read()["durable"], call.read()["held"]) == (True, "step")
    return call


def send_held_mail(call: Call) -> None:
    verdict = ["resolve", *call.name_of("mail").values(), "--no-effect", "--evidence=the mail log"]
    assert "until a worker has run it" in call.api.node.box.run(*verdict).stderr
    due = call.resume()
    assert (due["kept_request"], due["outcome"], due["labels"]) == (ARGUMENTS, None, {"order": "7"})
    expected = {"nested": True, "steps": True, "durable": True, "phase": "begun", "lease_ms": 5000}
    assert expected.items() <= call.grant.items() and call.grant["proof"]
    assert call.reach("charge")["answer"] == "completed"
    call.run("mail", optional=True)
    assert not {"durable", "kept_request"} & call.read().keys()
    assert call.api.due() == []


def test_an_optional_step_runs_after_the_result(api: Api) -> None:
    send_held_mail(leave_mail_held(api))


@pytest.mark.slow
def test_the_arguments_of_a_completed_call_survive_a_key_rotation_on_a_follower(box: Sandbox) -> None:
    box.run("keys", "generate", "--out=seal.keys")
    write_tokens(box, "acme", permissions="claim finish reconcile read_outcomes")
    nodes = form([Node(box, number, 'seal.key_file = "seal.keys"').start() for number in [1, 2, 3]])
    leader = leader_of(nodes)
    node = next(node for node in nodes if node is not leader)
    box.env |= {"SEMEL_ENDPOINT": node.url, "SEMEL_TOKEN": token("acme")}
    call = leave_mail_held(Api(node, token("acme")))

    def keys(verb: str, **body: Any) -> Any:
        return request(f"{leader.admin}/v1/admin/keys/{verb}", body, token("admin")).json()

    assert keys("rotate", data=True, tenant="acme")["data_keys"] == 1
    until(lambda: not keys("status")["reseal"], "the old data key to be dropped")
    send_held_mail(call)
    node.stop()
    assert not any(b"secret-cart" in file.read_bytes() for file in node.data.rglob("*") if file.is_file())


def test_a_workers_failed_attempt_is_not_counted_as_a_callers(api: Api) -> None:
    def failures() -> list[str]:
        lines = request(f"http://{api.node.admin}/metrics").text.splitlines()
        return [line for line in lines if line.startswith("semel_claim_failures_total") and "handler_failed" in line]

    call = interrupted(api)
    [before] = failures()
    call.resume()
    call.reach("charge")
    call.fail_step("ship", may_have_acted=True)
    call.fail()
    assert (before.split()[-1], failures()) == ("1", [before])


def test_a_file_gives_a_durable_step_only_a_result_in_json(box: Sandbox, api: Api) -> None:
    call = Call(api)
    call.fail_step("ship", may_have_acted=True)
    call.fail()
    box.file("f.csv", f"key,id\n{call.key},DH1\n")
    flags = ["--file=f.csv", "--step=ship", "--match=key", "--ran=all", "--completed=body", "--evidence=e"]
    for body, count in [("", 0), ("{{id}}", 0), ('"{{id}}"', 1)]:
        box.file("body", body)
        assert box.json("resolve", *flags, status=1 - count)["completed"] == count
