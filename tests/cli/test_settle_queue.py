"""Settling what the queue shows: the held steps, loop steps and items of durable functions."""

import csv
import html
import io
import random
import re
import sys
import uuid
from contextlib import suppress
from datetime import timedelta

import pytest
from kit import ROOT, until
from test_settle import CALL, Console, Queue, left, totals

sys.path.insert(0, str(ROOT / "clients/python/src"))
import semel

#: What holds an order.
KINDS = ["ship", "loop", "items", "optional", "resend", "inner", "wait"]


def time_out(*_):
    raise TimeoutError


def wait():
    raise semel.Later(timedelta(hours=1))


class Shop(Queue):
    def __init__(self, box, node):
        super().__init__(box, node, f"t-{uuid.uuid4()}")
        self.client = box.enter_context(semel.Client(node.url, tenant=self.tenant))
        self.console = Console(node)

        @self.client.durable("deliver")
        def deliver(steps):
            steps.once("drive", time_out)

        @self.client.durable("checkout")
        def checkout(steps, order, kind):
            steps.label("order", order)
            steps.once("charge", lambda: "ch")
            if kind == "loop":
                steps.once("pack", lambda: 1, id=f"box-{order}-a")
                steps.once("pack", time_out, id=f"box-{order}-b")
            elif kind == "items":
                users = [f"user-{order}-{name}" for name in "abcd"]
                steps.each("mail", lambda user, _: time_out() if user[-1] in "bd" else None, users, id=str)
            elif kind == "optional":
                steps.once("thank", time_out, optional=True)
            elif kind == "resend":
                steps.resend("book", time_out, within=timedelta(hours=1))
            elif kind == "inner":
                deliver(key=f"delivery-{order}", principal="ann")
            elif kind == "wait":
                steps.retry("paid", wait)
            else:
                steps.once("ship", time_out)

        self.checkout = checkout

    def order(self, number, kind):
        with suppress(semel.Pending):
            self.checkout(number, kind, key=f"cart-{number}", principal="ann")

    def queue_export(self, through, **filters):
        if through == "cli":
            return self.export("--needs-person", *(f"--{name}={value}" for name, value in filters.items()))
        query = "".join(f"&{name}={value}" for name, value in filters.items())
        text = self.console.get(f"/console/export?tenant={self.tenant}{query}").text
        return list(csv.DictReader(io.StringIO(text.removeprefix("\ufeff"))))

    def upload(self, **fields):
        """The address of the plan for f.csv."""
        text = (self.box.dir / "f.csv").read_text()
        answer = self.console.upload(tenant=self.tenant, file=text, evidence="the bank", **fields)
        assert answer.status == 303, answer.text
        return answer.headers["location"]

    def apply_in_console(self, page):
        self.console.post("/console/plan", f"csrf={self.console.csrf}&id={page.rpartition('=')[2]}")
        return until(lambda: re.search(r"Finished.*?(Applied .*?)<", self.console.get(page).text), "the plan")[1]

    def verdicts_given(self):
        rows = self.box.run("audit", "export", f"--tenant={self.tenant}").stdout.splitlines()
        return sum("the bank [line" in row for row in rows)


@pytest.fixture
def shop(box, node):
    return Shop(box, node)


@pytest.mark.parametrize("through", ["cli", "console"])
@pytest.mark.parametrize("filters", [{}, {"operation": "checkout"}, {"principal": "ann"}], ids=str)
def test_the_export_of_the_queue_is_filled_in_and_applied(shop, through, filters):
    for number, kind in enumerate(["ship", "loop", "items"]):
        shop.order(number, kind)
    rows = shop.queue_export(through, **filters)
    assert sorted((row["operation"], row["label.order"]) for row in rows) == [
        ("mail", "'2"),
        ("mail", "'2"),
        ("pack", "'1"),
        ("ship", "'0"),
    ]
    shop.save(
        [rows[0] | {"verdict": "no_effect"}, *(row | {"verdict": "completed", "outcome_body": "7"} for row in rows[1:])]
    )
    if through == "cli":
        assert totals(shop.dry_run(*(f"--{name}={value}" for name, value in filters.items()))) == (3, 1, 0)
        assert shop.apply() == {"completed": 3, "no_effect": 1, "refused": []}
    else:
        assert shop.apply_in_console(shop.upload(**filters)) == "Applied 4 of 4 verdicts."
    assert shop.export("--needs-person") == []


