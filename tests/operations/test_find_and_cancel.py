"""What support does: find a request by its business name, ask what became of a key, and cancel it."""

import json
import os
import subprocess
import uuid
from concurrent.futures import ThreadPoolExecutor
from hashlib import sha256

import pytest
from kit import SEMEL, WAIT_S, Ledger, Node, form, request, start_dev, start_mock, start_proxy, until, write_tokens

SEALED = 'seal.key_file = "seal.keys"'


@pytest.fixture
def node(box):
    box.run("keys", "generate", "--out=seal.keys")
    write_tokens(box, "acme", "globex")
    return form([Node(box, config=SEALED).start()])[0]


def found(node, text, tenant="acme", **fields):
    return [one["record"]["key"] for one in node.api("find", {"text": text, **fields}, tenant)["records"]]


def cli(node, *arguments, status=0):
    return node.box.run(*arguments, f"--endpoint={node.url}", f"--token={node.token('acme')}", status=status)


def restricted(node, permissions, operations):
    grant = {"tenant": "acme", "permissions": permissions, "operations": operations}
    token = node.api("token/create", grant)["token"]
    return lambda verb, body: request(f"{node.client}/v1/{verb}", body, token).json()


def test_labels_of_the_claim_and_the_outcome_find_a_record_until_it_is_erased(node):
    claim = node.claim("first", labels={"order": "A-1234"})
    node.complete("1234", labels={"order": "12345"})
    node.complete("theirs", "globex", labels={"order": "A-1234"})
    node.call("complete", "first", fence=claim["fence"], outcome={"status": 201}, labels={"charge": "ch_Zürich9"})
    assert node.call("get", "first")["labels"] == {"order": "A-1234", "charge": "ch_Zürich9"}

    key = claim["downstream_key"]
    as_uuid = uuid.UUID(bytes=sha256(key.encode()).digest()[:16], version=4)
    for text in ["A-1234", " a 1234", "order A-1234", "ch_zürich9", '"first"', key, f"{key}/capture", str(as_uuid)]:
        assert found(node, text) == ["first"], text
    assert found(node, "A-1234", "globex") == ["theirs"]
    assert restricted(node, ["reconcile"], ["refund"])("find", {"text": "A-1234"})["records"] == []
    assert restricted(node, ["claim"], ["*"])("find", {"text": "A-1234"})["code"] == "forbidden"
    assert "charge=ch_Zürich9" in cli(node, "find", "order", "A-1234").stdout
    assert len(node.api("list", {})["records"]) == 2

    node.call("forget", "first")
    assert found(node, "A-1234") == found(node, "ch_Zürich9") == []
    assert node.call("get", "first")["labels"] == {}
    assert "no record matches" in cli(node, "find", "A-1234", status=1).stderr
    stored = b"".join(path.read_bytes() for path in node.data.rglob("*") if path.is_file())
    assert b"12345" not in stored


def test_a_record_without_labels_is_found_by_its_downstream_key(node):
    node.complete("plain")
    assert found(node, node.call("get", "plain")["downstream_key"]) == ["plain"]


def test_the_order_in_a_location_header_is_the_only_match(box):
    node = start_dev(box)
    upstream, _ = start_mock(box, lambda path: (201, "", ("location", f"https://shop.example/v1{path}")))
    proxy = start_proxy(box, node.url, f"http://{upstream}", 'principal = { header = "x-user", hash = true }')
    for key, number in [("wanted", 1234), ("key-with-1234-in-it", 7), ("longer", 12345)]:
        request(f"{proxy}/orders/{number}", {}, headers={"idempotency-key": key, "x-user": "ann"})
    assert found(node, "1234") == found(node, "order #1234") == ["wanted"]
    assert found(node, "longer", principal="ann") == ["longer"]
    page = node.get("/console/records?q=1234").text
    assert 0 < page.index("wanted") < page.index("key-with-1234-in-it")


def test_a_cancelled_key_of_a_route_never_runs(box):
    node, ledger = start_dev(box), Ledger(box)
    proxy = start_proxy(box, node.url, ledger.url, 'principal = { header = "x-user" }')

    def order(key, user="ann"):
        return request(f"{proxy}/Orders/", {}, headers={"idempotency-key": key, "x-user": user})

    def ask(verb, key, *flags, status=0):
        return box.run(verb, "POST /orders", key, *flags, f"--endpoint={node.url}", status=status)

    assert order("paid").status == 201
    assert ask("cancel", "paid", "--principal=ann", status=1).stdout.startswith("completed\n")
    assert ask("status", "late", "--principal=ann").stdout == "not_started\n"
    assert ask("cancel", "late", "--principal=ann", "--reason=paid by invoice").stdout == "cancelled\n"
    refused = order("late")
    assert (refused.status, refused.json()["effect"]) == (410, "none")
    assert "cancelled" in refused.json()["detail"]
    assert order("late", "bob").status == 201
    assert ledger.counts() == {"/Orders/": 2}
    assert "cancelled: paid by invoice" in ask("history", "late", "--principal=ann").stdout

    # A name that no request would have must not be reported as cancelled.
    assert "belongs to another principal" in ask("cancel", "paid", status=1).stderr
    assert "belong to users" in ask("cancel", "unused", status=1).stderr
    pattern = {"operation": "POST /orders/{id}/pay", "key": "paid"}
    assert "pattern" in node.api("cancel", {"record": pattern})["detail"]


