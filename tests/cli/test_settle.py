"""Counting, exporting and settling held keys from a file, in the CLI and through the console's forms."""

import base64
import csv
import hashlib
import io
import json
import os
import re
import time
import uuid
from datetime import UTC, datetime, timedelta

import pytest
from kit import SEMEL, Node, form, request, start_cluster, token, until, write_tokens

BODY = ["--completed=body.json", "--status=201"]
MAIL = "--operation=mail"
CALL = {"request": {}, "steps": True, "durable": True, "kept_request": "[]"}
DECLINED = {"status": 422, "headers": {"semel-declined": "true"}, "body_text": "null"}
LONG_AGO = "2020-01-01T00:00Z"


def now():
    return datetime.now(UTC).isoformat()


def uuid_of(key):
    return str(uuid.UUID(bytes=hashlib.sha256(key.encode()).digest()[:16], version=4))


class Queue:
    """The held keys of a tenant that belongs to one test."""

    def __init__(self, box, node, tenant, effect_ms=0):
        self.box, self.node, self.tenant = box, node, tenant
        box.env |= {"SEMEL_ENDPOINT": node.url, "SEMEL_TENANT": tenant}
        if node.token(tenant):
            box.env["SEMEL_TOKEN"] = node.token(tenant)
        box.run("policy", "set", f"effect_ms_max={effect_ms}")
        box.file("body.json", '{"paid":true}')

    def name(self, key, operation="pay", principal=""):
        return {"tenant": self.tenant, "operation": operation, "principal": principal, "key": key}

    def call(self, verb, *name, **fields):
        return self.node.api(verb, {"record": self.name(*name), **fields})

    def hold(self, *name, reason="timeout", **fields):
        """Returns the downstream key."""
        claim = self.call("claim", *name, request={}, **fields)
        self.call("suspend", *name, fence=claim["fence"], reason=reason, in_flight=True)
        return claim["downstream_key"]

    def hold_mail(self, *name, sent=0, held=1, labels=None):
        """A call that stops at its `once` steps. Returns the keys of the held ones."""
        claim = self.call("claim", *name, labels=labels or {}, **CALL)
        options = {
            "request": {},
            "on_failure": "hold",
            "step_of": {"record": self.name(*name), "fence": claim["fence"]},
        }
        keys = [claim["downstream_key"] + f"/{n}" * (sent + held > 1) for n in range(sent + held)]
        fences = [self.call("claim", key, "mail", **options)["fence"] for key in keys]
        for key, fence in zip(keys[:sent], fences, strict=False):
            self.call("complete", key, "mail", fence=fence, outcome={"status": 0})
        for key, fence in zip(keys[sent:], fences[sent:], strict=False):
            self.call("suspend", key, "mail", fence=fence, in_flight=True)
        self.call("suspend", *name, fence=claim["fence"])
        return keys[sent:]

    def undo_and_decline(self, key, claim, **fields):
        """Ends a call so that its open optional steps never run again, because it may have undone them."""
        step_of = {"record": self.name(key), "fence": claim["fence"]}
        undo = self.call("claim", claim["downstream_key"], "undo", request={}, on_failure="hold", step_of=step_of)
        self.call("complete", claim["downstream_key"], "undo", fence=undo["fence"], outcome={"status": 200})
        self.call("complete", key, fence=claim["fence"], outcome=DECLINED, **fields)

    def batch(self, method, requests):
        """Repeats the batch until every item has succeeded, because a change of leader fails some."""

        def answers():
            items = self.node.api("batch", {"items": [{method: request} for request in requests]})["items"]
            assert [item for item in items if method not in item][:1] == []
            return [item[method] for item in items]

        return until(answers, f"a batch of {method}s", tolerate=AssertionError)

    def hold_many(self, count):
        keys = []
        for start in range(0, count, 250):
            names = [self.name(f"order-{n}") for n in range(start, min(count, start + 250))]
            options = {"request": {}, "lease_ms": 600_000}
            claims = self.batch(
                "claim", [{"record": name, "attempt_id": str(uuid.uuid4()), **options} for name in names]
            )
            self.batch(
                "suspend",
                [{"record": name, "fence": claim["fence"]} for name, claim in zip(names, claims, strict=False)],
            )
            keys += [claim["downstream_key"] for claim in claims]
        return keys

    def held(self):
        return sorted(row["key"].removeprefix("'") for row in self.export())

    def export(self, *flags):
        return list(csv.DictReader(io.StringIO(self.box.run("list", "--csv", *flags).stdout.removeprefix("\ufeff"))))

    def save(self, rows, encoding="utf-8", **dialect):
        with (self.box.dir / "f.csv").open("w", encoding=encoding, newline="") as file:
            writer = csv.DictWriter(file, rows[0], **dialect)
            writer.writeheader()
            writer.writerows(rows)

    def dry_run(self, *flags, status=0):
        """The plan as JSON, or the error's text."""
        done = self.box.run("resolve", "--file=f.csv", "--evidence=the bank", "--json", *flags, status=status)
        return json.loads(done.stdout) if done.stdout else done.stderr

    def rest(self, text, match, *flags, rows=None, since=LONG_AGO, as_of=None, status=0, ran=("--ran=all",)):
        """A dry run of a provider's export that frees the rest."""
        as_of = as_of or now()
        (self.box.dir / "f.csv").write_bytes(text if isinstance(text, bytes) else text.encode())
        rows = len(text.splitlines()) - 1 if rows is None else rows
        scope = [] if match.startswith("downstream") or MAIL in flags else ["--operation=pay"]
        period = [f"--since={since}", f"--as-of={as_of}", f"--rows={rows}"]
        flags = [*period, *scope, *BODY, *ran, *flags]
        return self.dry_run(f"--match={match}", "--rest-no-effect", *flags, status=status)

    def apply(self, **options):
        return self.box.json("resolve", "--apply=f.csv.plan", **options)

    def replay(self, *name):
        outcome = self.call("claim", *name, request={})["outcome"]
        return outcome["status"], base64.b64decode(outcome["body"]).decode()


def totals(plan):
    return plan["completed"], plan["no_effect"], plan["held"]


def left(plan, why):
    return sorted(record["key"] for group in plan["left"] if why in group["why"] for record in group["records"])


