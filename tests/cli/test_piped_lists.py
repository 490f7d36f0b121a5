"""What a script gets from `list` and `find`, and what `resolve` does with such a row."""

import itertools
import re

import pytest
from kit import start_dev
from test_settle import CALL, Queue

NO_EFFECT = ["--no-effect", "--evidence=the log"]
COMPLETED = ["--completed=body.json", "--evidence=the log"]


@pytest.fixture
def queue(box):
    return Queue(box, start_dev(box), "acme")


def names(box, *command):
    """As `awk 'NR > 1 { print $3, $4 }'`."""
    headings, *rows = (line.split() for line in box.run(*command).stdout.splitlines())
    assert headings[:4] == ["STATE", "SINCE", "OPERATION", "KEY"]
    assert all(row and row[0] in ("held", "in_progress", "completed") for row in rows), rows
    return sorted(tuple(row[2:4]) for row in rows)


def test_a_pipe_gets_headings_and_rows_whatever_the_store_holds(queue):
    labels = {"shop": "north"}
    kinds = {
        "held": lambda key: queue.hold(key, labels=labels),
        "running": lambda key: queue.call("claim", key, request={}, labels=labels),
        "finished": lambda key: queue.call(
            "complete", key, fence=kinds["running"](key)["fence"], outcome={"status": 200}
        ),
        "long" * 20: lambda key: queue.hold(key, labels=labels),
        "with-step": lambda key: queue.hold_mail(key, labels=labels),
    }
    commands = [["list"], ["list", "--all", "--page-size=1"], ["list", "--label=shop=north"], ["find", "north"]]
    expected = []
    for key, create in kinds.items():
        create(key)
        expected.append(("pay", key))
        for command in commands:
            assert names(queue.box, *command) == sorted(expected), command
    for command in commands:
        assert re.findall(r"(?m)^(Held|Finished): \d$", queue.box.in_terminal(*command)) == [
            "Held",
            "Finished",
        ]


def test_a_row_never_cuts_off_the_held_step(queue):
    claim = queue.call("claim", "order-7", **CALL)
    options = {
        "request": {},
        "on_failure": "hold",
        "step_of": {"record": queue.name("order-7"), "fence": claim["fence"]},
    }
    for name in ("reserve-" + "x" * 30, "charge-" + "x" * 30):
        fence = queue.call("claim", claim["downstream_key"], name, **options)["fence"]
        queue.call("complete", claim["downstream_key"], name, fence=fence, outcome={"status": 0})
    fence = queue.call("claim", claim["downstream_key"], "mail", **options)["fence"]
    queue.call("suspend", claim["downstream_key"], "mail", fence=fence, in_flight=True)
    queue.call("suspend", "order-7", fence=claim["fence"])
    assert "2 done, mail (held)" in queue.box.run("list").stdout


def test_records_has_the_columns_of_release_0_4(queue):
    def headings():
        return re.split(r"  +", queue.box.run("list", "--records").stdout.splitlines()[0])

    columns = "STATE SINCE OPERATION KEY PRINCIPAL FENCE ATTEMPT VERSION SERVICE NEXT REASON".split()
    assert headings() == columns
    steps = queue.hold_mail("order-7", held=2)
    assert headings() == [*columns, "STEP OF"]
    rows = names(queue.box, "list", "--records", "--all", "--page-size=1")
    assert rows == [*(("mail", step) for step in steps), ("pay", "order-7")]


def test_resolve_takes_the_row_of_a_step(queue):
    for number, (flags, step) in enumerate(itertools.product([[], ["--records"]], [[], ["--step=mail"]])):
        [key] = queue.hold_mail(f"order-{number}", sent=1)
        [row] = names(queue.box, "list", "--operation=mail", "--state=indeterminate", *flags)
        queue.box.run("resolve", *row, "--step=ship", *COMPLETED, status=1)
        queue.box.run("resolve", *row, *step, *COMPLETED)
        assert queue.call("get", key, "mail")["state"] == "completed"


@pytest.mark.parametrize("by_label", [False, True])
@pytest.mark.parametrize("sent, held", [(0, 1), (1, 1), (0, 2)])
def test_a_verdict_on_a_request_reaches_a_step_only_if_it_means_the_same(queue, sent, held, by_label):
    steps = queue.hold_mail("order-7", sent=sent, held=held, labels={"order": "7"})
    [row] = [["order=7"]] if by_label else names(queue.box, "list", "--state=indeterminate")
    refused = 2 if by_label else 1
    advice = "say with --step" if by_label else "semel resolve --step=mail"
    assert advice in queue.box.run("resolve", *row, *COMPLETED, status=refused).stderr
    is_only = sent + held == 1
    queue.box.run("resolve", *row, *NO_EFFECT, status=0 if is_only else refused)
    assert [queue.call("get", step, "mail").get("state") == "indeterminate" for step in steps] == [not is_only] * held