def test_a_mistake_in_the_name_is_not_reported_as_a_cancellation(node):
    def cancel(operation, key, **more):
        answer = node.api("cancel", {"record": {"operation": operation, "key": key, **more}})
        return answer.get("state") or answer["detail"]

    key = str(uuid.uuid4())
    for operation, own in [("POST /shop/orders", key), ("checkout", "named")]:
        node.api("claim", {"record": {"operation": operation, "key": own, "principal": "ann"}, "request": 1})
    assert cancel("POST /shop/orders", key.upper(), principal="ann") == "in_progress"
    assert "`POST /shop/orders`" in cancel("POST /orders", key, principal="ann")
    assert "`checkout`" in cancel("POST /checkout", "named", principal="ann")
    for operation in ["/shop/orders", "https://shop.example/shop/orders", "POST https://shop.example/shop/orders"]:
        assert "method and path" in cancel(operation, key, principal="ann")
    assert "space" in cancel("POST /shop/orders", f"{key} ", principal="ann")
    assert "space" in cancel("POST /shop/orders", key, principal="ann ")
    assert "belong to users" in cancel("POST /invoices/77/pay", key)
    assert cancel("POST /invoices/77/pay", key, principal="ann") == "cancelled"
    for slip in ["POST  /shop/orders", "POST shop/orders", "shop.orders"]:
        assert "`POST /shop/orders`" in cancel(slip, key, principal="ann")
    for slip in ["POST /shop/ordres", "POST /api/shop/orders"]:
        assert "`POST /shop/orders`" in cancel(slip, key, principal="ann")
    for number, operation in enumerate(["POST /buy", "POST /carts/abcd/pay", *["POST /v1/refunds"] * 4]):
        node.api("claim", {"record": {"operation": operation, "key": f"k{number}", "principal": "ann"}, "request": 1})
    for slip, used, meant in [("POST /biy", "k0", "POST /buy"), ("POST /v1/refund", "k2", "POST /v1/refunds")]:
        assert f"`{meant}`" in cancel(slip, used, principal="ann")
    for other in ["DELETE /shop/orders", "POST /shop/refunds", "POST /invoices/78/pay", "POST /carts/abce/pay"]:
        assert cancel(other, "new", principal="ann") == "cancelled"

    node.api("claim", {"record": {"operation": "checkout", "key": "guest"}, "request": 1})
    assert "a guest has" in cancel("checkout", "guest", principal="ann")

    request = {"operation": "shop.pay", "key": "k", "principal": "ann"}
    claim = {
        "record": request,
        "request": 1,
        "steps": True,
        "durable": True,
        "kept_request": "[]",
        "formerly": [request | {"operation": "POST /pay", "shared": True, "optional": True}],
    }
    grant = node.api("claim", claim)
    assert "stored under `shop.pay`" in cancel("POST /pay", "new", principal="ann")
    step = {"record": {"operation": "debit", "key": grant["downstream_key"]}, "request": 1, "on_failure": "hold"}
    node.api("claim", step | {"step_of": {"record": request, "fence": grant["fence"]}})
    assert "is a step" in cancel("debit", "k")


def test_a_cancellation_under_another_name_does_not_hide_the_request(node):
    node.api("claim", {"record": {"operation": "pay", "key": "k", "principal": "ann"}, "request": 1})
    assert node.api("cancel", {"record": {"operation": "charge", "key": "k"}})["state"] == "cancelled"
    assert found(node, "k") == ["k", "k"]


def test_a_closed_pipe_ends_a_command_quietly(node):
    reader, writer = os.pipe()
    os.close(reader)
    command = [SEMEL, "status", "pay", "k", f"--endpoint={node.url}", f"--token={node.token('acme')}"]
    done = subprocess.run(command, stdout=writer, stderr=subprocess.PIPE, timeout=WAIT_S)
    os.close(writer)
    assert (done.returncode, done.stderr) == (141, b"")


def test_a_closed_pipe_for_messages_ends_a_command_in_the_same_way(node):
    reader, writer = os.pipe()
    os.close(reader)
    command = [SEMEL, "get", "pay", "unknown", f"--endpoint={node.url}", f"--token={node.token('acme')}"]
    done = subprocess.run(command, stdout=subprocess.DEVNULL, stderr=writer, timeout=WAIT_S)
    os.close(writer)
    assert done.returncode == 141