def lines(plan):
    return [problem["line"] for problem in plan["problems"]]


@pytest.fixture
def queue(box, node):
    return Queue(box, node, f"t-{uuid.uuid4()}")


def test_the_queue_is_counted_and_filtered(queue):
    queue.hold("a", service="shop", labels={"provider": "x"})
    queue.hold("b", reason="reset by peer")
    middle = queue.call("get", "b")["since"]
    queue.hold("c", "refund")
    queue.call("claim", "running", request={})
    count = queue.box.json("list", "--count")
    assert count["total"] == 3
    assert {"operation": "pay", "service": "shop", "reason": "timeout", "count": 1} in count["groups"]
    for flags, keys in [
        (["--reason=reset*"], "b"),
        (["--reason=timeout", "--operation=pay"], "a"),
        (["--service="], "bc"),
        (["--label=provider=x"], "a"),
        ([f"--since={middle}"], "bc"),
        ([f"--until={middle}"], "a"),
    ]:
        assert "".join(row["key"] for row in queue.export(*flags)) == keys
        page = queue.box.json("list", "--state=indeterminate", *flags)
        assert "".join(record["record"]["key"] for record in page["records"]) == keys
    assert "zone" in queue.box.run("list", "--since=2030-01-01 10:00", status=2).stderr


def test_an_export_in_gbk_is_read(queue):
    for key in "abc":
        queue.hold(key)
    export = "#账务明细\r\n商户订单号,交易状态\r\na\t,成功\r\nb\t,失败\r\n".encode("gbk")
    assert totals(queue.rest(export, "key=商户订单号", "--ran=交易状态=成功", "--encoding=gbk", rows=2)) == (1, 1, 1)
    assert "--encoding" in queue.rest(export, "key=order", rows=2, status=2)


@pytest.mark.parametrize(("encoding", "delimiter"), [("utf-8-sig", ","), ("cp1252", ";"), ("utf-16", "\t")])
def test_an_export_stays_text_and_comes_back_as_verdicts(queue, encoding, delimiter):
    keys = ["=1+1", "+1", "-1", "@a", "007", "123456789012345678", "1E5", "MAR-1", "true", "'a", " a", "a;=1", 'a,"b']
    for key in keys:
        queue.hold(key, reason="=cmd()\n\x1b[2J", labels={"note": "größe"})
    rows = queue.export()
    assert [row["key"] for row in rows] == [*(f"'{key}" for key in keys[:-2]), "'a;'=1", 'a,"b']
    assert {row["reason"] for row in rows} == {"'=cmd()  [2J"}
    for row in rows[2:]:
        row["verdict"] = "No effect "
    rows[0] |= {"verdict": "completed", "outcome_status": "402", "outcome_body": '{"a":"b"}', "evidence": "ticket 7"}
    queue.save(rows, encoding, delimiter=delimiter)
    assert totals(queue.dry_run(*["--encoding=cp1252"] * (encoding == "cp1252"))) == (1, len(keys) - 2, 1)
    assert len(queue.held()) == len(keys)
    queue.apply()
    assert queue.held() == ["+1"]
    assert queue.replay("=1+1") == (402, '{"a":"b"}')
    assert "the bank: ticket 7 [line 2 of f.csv, SHA-256 " in json.dumps(queue.call("history", "=1+1"))


def test_a_verdict_counts_only_for_the_row_that_was_exported(queue):
    for key in "abcd":
        queue.hold(key)
    rows = [row | {"verdict": "no_effect"} for row in queue.export()]
    queue.call("resolve", "a", version=queue.call("get", "a")["version"], verdict="no_effect", evidence="by hand")
    queue.hold("a")
    queue.save(rows)
    plan = queue.dry_run()
    assert (totals(plan), left(plan, "has changed")) == ((0, 3, 1), ["a"])
    for change in [
        {"key": "c"},
        {"verdict": "yes"},
        {"version": "1.2E+18"},
        {"verdict": "completed"},
        {"verdict": "completed", "outcome_status": "200", "outcome_body": '{"cut'},
    ]:
        queue.save([rows[0], rows[1] | change, *rows[2:]])
        plan = queue.dry_run(status=1)
        assert (totals(plan), lines(plan)) == ((0, 0, 4), [3]), change
    queue.save([*rows, rows[1] | {"verdict": "completed"}])
    assert "line 3 gives key b" in queue.dry_run(*BODY, status=1)["problems"][0]["problem"]
    queue.save([{"key": "b", "operation": "pay", "verdict": "no_effect"}])
    assert "--as-of" in queue.dry_run(status=1)["problems"][0]["problem"]
    assert not (queue.box.dir / "f.csv.plan").exists()


@pytest.mark.parametrize("match", ["key", "downstream_key", "uuid", "label.order"])
def test_what_the_provider_lists_completed_and_the_rest_did_not_happen(queue, match):
    names = []
    for n in range(5):
        downstream = queue.hold(f"k{n}", labels={"order": f"0{n}"})
        names.append(
            {"key": f"k{n}", "downstream_key": downstream, "uuid": uuid_of(downstream).upper()}.get(match, f"0{n}")
        )
    queue.box.file("body.json", '{"id":"{{ID}}"}')
    rows = [f'"po ""1""";{names[0]};Paid', f"po_2;{names[1]};pending", f"po_3;{names[2]};failed", "po_4;other;paid"]
    text = "\r\n".join(["Payouts", "", "id;Reference;Status", *rows, f"po_5;{names[0]};failed", ";;", ""])
    match = match.replace("uuid", "downstream_key") + "=reference"
    error = queue.rest(text, match, rows=5, status=2, ran=())
    assert (
        "add --ran COLUMN=VALUE" in error
        and "`Status` has `Paid` (1), `paid` (1), `pending` (1), `failed` (2)" in error
    )
    flags = ["--ran=status=paid", "--ignore=status=failed", "--header=location=/{{status}}"]
    plan = queue.rest(text, match, *flags, rows=5, status=1)
    assert (totals(plan), lines(plan)) == ((1, 0, 4), [7])
    plan = queue.rest(text, match, *flags, "--ignore=id=po_4", rows=5)
    assert (totals(plan), plan["rows"], plan["unmatched"]) == ((1, 2, 2), 5, 1)
    assert queue.apply() == {"completed": 1, "no_effect": 2, "refused": []}
    assert queue.held() == ["k1", "k2"]
    assert queue.replay("k0") == (201, '{"id":"po \\"1\\""}')
    assert queue.call("claim", "k0", request={})["outcome"]["headers"] == {"location": "/Paid"}
    assert queue.call("claim", "k3", request={})["answer"] == "new"
    audit = queue.box.run("audit", "export", f"--tenant={queue.tenant}").stdout
    assert audit.count("resolved") == 3