@pytest.mark.parametrize("through", ["cli", "console"])
def test_a_step_of_an_inner_call_is_the_only_row_of_its_order(shop, through):
    shop.order(1, "inner")
    shop.order(2, "ship")
    rows = shop.queue_export(through)
    assert sorted((row["operation"], row["outer_call_key"]) for row in rows) == [("drive", "cart-1"), ("ship", "")]
    shop.save([row | {"verdict": "completed", "outcome_body": "7"} for row in rows])
    assert totals(shop.dry_run()) == (2, 0, 0)
    assert shop.apply() == {"completed": 2, "no_effect": 0, "refused": []}


@pytest.mark.parametrize(("kind", "step", "name"), [("loop", "pack", "box-1-b"), ("items", "mail", "user-1-b")])
@pytest.mark.parametrize("names_function", [False, True])
def test_a_loop_step_and_an_item_go_by_their_id_but_not_by_their_request(shop, kind, step, name, names_function):
    shop.order(1, kind)
    shop.order(2, kind)
    held = len(shop.export("--needs-person"))
    scope = [f"--step={step}", *["--operation=checkout"] * names_function, "--ran=all", "--completed=body.json"]
    shop.box.file("f.csv", f"order,cart,principal,id\n1,cart-1,ann,{name}\n")
    for match in ("label.order=order", "key=cart"):
        plan = shop.dry_run(f"--match={match}", *scope)
        assert (plan["completed"], len(left(plan, "does not say which"))) == (0, held // 2)
    assert totals(shop.dry_run("--match=label.id=id", *scope)) == (1, 0, held - 1)
    assert shop.apply()["refused"] == []
    ids = [row["label.id"] for row in shop.export("--needs-person")]
    assert len(ids) == held - 1 and name not in ids


def test_a_row_that_names_an_order_settles_only_the_step_that_the_user_names(shop):
    shop.order(1, "ship")
    shop.box.file("f.csv", "order\n1\n")
    flags = ["--operation=checkout", "--match=label.order=order", "--ran=all", "--completed=body.json"]
    assert left(shop.dry_run(*flags), "name the step") == ["cart-1"]
    assert totals(shop.dry_run(*flags, "--step=ship")) == (1, 0, 0)


def test_a_dry_run_begins_with_its_totals_and_names_only_a_few_items(shop):
    for number in range(6):
        shop.order(number, "items")
    shop.order(7, "ship")
    shop.save([row | {"verdict": "completed", "outcome_body": "7"} for row in shop.export("--needs-person")])
    text = shop.box.run("resolve", "--file=f.csv", "--evidence=e").stdout
    assert text.startswith("Dry run: 13 completed, 0 freed to run again, 0 left held.\n")
    assert text.count("item `mail/user-") == 5 and "and 7 more" in text
    shop.box.run("resolve", "order=7", "--step=ship", "--no-effect", "--evidence=e")
    for shown in (text, shop.box.run("resolve", "--apply=f.csv.plan", status=1).stdout):
        assert "\nstep `ship` of checkout order=7 (cart-7)" in shown


def test_a_dry_run_reports_a_response_that_no_retry_could_get(shop):
    responses = [("20", "{}"), ("2011", "{}"), ("201", "{"), ("204", "{}"), ("201", "{}")]
    for number in range(len(responses)):
        shop.hold(f"order-{number}", "POST /orders")
    rows = zip(sorted(shop.export(), key=lambda row: row["key"]), responses, strict=True)
    verdict = {"verdict": "completed", "outcome_content_type": "application/json"}
    shop.save([row | verdict | {"outcome_status": status, "outcome_body": body} for row, (status, body) in rows])
    plan = shop.dry_run(status=1)
    assert [problem["line"] for problem in plan["problems"]] == [2, 3, 4, 5] and totals(plan) == (1, 0, 4)
    assert re.findall(r"Line (\d):", shop.console.get(shop.upload()).text) == ["2", "3", "4", "5"]
    assert shop.apply() == {"completed": 1, "no_effect": 0, "refused": []}


def test_a_long_plan_is_listed_in_full(shop):
    shop.hold_many(201)
    shop.save([row | {"verdict": "no_effect"} for row in shop.export()])
    keys = [f"order-{number}" for number in range(201)]
    assert sorted(re.findall(r"order-\d+", shop.box.run("resolve", "--file=f.csv", "--evidence=e").stdout)) == sorted(
        keys
    )
    first = shop.console.get(shop.upload()).text
    second = shop.console.get(html.unescape(re.search(r'rel="next" href="([^"]+)', first)[1])).text
    assert sorted(re.findall(r">pay (order-\d+)<", first + second)) == sorted(keys) and 'rel="next"' not in second


@pytest.mark.parametrize("seed", [0, *(pytest.param(seed, marks=pytest.mark.slow) for seed in range(1, 4))])
def test_a_dry_run_lists_exactly_what_is_applied(shop, seed):
    """Every open record gets a random verdict, also those that can't take one. Each round uncovers other records."""
    draw = random.Random(seed)
    for number, kind in enumerate(KINDS * 2):
        shop.order(number, kind)
        if number % 2 == seed % 2:
            shop.box.run("stop", "checkout", f"cart-{number}", "--principal=ann", "--reason=r", status=None)
        shop.hold(f"key-{number}")
    for number in range(4):
        shop.hold_mail(f"request-{number}")
        claim = shop.call("claim", f"optional-{number}", **CALL)
        step_of = {"record": shop.name(f"optional-{number}"), "fence": claim["fence"], "optional": True}
        shop.hold(claim["downstream_key"], "mail", on_failure="hold", step_of=step_of)
        shop.call("suspend", f"optional-{number}", fence=claim["fence"])
    for record in draw.sample(shop.box.json("list", "--state=indeterminate")["records"], 4):
        shop.node.api("investigate", {"record": record["record"], "actor": "someone else", "lease_ms": 600_000})
    applied = 0
    for turn in range(4):
        rows = shop.export()
        # A bad outcome stops every `no_effect`, so only one round has any.
        outcomes = [
            ("", "null"),
            ("application/json", "7"),
            *[("", "text"), ("text/plain", "a"), ("é", "1")] * (turn == 0),
        ]
        for row in rows:
            row["verdict"] = draw.choice(["completed", "no_effect", "completed", "no_effect", ""])
            row["outcome_status"], (row["outcome_content_type"], row["outcome_body"]) = "200", draw.choice(outcomes)
        shop.save(rows)
        plan = shop.dry_run(status=None)
        if plan["plan"] and (seed + turn) % 2:
            count = plan["completed"] + plan["no_effect"]
            assert shop.apply_in_console(shop.upload()) == f"Applied {count} of {count} verdicts."
        elif plan["plan"]:
            assert shop.apply(status=None) == {name: plan[name] for name in ("completed", "no_effect")} | {
                "refused": []
            }
        for verdict in plan["verdicts"]:
            history = shop.node.api("history", {"record": verdict["record"]})["events"]
            given = [event["detail"] for event in history if event["kind"] == "resolved"]
            assert given[-1].startswith(f"{verdict['verdict']}: the bank"), verdict
        applied += len(plan["verdicts"])
        assert shop.verdicts_given() == applied
    assert applied > 20