def test_a_principal_does_not_hide_the_keys_of_an_operation_that_has_none(node):
    def cancel(key):
        return node.api("cancel", {"record": {"operation": "pay", "key": key, "principal": "ann"}})

    node.complete("done")
    assert "leave the principal out" in cancel("done")["detail"]
    assert cancel("late")["state"] == cancel("later")["state"] == "cancelled"
    assert node.claim("late")["reason"] == node.claim("later")["reason"] == "cancelled"


@pytest.mark.parametrize("operation", ["pay", "first-of-{}"])
def test_of_a_cancellation_and_a_claim_exactly_one_wins(node, operation):
    def race(number):
        body = {"record": {"operation": operation.format(number), "key": f"key-{number}"}}
        calls = pool.submit(node.api, "claim", body | {"request": {}}), pool.submit(node.api, "cancel", body)
        claim, cancel = (call.result() for call in calls)
        return claim.get("reason") or claim["answer"], cancel.get("state") or cancel["detail"]

    with ThreadPoolExecutor(2) as pool:
        assert set(map(race, range(40))) <= {("new", "in_progress"), ("cancelled", "cancelled")}


def test_cancelling_needs_a_permission_and_shows_outcomes_only_with_theirs(node):
    node.complete("done")
    record = {"record": {"operation": "pay", "key": "done"}}
    assert node.api("cancel", record)["record"]["outcome"]["status"] == 200
    for permission in ["claim", "reconcile"]:
        answer = restricted(node, [permission], ["pay"])("cancel", record)
        assert (answer["state"], answer["record"]["outcome"]) == ("completed", None)
    assert restricted(node, ["read_outcomes"], ["*"])("cancel", record)["code"] == "forbidden"
    assert restricted(node, ["claim"], ["refund"])("cancel", record)["code"] == "forbidden"


def test_a_restore_keeps_labels_and_cancellations_and_vouches_for_no_unknown_key(box, node):
    node.claim("lapsed", lease_ms=100)
    until(lambda: node.call("get", "lapsed")["state"] == "indeterminate", "the lease to lapse")
    node.complete("labelled", labels={"order": "77"})
    assert node.call("cancel", "cancelled")["state"] == "cancelled"
    node.claim("running", lease_ms=1500)
    node.kill()
    box.run("backup", f"--from-data-dir={node.data}", "--out=backup", "--keyring=ring")
    new = Node(box, config=SEALED, name="restored").start()
    box.run("restore", "backup", "--keyring=ring", f"--node={new.member}", *new.admin_flags())
    new.wait_ready()

    assert new.claim("cancelled")["reason"] == "cancelled"
    assert found(new, "77") == ["labelled"]
    assert new.call("cancel", "unknown")["state"] == new.call("key-status", "unknown")["state"] == "indeterminate"
    assert new.claim("unknown", on_failure="resend", resend_for_s=3600)["answer"] == "indeterminate"
    assert new.claim("running")["reason"] == "restored"
    assert request(f"{new.admin}/v1/admin/end_doubt", {}, new.token("admin")).status == 200
    assert [new.call("get", key)["reason"] for key in ("lapsed", "running")] == ["lease_lapsed", "restored"]
    assert new.claim("unknown")["answer"] == "indeterminate"
    verdict = {"verdict": "completed", "outcome": {"status": 201}, "evidence": "the bank lists it"}
    new.call("resolve", "unknown", version=new.call("get", "unknown")["version"], **verdict)
    assert new.call("key-status", "unknown")["state"] == "completed"
    late = new.claim("unknown")
    assert (late["answer"], late["reason"]) == ("expired", "forgotten")


def test_a_key_is_sought_in_every_operation_or_the_result_says_that_it_was_not(node):
    # One call tries at most 1,000 operations.
    names = [{"operation": f"POST /orders/{number}", "key": "other" if number % 25 else "k"} for number in range(1500)]
    for start in range(0, len(names), 100):
        node.api("batch", {"items": [{"claim": {"record": one, "request": 1}} for one in names[start : start + 100]]})
    assert "Add --all" in cli(node, "find", "k", "--json").stderr
    whole = cli(node, "find", "k", "--json", "--all")
    assert (len(json.loads(whole.stdout)["records"]), whole.stderr) == (60, "")

    # A label names its request all the same, whether the index has it or only the scan finds it.
    labels = {"order": "1234", "request_id": "req-77"}
    node.api("claim", {"record": {"operation": "checkout", "key": "mine"}, "request": 1, "labels": labels})
    assert node.api("find", {"text": "1234"}).get("cursor") is None
    for name, value in labels.items():
        assert json.loads(cli(node, "get", f"{name}={value}", "--json").stdout)["record"]["key"] == "mine"


def test_commands_take_the_hashed_id_that_a_list_shows(node):
    name = {"principal": sha256(b"ann").hexdigest(), "operation": "checkout", "key": "k"}
    node.api("claim", {"record": name, "fingerprints": [{"scheme": 6, "digest": "ab" * 32}], "staged": True})
    for command, state in [("status", "in_progress"), ("cancel", "cancelled")]:
        assert cli(node, command, "checkout", "k", f"--principal={name['principal']}").stdout.split()[0] == state