@pytest.mark.parametrize(
    ("key", "row"),
    [
        ("123456789012345678", "1.23457E+17,1"),
        ("123456789012345678", '"1,23457E+17",1'),
        ("123456789012345678", "123456789012345000,1"),
        ("00123", "123,1"),
        ("12345", '"12,345.00",1'),
        ("12345", "\uff11\uff12\uff13\uff14\uff15,1"),
        ("3-12", "12-Mar,1"),
        ("2030-01-02", "1/2/2030,1"),
        ("Order-7", "ORDER\u20137,1"),
        ("order-7", "Payout for order-7,1"),
        ("order-77", "x,see order-77"),
        ("a-reference-that-is-too-long", "a-reference-that-is,1"),
        ("k", ",1"),
        ("k", "NULL,1"),
        ("k", "#REF!,1"),
        ("k", "x"),
        ("k", "x,k,1"),
        ("k", 'x,"1\nk,1'),
    ],
)
def test_a_doubtful_row_stops_the_rest_and_is_named(queue, key, row):
    for held in (key, "ran", "did-not-run"):
        queue.hold(held)
    plan = queue.rest(f"key,amount\nran,1\n\n{row}\n", "key", rows=2, status=1)
    assert (totals(plan), set(lines(plan))) == ((1, 0, 2), {4})
    queue.apply()
    assert queue.held() == sorted([key, "did-not-run"])


def test_a_value_that_fits_one_record_may_have_been_anothers(queue):
    for key in ("7", "007", "8"):
        queue.hold(key)
    assert lines(queue.rest("key\n7\n", "key", status=1)) == [2]
    assert totals(queue.rest('key\n7\n="007"\n', "key")) == (2, 1, 0)


def test_a_changed_downstream_key_is_noticed(queue):
    one, two, _ = (queue.hold(key) for key in "abc")
    for row in (f"{two[:30]},", f"{two}/capture,", f"po_1,retry of {uuid_of(two)}", f"{two}_1,"):
        plan = queue.rest(f"ref,note\n{one},\n{row}\n", "downstream_key=ref", status=1)
        assert (totals(plan), lines(plan)) == ((1, 0, 2), [3]), row


def test_a_wrong_or_incomplete_file_frees_nothing(queue):
    for key in ("1", "2", "3", "31"):
        queue.hold(key)
    for text, options, error in [
        ("key\nx\ny\n", {}, "none of the 2 rows"),
        ("key\n", {}, "none of the 0 rows"),
        ("", {"rows": 0}, "empty"),
        ("key,order\n1,2\n9,3\n", {}, "column `order` names 2"),
        ("id,ref\n1,2\n", {}, "no column `key`; line 1 has `id`, `ref`"),
        ("key,key\n1,2\n", {}, "several columns"),
        ("key\n1\n", {"rows": 2}, "has 1 rows"),
        ("key\n1\n", {"as_of": "2999-01-01T00:00Z"}, "correct --as-of"),
        ("key,verdict\n1,\n", {}, "has a `verdict` column"),
        (b"PK\x03\x04", {}, "as CSV"),
        (b"key\n1\n\0\0\0", {}, "line 3"),
    ]:
        assert error in queue.rest(text, "key", status=2, **options), text
    assert "cut off" in queue.rest("key\n1\n3", "key", status=1)["problems"][0]["problem"]
    assert lines(queue.rest("2\nkey\n1\n", "key", rows=1, status=1)) == [1]
    all_at_once = queue.dry_run("--match=key", "--rest-no-effect", status=2)
    assert all(flag in all_at_once for flag in ("--since", "--as-of", "--rows", "--ran", "--operation"))
    assert "--operation" in queue.dry_run("--match=key", "--ran=all", status=2)
    assert "--completed" in queue.dry_run("--match=key", "--ran=all", "--operation=pay", status=2)
    assert "is not a plan" in queue.dry_run("--plan=body.json", status=2)
    assert len(queue.held()) == 4


def test_a_shared_key_or_label_is_ambiguous(queue):
    queue.hold("cart", "pay", "ann", labels={"order": "1"})
    queue.hold("cart", "pay", "bob", labels={"order": "1"}, reason="other")
    queue.hold("only", "pay", "ann")
    for text, match in [("key\ncart\n", "key"), ("order\n1\n", "label.order=order"), ("key\nonly\n", "key")]:
        plan = queue.rest(text, match, "--reason=timeout", status=1)
        assert (totals(plan), lines(plan)) == ((0, 0, 2), [2]), text
    assert totals(queue.rest("key,principal\ncart,bob\n", "key")) == (1, 2, 0)
    queue.apply()
    assert queue.call("get", "cart", "pay", "bob")["state"] == "completed"


def test_a_file_says_nothing_about_what_came_after_it(queue):
    queue.hold("ran")
    queue.hold("old")
    queue.hold("resent", on_failure="resend", resend_for_s=3600)
    as_of = queue.call("get", "resent")["since"]
    queue.hold("late")
    queue.hold("late-and-listed")
    plan = queue.rest("key\nran\nlate-and-listed\n", "key", as_of=as_of)
    assert (totals(plan), left(plan, "after the file")) == ((1, 1, 3), ["late", "late-and-listed", "resent"])
    # The store would accept these verdicts by now, but the file is older than the end of the wait.
    queue.box.run("policy", "set", "effect_ms_max=1000")
    until(lambda: queue.call("investigate", "late")["owner_may_act_ms"] == 0, "the owner's time to end")
    as_of = queue.call("get", "late")["since"]
    assert "late" in left(queue.rest("key\nran\n", "key", as_of=as_of), "after the file")


