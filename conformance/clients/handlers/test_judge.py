"""Each test gives the judge a history that is right, and one that differs from it in a single fact."""

from dataclasses import replace

from .generator import EDITS, FAULTS, generate, smaller
from .history import Act, Answer, Attempt, History
from .judge import judge
from .model import KINDS, Case, Node, Setting, edit, nodes, result_of

A, B, READ = Node("resend", "a"), Node("once", "b"), Node("retry", "read")
DEPLOYED = (Setting(), Setting(is_deployed=True))


def effect(step, attempt=0, **inputs):
    return Act(step, "ok", step.upper(), True, inputs, attempt)


def harmless(step, result, value):
    return Act(step, result, value, False)


def attempt(*steps, **facts):
    """It calls these steps one after the other."""
    facts = {"ended_before": {step: set(steps[:at]) for at, step in enumerate(steps)}, **facts}
    return Attempt(set(steps), set(steps), has_ended=True, **facts)


def returned(**view):
    return [Answer("ok", result_of(view))]


def rule(case, acts, answers=(), **facts):
    facts = {"state": "completed", "attempts": [attempt(), attempt()], **facts}
    finding = judge(History(case, acts, answers=list(answers), **facts))
    return finding and finding.rule


def test_a_step_has_one_effect():
    assert rule(Case(0, (A,)), [effect("a")], returned(a="A")) is None
    assert rule(Case(0, (A,)), [effect("a"), effect("a")], returned(a="A")) == "once"


def test_a_declined_transaction_commits_no_writes():
    case, act = Case(0, (Node("transaction", "a"),)), harmless("a", "declined", "no")
    assert rule(case, [act], [Answer("declined", "no")]) is None
    assert rule(case, [replace(act, is_effect=True)], [Answer("declined", "no")]) == "once"


def test_a_step_and_its_fallback_do_not_both_act():
    case = Case(0, (Node("on_error", "", ((A,), (B,))),))
    assert rule(case, [harmless("a", "declined", "no"), effect("b")], returned(a="no", b="B")) is None
    assert rule(case, [harmless("a", "declined", "no"), effect("b"), effect("a")], returned(a="A")) == "path"
    assert rule(case, [harmless("a", "error", ""), effect("b")], returned(b="B")) == "path"


def test_the_fallback_of_an_optional_step_always_runs():
    case = Case(0, (replace(A, is_optional=True, blocks=((B,),)),))
    assert rule(case, [effect("a"), effect("b")], returned(b="B")) is None
    assert rule(case, [effect("a")], returned()) == "answer"


def test_effects_use_the_same_result_of_a_read():
    case, reads = Case(0, (READ, A, B)), [harmless("read", "ok", "1"), harmless("read", "ok", "5")]
    answers = returned(read="5", a="A", b="B")
    assert rule(case, [*reads, effect("a", read="5"), effect("b", read="5")], answers) is None
    assert rule(case, [*reads, effect("a", read="1"), effect("b", read="5")], answers) == "path"


def test_a_branch_follows_its_result():
    case, read = Case(0, (READ, Node("if_result", "read", ((A,), (B,))))), harmless("read", "ok", "odd")
    assert rule(case, [read, effect("a")], returned(read="odd", a="A")) is None
    assert rule(case, [read, effect("b")], returned(read="odd", b="B")) == "path"


def test_a_read_outside_steps_does_not_lead_into_both_branches():
    case = Case(0, (Node("if_read", "x", ((A,), (B,))),), settings=(Setting(flags="x"), Setting()))
    assert rule(case, [effect("b")], returned(b="B")) is None
    assert rule(case, [effect("a"), effect("b")], returned(b="B")) == "path"


def test_a_renamed_step_acts_again_only_if_an_operator_continues():
    history = Case(0, (A,), ("rename", "a"), DEPLOYED), [effect("a"), effect("a-renamed")]
    assert rule(*history, returned(**{"a-renamed": "A-RENAMED"})) == "path"
    assert rule(*history, returned(**{"a-renamed": "A-RENAMED"}), continued_at=1) is None


def test_a_result_needs_every_lane_and_item():
    case = Case(0, (Node("fork", "", ((Node("loop", "", ((A,),)),), (B,))),))
    acts = [effect("b"), effect("a#a"), effect("a#b")]
    for count, expected in ((3, None), (2, "answer")):
        assert rule(case, acts[:count], returned(**{act.step: act.value for act in acts[:count]})) == expected


def test_every_answer_agrees_with_the_effects():
    case, acts, result = Case(0, (A,)), [effect("a")], returned(a="A")
    assert rule(case, acts, [Answer("pending", ""), *result]) is None
    assert rule(case, acts, [Answer("error", "", acts_before_next=0), *result]) is None
    assert rule(case, acts, [Answer("error", "", acts_before_next=1), *result]) == "answer"
    assert rule(case, acts, [Answer("declined", "no"), *result]) == "answer"
    assert rule(case, acts, result, state="indeterminate") == "answer"


def test_a_request_ends_without_its_caller():
    case = Case(0, (A, B), caller_retries=False)
    assert rule(case, [], state="absent") is None
    assert rule(case, [effect("a")], state="absent") == "ends"
    assert rule(case, [effect("a")], state="indeterminate") == "ends"
    assert rule(case, [effect("a")], state="indeterminate", held="step") == "ends"


def test_an_optional_step_runs_in_the_end():
    case = Case(0, (replace(B, is_optional=True),))
    assert rule(case, [effect("b")], returned()) is None
    assert rule(case, [], returned(), queued={"b"}) == "ends"


def test_diverged_must_be_true():
    case, held = Case(0, (A, B), ("remove", "a"), DEPLOYED), {"state": "indeterminate", "held": "diverged"}
    attempts = [attempt("a"), attempt("b")]
    assert rule(case, [effect("a")], attempts=attempts, **held) is None
    assert rule(case, [effect("a")], attempts=[*attempts, attempt("a", "b")], **held) == "ends"
    assert rule(replace(case, deploy=None), [effect("a")], attempts=attempts, **held) == "ends"


def test_each_deploy_changes_the_code():
    assert len({(A, B), *(edit((A, B), how, "a") for how in EDITS)}) == len(EDITS) + 1


def test_the_generator_is_seeded_and_uses_every_construct():
    cases = [generate(seed) for seed in range(100)]
    assert cases == [generate(seed) for seed in range(100)]
    others = {"if_result", "if_read", "on_declined", "on_error", "loop", "fork", "decline"}
    assert {node.op for case in cases for node in nodes(case.code)} == {*KINDS, *others}
    assert {fault for case in cases for _, fault in case.faults} == {*FAULTS, "decline"}
    assert {case.deploy[0] for case in cases if case.deploy} == set(EDITS)
    assert all(len(repr(one)) < len(repr(case)) for case in cases[:10] for one in smaller(case))
