"""What a person sees and types when a request's step is held."""

import base64
import re

import pytest
from kit import SEMEL, start_dev, with_own_words
from test_settle import Queue


@pytest.fixture
def queue(box):
    return Queue(box, start_dev(box), "acme", effect_ms=60_000)


def test_a_request_and_its_steps_share_a_row(queue):
    queue.hold("alone")
    assert "STEPS" not in queue.box.run("list", "--state=indeterminate").stdout
    queue.hold_mail("order-7")
    _, _, row = queue.box.run("list", "--state=indeterminate").stdout.splitlines()
    assert re.search(r" pay +order-7 .* mail \(held\) +resolve a step", row) and "sml_" not in row


@pytest.mark.parametrize("name", ["73021", "-x; echo 'a' $HOME"])
@pytest.mark.parametrize("is_label", [True, False])
def test_find_prints_the_command_that_settles_a_request(queue, name, is_label):
    [step] = queue.hold_mail("cart", labels={"order": name}) if is_label else queue.hold_mail(name)
    advice = with_own_words(queue.box.run("find", "--", name).stderr)
    assert "sml_" not in advice and "--no-effect" not in advice
    queue.box.file("RESULT_FILE", "7")
    queue.box.run("-c", f"{SEMEL} {re.search('It happened: +semel (.*)', advice)[1]}", binary="/bin/sh")
    assert queue.call("get", step, "mail")["state"] == "completed"


def test_a_label_or_a_step_that_is_not_exact_settles_nothing(queue):
    steps = queue.hold_mail("one", held=2, labels={"order": "7", "shop": "north"})
    steps += queue.hold_mail("two", labels={"invoice": "7", "shop": "north"})
    queue.box.file("result", "1")
    for words, status, error in [
        ("7 --step=mail/0", 2, "such as order=1234"),
        ("cart=7 --step=mail", 1, "no request was found"),
        ("shop=north --step=mail", 1, "several requests"),
        ("order=7", 2, "say with --step"),
        ("order=7 --step=mail", 1, "mail/0 (held), mail/1 (held)"),
    ]:
        refused = queue.box.run("resolve", *words.split(), "--completed=result", "--evidence=log", status=status)
        assert error in refused.stderr
    resolve = ["resolve", "order=7", "--step=mail/1", "--evidence=the log"]
    assert "result is empty" in queue.box.run(*resolve, "--completed=/dev/null", status=2).stderr
    queue.box.run(*resolve, "--completed=result")
    assert [queue.call("get", step, "mail")["state"] == "completed" for step in steps] == [False, True, False]
    assert "the log" in queue.box.run("history", "order=7", "--step=mail/1").stdout
    assert queue.box.json("get", "invoice=7", "--step=mail")["record"]["key"] == steps[2]


def test_a_result_must_be_json_and_an_early_no_effect_says_how_long_to_wait(queue):
    [step] = queue.hold_mail("order-7")
    resolve = ["resolve", "mail", step, "--evidence=the provider's log"]
    assert "retry_after_ms: " in queue.box.run(*resolve, "--no-effect", status=1).stderr
    queue.box.file("result", "sh_2\n")
    assert "must be JSON" in queue.box.run(*resolve, "--completed=result", status=1).stderr
    queue.box.file("result", '"sh_2"\n')
    queue.box.run(*resolve, "--completed=result")
    assert base64.b64decode(queue.call("get", step, "mail", with_outcome=True)["outcome"]["body"]) == b'"sh_2"\n'