def test_the_rest_is_only_what_the_file_could_have_listed(queue):
    queue.hold("ran", labels={"order": "1"})
    queue.hold("lost", labels={"order": "2"})
    queue.hold("unlabelled")
    queue.hold("other-service", service="mail", labels={"order": "3"})
    queue.hold("other-provider", labels={"order": "4", "provider": "b"})
    claim = queue.call("claim", "steps", labels={"order": "5"}, **CALL)
    step_of = {"record": queue.name("steps"), "fence": claim["fence"]}
    step = queue.call("claim", claim["downstream_key"], "card", request={}, on_failure="hold", step_of=step_of)
    queue.call("suspend", claim["downstream_key"], "card", fence=step["fence"])
    queue.call("suspend", "steps", fence=claim["fence"])
    plan = queue.rest("order\n1\n5\n", "label.order=order")
    assert totals(plan) == (1, 1, 4)
    assert left(plan, "lists no request") == ["other-provider", "other-service"]
    assert (left(plan, "lacks the label"), left(plan, "with steps")) == (["unlabelled"], ["steps"])
    both = f"ref\n{step['downstream_key']}\n{queue.call('get', 'ran')['downstream_key']}\n"
    assert "one operation at a time" in queue.rest(both, "downstream_key=ref", status=2)


def test_a_key_of_one_operation_proves_nothing_about_another(queue):
    queue.hold("1", "charge")
    queue.hold("2", "mail")
    queue.call(
        "complete", "1", "mail", fence=queue.call("claim", "1", "mail", request={})["fence"], outcome={"status": 200}
    )
    flags = [
        "--match=key",
        "--ran=all",
        "--rest-no-effect",
        f"--since={LONG_AGO}",
        f"--as-of={now()}",
        "--rows=1",
        *BODY,
    ]
    queue.save([{"key": "1", "operation": "charge"}])
    assert left(queue.dry_run(*flags), "lists no request") == ["2"]


def test_only_what_was_shown_is_applied_and_a_run_can_be_repeated(queue):
    for key in ("ran", "free", "changed"):
        queue.hold(key)
    assert totals(queue.rest("key\nran\n", "key")) == (1, 2, 0)
    queue.hold("new")
    queue.call("investigate", "changed", lease_ms=100)
    whole = (queue.box.dir / "f.csv.plan").read_text()
    queue.box.file("f.csv.plan", whole[:-20])
    assert "line 4: the plan is damaged" in queue.box.run("resolve", "--apply=f.csv.plan", status=2).stderr
    queue.box.file("f.csv.plan", whole)
    first = queue.apply(status=1)
    assert (first["completed"], first["no_effect"], len(first["refused"])) == (1, 1, 1)
    # The retry runs and times out again. The old verdict must not free it.
    queue.hold("free")
    queue.apply(status=1)
    assert queue.held() == ["changed", "free", "new"]
    # No held record is in the file any more, but the completed one shows that it is the right file.
    plan = queue.rest("key\nran\n", "key")
    assert (totals(plan), plan["unmatched"]) == ((0, 3, 0), 1)


def test_flags_of_one_form_are_refused_in_another(box):
    for flags in (
        ["pay", "k", "--no-effect", "--evidence=e", "--reason=x"],
        ["pay", "k", "--file=f", "--evidence=e"],
        ["--file=f", "--no-effect", "--evidence=e"],
        ["--apply=p", "--operation=pay"],
        ["--apply=p", "--status=201"],
        ["pay", "k", "--evidence=e"],
        ["--file=f"],
    ):
        assert "Usage:" in box.run("resolve", *flags, status=2).stderr, flags


def test_after_a_restore_a_file_must_be_newer_than_the_lost_cluster(box):
    write_tokens(box, "acme")
    [old] = form([Node(box, name="old").start()])
    queue = Queue(box, old, "acme")
    ran = queue.hold("ran")
    queue.hold("from-backup", lease_ms=2000)
    queue.rest(f"ref\n{ran}\n", "downstream_key=ref")
    box.run("backup", "--out=copy", *old.admin_flags())
    before = now()
    old.stop()
    box.run("restore", "copy", "--data-dir=new")
    queue = Queue(box, Node(box, name="new").start().wait_ready(), "acme")
    assert "before a restore" in box.run("resolve", "--apply=f.csv.plan", status=2).stderr
    assert left(queue.rest(f"ref\n{ran}\n", "downstream_key=ref", as_of=before), "after the file") == ["from-backup"]
    lost_lease_end = queue.call("get", "from-backup")["may_act_until"]
    assert datetime.fromisoformat(lost_lease_end) >= datetime.fromisoformat(before) + timedelta(seconds=2)
    assert queue.call("claim", "unknown", request={}, lease_ms=1000)["reason"] == "restored"
    until(lambda: totals(queue.rest(f"ref\n{ran}\n", "downstream_key=ref")) == (1, 2, 0), "the lost leases to end")
    box.run("cluster", "end-quarantine", *queue.node.admin_flags())
    assert left(queue.rest(f"ref\n{ran}\n", "downstream_key=ref", as_of=before), "after the file") == [
        "from-backup",
        "unknown",
    ]


def test_after_a_restore_a_file_must_start_with_the_gap(box):
    write_tokens(box, "acme")
    [old] = form([Node(box, name="old").start()])
    queue = Queue(box, old, "acme")
    box.run("backup", "--out=copy", *old.admin_flags())
    paid_at = now()
    for key in ("paid", "paid-too"):
        queue.call("complete", key, fence=queue.call("claim", key, request={})["fence"], outcome={"status": 201})
    old.kill()
    box.run("restore", "copy", "--data-dir=new")
    new = Node(box, name="new").start().wait_ready()
    queue = Queue(box, new, "acme")
    gap_start = new.status()["quarantine"]["gap_start"]
    assert datetime.fromisoformat(gap_start) <= datetime.fromisoformat(paid_at)
    for key, method in [("paid", {}), ("paid-too", {"on_failure": "hold"}), ("listed", {})]:
        assert queue.call("claim", key, request={}, lease_ms=1000, **method)["reason"] == "restored"
    retried_at, text = queue.call("get", "paid")["since"], "key\nlisted\nnot-retried\n"
    until(lambda: totals(queue.rest(text, "key")) == (1, 2, 0), "the lost leases to end")
    for is_in_quarantine in (True, False):
        plan = queue.rest(text, "key", since=retried_at)
        assert (totals(plan), left(plan, "before the file starts")) == ((1, 0, 2), ["paid", "paid-too"])
        assert (plan["start_by"], plan["lost"]) == (gap_start, int(is_in_quarantine))
        flags = ["--match=key", "--ran=all", "--operation=pay", "--rest-no-effect", "--rows=2", "--evidence=e", *BODY]
        shown = box.run("resolve", "--file=f.csv", f"--since={retried_at}", f"--as-of={plan['start_by']}", *flags)
        assert f"no later than {gap_start}" in shown.stdout
        assert ("\n  key not-retried of pay\n" in shown.stdout) == is_in_quarantine
        # After the quarantine, the row without a record is no lost request any more.
        plan = queue.rest(text, "key", since=gap_start, status=int(not is_in_quarantine))
        assert totals(plan) == ((1, 2, 0) if is_in_quarantine else (1, 0, 2))
        box.run("cluster", "end-quarantine", *new.admin_flags())


