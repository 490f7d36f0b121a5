"""What a person sees and types when a request's step is held."""

import base64

import pytest
from kit import start_dev
from test_settle import Queue


@pytest.fixture
def queue(box):
    return Queue(box, start_dev(box), "acme", effect_ms=60_000)


def test_the_list_names_the_request_of_a_step(queue):
    queue.hold("alone")
    assert "STEP OF" not in queue.box.run("list", "--state=indeterminate").stdout
    [step] = queue.hold_mail("order-7")
    heading, *rows = queue.box.run("list", "--state=indeterminate").stdout.splitlines()
    column = heading.index("STEP OF")
    assert {row[column:] for row in rows if step in row} == {"pay order-7"}


def test_a_result_must_be_json_and_an_early_no_effect_says_how_long_to_wait(queue):
    [step] = queue.hold_mail("order-7")
    resolve = ["resolve", "mail", step, "--evidence=the provider's log"]
    assert "retry_after_ms: " in queue.box.run(*resolve, "--no-effect", status=1).stderr
    queue.box.file("result", "sh_2\n")
    assert "must be JSON" in queue.box.run(*resolve, "--completed=result", status=1).stderr
    queue.box.file("result", '"sh_2"\n')
    queue.box.run(*resolve, "--completed=result")
    assert base64.b64decode(queue.call("get", step, "mail", with_outcome=True)["outcome"]["body"]) == b'"sh_2"\n'