def test_a_file_must_start_before_the_first_attempt(queue):
    queue.call("claim", "twice", request={}, lease_ms=100, on_failure="retry")
    first = queue.call("history", "twice")["events"][0]["at"]

    def retry():
        claim = queue.call("claim", "twice", request={}, on_failure="retry")
        return claim if claim["answer"] == "new" else None

    fence = until(retry, "the second attempt")["fence"]
    second = queue.call("get", "twice")["since"]
    queue.call("suspend", "twice", fence=fence)
    queue.hold("ran")
    plan = queue.rest("key\nran\n", "key", since=second)
    assert (totals(plan), left(plan, "before the file starts")) == ((1, 0, 1), ["twice"])
    assert datetime.fromisoformat(plan["start_by"]) == datetime.fromisoformat(first)
    assert totals(queue.rest("key\nran\n", "key", since=first)) == (1, 1, 0)


def test_a_step_that_nothing_would_run_again_stays_held(queue):
    claims, steps = {}, {}
    for key in ("finished", "open", "ran"):
        claim = queue.call("claim", key, **CALL)
        claims[key], steps[key] = claim, claim["downstream_key"]
        step_of = {"record": queue.name(key), "fence": claim["fence"], "optional": True}
        ran = queue.hold(steps[key], "mail", on_failure="hold", step_of=step_of)
    queue.undo_and_decline("finished", claims["finished"])
    for key in ("open", "ran"):
        queue.call("suspend", key, fence=claims[key]["fence"])
        # Otherwise it waits for a worker, and no plan has it.
        queue.call("stop", key, reason="fraud")
    plan = queue.rest(f"ref\n{ran}\n", "downstream_key=ref")
    assert (totals(plan), left(plan, "gone on without")) == ((1, 1, 3), [steps["finished"]])
    queue.save([row | {"verdict": "no_effect"} for row in queue.export()])
    plan = queue.dry_run()
    assert (left(plan, "gone on without"), left(plan, "with steps")) == ([steps["finished"]], ["open", "ran"])
    assert queue.apply() == {"completed": 0, "no_effect": 2, "refused": []}


def test_a_held_record_tells_the_period_that_evidence_must_cover(queue):
    queue.box.run("policy", "set", "effect_ms_max=5000")
    queue.hold("held")
    queue.hold("resent", on_failure="resend", resend_for_s=3600)
    held, resent = queue.box.json("list", "--state=indeterminate")["records"]
    for record, last_sent in [(held, "since"), (resent, "resend_until")]:
        start, end, last = (
            datetime.fromisoformat(record[name]) for name in ("may_act_from", "may_act_until", last_sent)
        )
        assert (start <= datetime.fromisoformat(record["since"]), end - last) == (True, timedelta(seconds=5))
        assert queue.call("get", record["record"]["key"])["may_act_until"] == record["may_act_until"]


@pytest.mark.parametrize("match", ["key", "label.order"])
def test_a_step_goes_by_the_key_and_labels_of_its_request(queue, match):
    def hold(order, **steps):
        user = hashlib.sha256(b"ann").hexdigest()
        return queue.hold_mail(order, f"POST /v1/orders/{order}/pay", user, labels={"order": order}, **steps)

    [sent], [unsent], _, _ = hold("1"), hold("2"), hold("3", held=2), hold("6", held=0, sent=1)
    one_of_several = hold("4", sent=1) + hold("5", held=2)
    rows = {row["key"]: row for row in queue.export(MAIL, "--label=order=1")}
    assert [(key, row["step_of_key"], row["label.order"]) for key, row in rows.items()] == [(sent, "'1", "'1")]
    plan = queue.rest("order,principal\n1,ann\n4,ann\n5,ann\n", f"{match}=order", MAIL)
    assert (totals(plan), left(plan, "several steps")) == ((1, 3, 3), sorted(one_of_several))
    # A mail that is known to be sent shows just as well that this is the right file.
    assert totals(queue.rest("order,principal\n6,ann\n", f"{match}=order", MAIL)) == (0, 7, 0)
    queue.rest("order,principal\n1,ann\n4,ann\n5,ann\n", f"{match}=order", MAIL)
    queue.apply()
    assert (queue.call("get", sent, "mail")["state"], queue.call("get", unsent, "mail")["code"]) == (
        "completed",
        "not_found",
    )


def test_a_label_that_came_with_the_outcome_names_an_optional_step(queue):
    for order in "12":
        claim = queue.call("claim", order, **CALL)
        step_of = {"record": queue.name(order), "fence": claim["fence"], "optional": True}
        queue.hold(claim["downstream_key"], "mail", on_failure="hold", step_of=step_of)
        queue.undo_and_decline(order, claim, labels={"order": order})
    plan = queue.rest("order\n1\n", "label.order=order", MAIL)
    assert (totals(plan), len(left(plan, "gone on without"))) == ((1, 0, 1), 1)


def test_a_step_is_not_freed_by_a_file_that_may_be_about_other_steps(queue):
    queue.hold("ran", "mail", labels={"order": "1"})
    checkout = queue.hold_mail("a", "checkout", labels={"order": "2"})
    for match, text in [("key", "key\nran\n"), ("label.order=order", "order\n1\n")]:
        assert left(queue.rest(text, match, MAIL), "lists no request") == checkout
    unlabelled = queue.hold_mail("b", "checkout", "ann")
    assert left(queue.rest("order\n2\n", "label.order=order", MAIL), "lacks the label") == unlabelled
    assert "other principals" in queue.rest("key\nb\n", "key", MAIL, status=1)["problems"][0]["problem"]
    refund = queue.hold_mail("c", "refund", labels={"order": "3"})
    plan = queue.rest("order\n2\n", "label.order=order", MAIL)
    assert left(plan, "several operations") == sorted(checkout + unlabelled + refund)


class Console:
    """One person's session."""

    def __init__(self, node, secret=""):
        self.url = f"http://{node.admin}"
        self.headers = {"origin": self.url, "content-type": "application/x-www-form-urlencoded"}
        entrance = self.post("/console/session", f"token={secret}") if secret else self.get("/console/live")
        self.headers["cookie"] = entrance.headers["set-cookie"].split(";")[0]
        self.csrf = re.search(r'name="csrf" value="([^"]+)', self.get("/console/live").text)[1]

    def get(self, path):
        return request(self.url + path, headers=self.headers)

    def post(self, path, body, **headers):
        return request(self.url + path, body.encode(), headers=self.headers | headers)

    def upload(self, **fields):
        part = '--B\r\nContent-Disposition: form-data; name="{}"; filename="f.csv"\r\n\r\n{}\r\n'
        body = "".join(part.format(*field) for field in ({"csrf": self.csrf} | fields).items()) + "--B--\r\n"
        return self.post("/console/settle", body, **{"content-type": "multipart/form-data; boundary=B"})


def test_in_the_console_a_plan_needs_a_second_person(box):
    write_tokens(box, "acme", "other")
    with (box.dir / "tokens.toml").open("a") as file:
        for name, operations, permission in [
            ("clerk", ["pay"], "reconcile"),
            ("mail", ["mail"], "reconcile"),
            ("both", ["pay", "mail"], "reconcile"),
            ("app", ["*"], "claim"),
        ]:
            grant = f'tenant = "acme"\noperations = {json.dumps(operations)}\npermissions = ["{permission}"]'
            file.write(f'[[token]]\ntoken = "{token(name)}"\n{grant}\n')
    [node] = form([Node(box, config="console.two_person = true").start()])
    queue = Queue(box, node, "acme")
    ran = queue.hold("ran")
    queue.hold("lost")
    clerk, boss, other, mail, app = (Console(node, token(name)) for name in ("clerk", "acme", "other", "mail", "app"))
    fields = {
        "file": f"ref\n{ran}\n",
        "evidence": "the bank",
        "field": "downstream_key",
        "column": "ref",
        "ran": "all",
        "no_body": 1,
    }
    fields |= {"rest": 1, "rows": 1, "since": "2020-01-01T00:00", "as_of": now()}
    assert (
        clerk.upload(**fields, csrf="wrong").status
        == app.upload(**fields).status
        == app.get("/console/export").status
        == 403
    )
    # This token can't read the policy, but the record says how long to wait.
    box.run("policy", "set", "effect_ms_max=600000")
    assert "after the file was made" in clerk.get(clerk.upload(**fields).headers["location"]).text
    box.run("policy", "set", "effect_ms_max=0")
    page = clerk.upload(**fields).headers["location"]

    def apply(person):
        return person.post("/console/plan", f"csrf={person.csrf}&id={page.rpartition('=')[2]}").status

    assert [apply(person) for person in (clerk, other, mail, app)] == [409, 404, 404, 404]
    assert other.get(page).status == 404
    assert "the bank" in boss.get("/console/settle").text
    assert queue.held() == ["lost", "ran"]
    assert apply(boss) == 303
    until(lambda: "Applied 2 of 2" in clerk.get(page).text, "the plan to be applied")
    assert queue.held() == []
    assert re.search(r"found by \S+\) \(confirmed by ", json.dumps(queue.call("history", "lost")))

    # A token that covers only the step learns nothing of its request, and so can't miss it in a file.
    queue.hold("ran", "mail")
    [step] = queue.hold_mail("order-7", labels={"order": "7"})
    box.env["SEMEL_TOKEN"] = token("mail")
    assert "order" not in box.run("list", "--json").stdout
    assert left(queue.rest("key\nran\n", "key", MAIL), "not covered by your token") == [step]

    # A plan for a step shows the key and the labels of its request.
    fields = {"file": f"key\n{step}\n", "field": "key", "column": "key", "ran": "all", "body": "null"}
    page = boss.upload(**fields, operation="mail", evidence="the mail log").headers["location"]
    assert "order-7" in Console(node, token("both")).get(page).text
    assert mail.get(page).status == 404 and "the mail log" not in mail.get("/console/settle").text


def test_a_colleagues_plan_shows_outcomes_only_to_those_who_may_read_them(box):
    write_tokens(box, "acme")
    with (box.dir / "tokens.toml").open("a") as file:
        for name, permissions in {"maker": [], "clerk": [], "reader": ["read_outcomes"]}.items():
            grant = f'tenant = "acme"\noperations = ["*"]\npermissions = {json.dumps(["reconcile", *permissions])}'
            file.write(f'[[token]]\ntoken = "{token(name)}"\n{grant}\n')
    [node] = form([Node(box).start()])
    ran = Queue(box, node, "acme").hold("ran")
    maker, clerk, reader = (Console(node, token(name)) for name in ("maker", "clerk", "reader"))
    fields = {"evidence": "the bank", "field": "downstream_key", "column": "ref", "ran": "all", "status": 201}
    page = maker.upload(file=f"ref,card\n{ran},card-4242\n", body="paid by {{card}}", **fields).headers["location"]

    def check():
        assert all("paid by card-4242" in person.get(page).text for person in (maker, reader))
        assert "card-4242" not in (text := clerk.get(page).text)
        assert "requires the read_outcomes permission" in text

    check()
    assert clerk.post("/console/plan", f"csrf={clerk.csrf}&id={page.rpartition('=')[2]}").status == 303
    until(lambda: "Applied 1 of 1" in clerk.get(page).text, "the plan to be applied")
    check()


class Shop:
    """An application whose effects are counted, and whose cluster is restored from a backup."""

    def __init__(self, box, operation="pay", user=""):
        write_tokens(box, "acme")
        [node] = form([Node(box, name="old").start()])
        self.box, self.queue, self.operation, self.effects = box, Queue(box, node, "acme"), operation, []
        self.principal = user and hashlib.sha256(user.encode()).hexdigest()

    def pay(self, key, *rest_of_name):
        name = key, *(rest_of_name or (self.operation, self.principal))
        claim = self.queue.call("claim", *name, request={"order": key}, lease_ms=1000, labels={"order": key})
        if claim["answer"] == "new":
            self.effects.append(key)
            self.queue.call("complete", *name, fence=claim["fence"], outcome={"status": 201})
        return claim["answer"]

    def lose(self, *keys):
        """Pays one order before the backup, and these after it."""
        self.pay("kept")
        self.box.run("backup", "--out=copy", *self.queue.node.admin_flags())
        for key in keys:
            self.pay(key)
        self.queue.node.kill()
        self.box.run("restore", "copy", "--data-dir=new")
        self.queue = Queue(self.box, Node(self.box, name="new").start().wait_ready(), "acme")
        return self.queue

    def dry_run(self, text, *flags, match="key", **options):
        self.box.file("f.csv", text)
        flags = [*BODY, *["--ran=all"] * ("verdict" not in text), *flags]
        return self.queue.dry_run(f"--match={match}", f"--operation={self.operation}", *flags, **options)

    def end_quarantine(self):
        self.box.run("cluster", "end-quarantine", *self.queue.node.admin_flags())


@pytest.mark.parametrize("through", ["cli", "console"])
def test_a_lost_request_that_nobody_has_retried_does_not_run_after_the_quarantine(box, through):
    shop = Shop(box, "POST /orders", "ann")
    queue = shop.lose("retried", "lost-1", "lost-2", "half-done")
    assert shop.pay("retried") == "indeterminate"
    # An earlier run was interrupted between its two calls.
    assert queue.call("cancel", "half-done", "POST /orders", "ann")["state"] == "indeterminate"
    text = "key,principal\n" + "".join(f"{key},ann\n" for key in [*shop.effects, "lost-1"])
    if through == "cli":
        plan = shop.dry_run(text, f"--since={LONG_AGO}")
        assert (totals(plan), plan["lost"], plan["unknown"]) == ((1, 0, 0), 3, 0)
        assert queue.held() == ["half-done", "retried"]
        for _ in range(2):
            assert queue.apply() == {"completed": 1, "no_effect": 0, "lost": 3, "refused": []}
    else:
        person = Console(queue.node, token("acme"))
        fields = {"evidence": "the bank", "operation": "POST /orders", "field": "key", "column": "key", "no_body": 1}
        page = person.upload(file=text, ran="all", **fields).headers["location"]
        assert "Lost requests: 3" in person.get(page).text
        person.post("/console/plan", f"csrf={person.csrf}&id={page.rpartition('=')[2]}")
        until(lambda: "Applied 4 of 4" in person.get(page).text, "the plan to be applied")
        assert "Do not end the quarantine" in person.get(page).text
    assert queue.held() == []
    assert "the bank [line 4 of f.csv" in json.dumps(queue.call("history", "lost-1", "POST /orders", "ann"))
    assert [shop.dry_run(text)[name] for name in ("lost", "unknown", "plan")] == [0, 0, None]
    shop.end_quarantine()
    keys = list(shop.effects)
    assert [shop.pay(key) for key in [*keys, "new"]] == ["completed"] * 2 + ["expired"] * 3 + ["new"]
    assert shop.effects == [*keys, "new"]


def test_rows_that_lack_a_part_of_their_name_are_counted(box):
    shop = Shop(box, user="ann")
    queue = shop.lose("lost")
    kept = queue.call("get", "kept", "pay", shop.principal)["downstream_key"]
    for text, match in [
        ("key\nkept\nlost\n", "key"),
        ("order\nkept\nlost\n", "label.order=order"),
        (f"ref\n{kept}\n{uuid.uuid4()}\n", "downstream_key=ref"),
    ]:
        plan = shop.dry_run(text, match=match)
        assert (plan["unmatched"], plan["unknown"], plan["lost"], plan["plan"]) == (2, 1, 0, None), text
    shown = box.run("resolve", "--file=f.csv", "--match=downstream_key=ref", "--ran=all", "--evidence=e").stdout
    assert "unknown to the cluster: 1." in shown and "match by key" in shown and "keep the quarantine" in shown
    plan = shop.dry_run("key,status\nlost,paid\nlater,pending\n", "--principal=ann", "--ran=status=paid")
    assert (plan["lost"], plan["unknown"]) == (1, 1)
    # Nothing shows what the keys of this operation look like.
    shop.operation = "misspelt"
    assert shop.dry_run("key\nlost\n")["unknown"] == 1


def test_a_lost_request_is_recorded_only_on_sound_evidence(box):
    shop = Shop(box)
    queue = shop.lose("007", "raced", "late")
    shop.pay("007")
    for text, line in [("key\nkept\n7\n", 3), ("key\nkept\nrac", 3)]:
        for selection in ([], ["--reason=other"]):
            plan = shop.dry_run(text, *selection, status=1)
            assert (plan["lost"], lines(plan)) == (0, [line]), text
    # The records that a wrong file has made don't vouch for that file.
    queue.call("cancel", "other")
    assert left(queue.rest("key\nother\nwrong\n", "key"), "lists no request") == ["007"]
    assert queue.apply()["lost"] == 2
    assert "none of the 2 rows" in queue.rest("key\nother\nwrong\n", "key", status=2)
    queue.call("cancel", "given-up")
    assert left(queue.rest("key\nkept\n", "key"), "cancelled in a quarantine") == ["given-up"]

    assert shop.dry_run("key\nraced\n")["lost"] == 1
    shop.pay("raced")
    assert "a retry has arrived" in queue.apply(status=1)["refused"][0]["detail"]
    assert shop.dry_run("key\nlate\n")["lost"] == 1
    shop.end_quarantine()
    assert "the quarantine has ended" in queue.apply(status=1)["refused"][0]["detail"]
    assert queue.call("key-status", "late")["state"] == "not_started"


def test_a_lost_key_that_looks_unlike_the_others_is_not_recorded(box):
    shop = Shop(box)
    shop.pay("00122")
    shop.pay("123456789012345678")
    queue = shop.lose("00123", "r4", "00124", "X9")
    text = "key\nkept\n123\nR4\n00124\nX9\n223456789012345000\n"
    plan = shop.dry_run(text, status=1)
    assert (plan["lost"], lines(plan)) == (1, [3, 4, 6, 7])
    assert "`00122`" in plan["problems"][0]["problem"] and "letter case" in plan["problems"][1]["problem"]
    box.run("cancel", "pay", "X9", status=1)
    assert shop.dry_run("key\nkept\n00123\nr4\n00124\nX9\n")["lost"] == 4
    queue.apply()
    shop.end_quarantine()
    assert {shop.pay(key) for key in ("00123", "r4", "00124", "X9")} == {"expired"}


def test_a_dry_run_lists_the_lost_keys_and_warns_of_a_late_export(box):
    shop = Shop(box)
    shop.pay("98")
    queue = shop.lose()
    gap_start, late = queue.node.status()["quarantine"]["gap_start"], now()
    # A counter may get longer.
    box.file("f.csv", "key\n" + "".join(f"{n}\n" for n in range(99, 201)))
    command = ["resolve", "--file=f.csv", "--match=key", "--ran=all", "--operation=pay", "--evidence=e"]
    for since, is_covered in [([f"--since={gap_start}"], True), ([], False), ([f"--since={late}"], False)]:
        shown = box.run(*command, *since).stdout
        assert f"must start no later than {gap_start}" in shown
        assert ("Do not end the quarantine" not in shown) == is_covered
    assert "Check the spelling" in shown
    assert re.findall(r"  key (\d+) of pay", shown) == [str(n) for n in range(99, 201)]
    for text in (shown, box.run("resolve", "--apply=f.csv.plan").stdout, queue.apply()["warning"]):
        assert re.search(r"before --since \S+ are not covered. Do not end the quarantine", text)


def test_a_guests_lost_request_is_recorded(box):
    shop = Shop(box, user="ann")
    shop.pay("kept", "mixed", "ann")
    shop.pay("kept-too", "mixed", "")
    queue = shop.lose()
    text = "key,principal\nkept,ann\nlost,\n"
    plan = shop.dry_run(text, status=1)
    assert (plan["lost"], lines(plan)) == (0, [3]) and "--principal ''" in plan["problems"][0]["problem"]
    assert shop.dry_run(text, "--principal=")["lost"] == queue.apply()["lost"] == 1
    assert [shop.dry_run(text)[name] for name in ("lost", "unknown", "problem_count")] == [0, 0, 0]
    shop.operation = "mixed"
    assert shop.dry_run(text)["lost"] == queue.apply()["lost"] == 1
    shop.end_quarantine()
    assert [shop.pay("lost", operation, "") for operation in ("pay", "mixed")] == ["expired"] * 2


def test_the_dry_run_of_a_step_leads_to_its_lost_requests(box):
    shop = Shop(box, "mail")
    shop.queue.hold_mail("held", "POST /buy", "ann")
    queue = shop.lose()
    text = "key,principal\nheld,ann\nlost,ann\n"
    plan = shop.dry_run(text)
    assert (totals(plan), plan["lost"], plan["unknown"]) == ((1, 0, 0), 0, 1)
    assert "with --operation 'POST /buy'." in " ".join(plan["notes"])
    queue.apply()
    shop.operation = "POST /buy"
    assert shop.dry_run(text)["lost"] == queue.apply()["lost"] == 1
    shop.operation = "mail"
    assert shop.dry_run(text)["unknown"] == 0


def test_a_column_names_the_operation_of_each_lost_request(box):
    shop = Shop(box, "POST /orders/1/pay", "ann")
    queue = shop.lose()
    shop.operation = "POST /orders/{n}/pay"
    plan = shop.dry_run("key,principal\nlost,ann\n", status=1)
    assert (plan["lost"], lines(plan)) == (0, [2]) and "column `operation`" in plan["problems"][0]["problem"]
    rows = [("kept", 1), ("lost", 2), ("lost", 3), ("LOST", 4)]
    text = "key,principal,operation\n" + "".join(f"{key},ann,POST /orders/{n}/pay\n" for key, n in rows)
    box.file("f.csv", text + "other,ann,\n")
    plan = queue.dry_run("--match=key", "--ran=all", status=1)
    assert (plan["lost"], plan["unknown"], lines(plan)) == (2, 0, [5, 6])
    assert queue.apply()["lost"] == 2
    shop.end_quarantine()
    answers = [shop.pay("lost", f"POST /orders/{n}/pay", shop.principal) for n in (2, 3, 4)]
    assert answers == ["expired", "expired", "new"]


@pytest.mark.slow
def test_ten_thousand_keys_take_two_commands(box):
    nodes = start_cluster(box)
    queue = Queue(box, nodes[0], "acme")
    others = (f"{uuid.uuid4()},transfer" for _ in range(20_000))
    text = "\n".join(["ref,type", *queue.hold_many(10_000)[::2000], *others, ""])
    started = time.monotonic()
    assert totals(queue.rest(text, "downstream_key=ref", "--ignore=type=transfer")) == (5, 9995, 0)
    planned = time.monotonic()
    assert queue.apply() == {"completed": 5, "no_effect": 9995, "refused": []}
    print(f"dry run {planned - started:.1f} s, apply {time.monotonic() - planned:.1f} s, load {os.getloadavg()[0]:.1f}")
    assert queue.held() == []


@pytest.mark.slow
def test_a_run_resumes_after_the_cluster_was_lost_midway(box):
    [node] = start_cluster(box, 1)
    queue = Queue(box, node, "acme")
    queue.rest(f"ref\n{queue.hold_many(3000)[-1]}\n", "downstream_key=ref")
    run = box.spawn("apply", SEMEL, "resolve", "--apply=f.csv.plan", "--timeout=1s")
    until(lambda: "state" not in queue.call("get", "order-0"), "the first verdict")
    node.kill()
    assert run.wait() == 3
    assert "Repeat this command to resume" in run.log.read_text()
    node.start().wait_ready()
    assert queue.held()
    assert queue.apply() == {"completed": 1, "no_effect": 2999, "refused": []}
    assert queue.held() == []
    assert box.run("audit", "export").stdout.count("resolved") == 3000
