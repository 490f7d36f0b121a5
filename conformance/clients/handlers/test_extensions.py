"""The judge's rules for the extensions. A wrong history differs from a right one in one fact."""

from dataclasses import replace

import pytest

from .blocks import is_sent_whole
from .extensions import EXTENSIONS, generate_extended, supported
from .generator import smaller
from .history import Answer, History, Typed
from .judge import must_roll_back
from .model import KINDS, WAYS, Case, Declaration, Node, nodes, result_of
from .test_judge import DEPLOYED, READ, A, B, attempt, effect, harmless, returned, rule
from .values import ARGUMENTS, SCALARS, Field, Type, sample

UNDO, INT, TEXT = Node("resend", "undo"), Type("int"), Type("text")
MAIL = Node("resend", "mail", is_optional=True)
CENTS, AMOUNT = Field("cents", INT, 0), Field("amount", INT, 0)


def together(how, *lanes):
    return Node("together", "t", ((), *((one,) for one in lanes)), how=how)


def record(*fields):
    return Type("record", fields=fields)


def reading(name, writer, written, reader, received):
    facts = {"written": [Typed(name, writer, written)], "received": [Typed(name, reader, received)]}
    return rule(Case(0, ()), [], returned(), **facts)


def numbers(**members):
    return ["record", {name: ["int", number] for name, number in members.items()}]


def test_a_later_attempt_passes_an_effect_the_same_arguments():
    def passing(provider, acts_before):
        other = attempt("a", passed={"a": {"$provider": provider}}, acts_before=acts_before)
        return rule(Case(0, (A,)), [effect("a", **{"$provider": "x"})], returned(a="A"), attempts=[other])

    assert (passing("x", 1), passing("y", 0), passing("y", 1)) == (None, None, "arguments")


def undoing_again(source="t", value="no a", called=("a-renamed", "b", "undo"), continued_at=4):
    """The undo has acted with a's refusal. After a deploy, a's replacement succeeds, so the undo gets b's."""
    code = READ, Node("on_declined", "", ((together("map", A, B),), (UNDO,)))
    acts = [harmless("read", "ok", "1"), harmless("a", "declined", "no a"), harmless("b", "declined", "no b")]
    acts += [effect("undo", **{source: value}), effect("a-renamed", 1)]
    later = attempt("read", *called, passed={"undo": {source: "no b"}}, acts_before=4)
    facts = {"attempts": [attempt("read", "a", "b", "undo"), later], "continued_at": continued_at}
    return rule(Case(0, code, ("rename", "a"), DEPLOYED), acts, returned(read="1", t="no b", undo="UNDO"), **facts)


def test_an_argument_that_came_from_a_skipped_step_may_change_after_the_operator_continues():
    assert undoing_again() is None
    assert [undoing_again(continued_at=at) for at in (None, 3, 5)] == ["arguments"] * 3
    assert undoing_again(called=("a", "b", "undo")) == "arguments"


@pytest.mark.parametrize(("source", "value"), [("read", "1"), ("t#0", "lane 0"), ("$arguments.provider", "x")])
def test_no_other_argument_may_change_after_the_operator_continues(source, value):
    assert undoing_again(source, value) == "arguments"


def test_code_without_a_refused_step_may_replay_the_undo_with_the_next_refusal_but_not_send_it_or_finish():
    case = Case(0, (Node("on_declined", "", ((together("map", A, B),), (UNDO,))),), ("remove", "a"), DEPLOYED)
    acts = [harmless("a", "declined", "no a"), harmless("b", "declined", "no b"), effect("undo", t="no a")]
    attempts = [attempt("a", "b", "undo"), attempt("b", "undo", passed={"undo": {"t": "no b"}}, acts_before=3)]
    held = {"attempts": attempts, "state": "indeterminate", "held": "diverged"}
    assert rule(case, acts, **held) is None
    assert rule(case, [*acts, replace(effect("undo", 1, t="no b"), is_effect=False)], **held) == "arguments"
    assert rule(replace(case, deploy=("remove", "b")), acts, **held) == "arguments"
    assert rule(replace(case, deploy=None), acts, **held) == "arguments"
    assert rule(case, acts, returned(t="no b", undo="UNDO"), attempts=attempts) == "answer"


def test_an_undo_follows_every_effect_of_its_block():
    case = Case(0, (Node("on_declined", "", ((together("gather", A, B),), (UNDO,))),))
    refusal, answers = harmless("b", "declined", "no"), returned(t="no", undo="UNDO")
    assert rule(case, [refusal, effect("a"), effect("undo")], answers) is None
    assert rule(case, [refusal, effect("undo"), effect("a")], answers) == "undo"
    assert rule(case, [refusal, effect("undo")], answers) == "path"


def test_an_undo_does_not_concern_the_next_item():
    case = Case(0, (Node("loop", "", ((Node("on_declined", "", ((A,), (UNDO,))),),)),))
    acts = [harmless("a#a", "declined", "no"), effect("undo#a"), effect("a#b")]
    assert rule(case, acts, returned(**{act.step: act.value for act in acts})) is None


@pytest.mark.parametrize(("how", "expected"), [("gather", None), ("map", "answer")])
def test_map_gives_results_and_refusals_in_the_order_of_its_items(how, expected):
    case, answers = Case(0, (together(how, A, B),)), returned(a="A", b="B", **{"t#0": "lane 1", "t#1": "lane 0"})
    assert rule(case, [effect("a"), effect("b")], answers, positions={"t#0": {1}, "t#1": {0}}) == expected
    refusals = [harmless(name, "declined", name) for name in "ab"]
    assert rule(case, refusals, [Answer("declined", "a")]) is None
    assert rule(case, refusals, [Answer("declined", "b")]) == expected


def test_a_race_has_one_winner():
    case = Case(0, (together("race", READ, Node("retry", "other")), A, B))
    first, second = {"t#0": "lane 0"}, {"t#0": "lane 1"}
    acts = [harmless("read", "ok", "1"), harmless("other", "ok", "2"), effect("a", **first)]
    facts = {"answers": returned(read="1", a="A", b="B", **first), "positions": {"t#0": {0, 1}}}
    assert rule(case, [*acts, effect("b", **first)], **facts) is None
    assert rule(case, [*acts, effect("b", **second)], **facts) == "path"


def test_an_inner_call_belongs_to_the_outer_one():
    case = Case(0, (Node("call", "pay", ((A,),)), B), caller_retries=False)
    assert rule(case, [effect("a"), effect("b")], returned(pay=result_of({"a": "A"}), b="B")) is None
    assert rule(case, [effect("b")], returned(b="B")) == "path"
    assert rule(case, [], state="absent") is None
    assert rule(case, [effect("a")], state="absent") == "ends"
    assert rule(case, [], state="absent", open_calls={"pay"}) == "ends"


def left_open(code, acts, answers, *called, **facts):
    """The call has completed, and is held for the optional step `mail`, which never ran."""
    facts = {"attempts": [attempt(*called)], "queued": {"mail"}, "held_steps": {"mail"}, **facts}
    return rule(Case(0, code), acts, answers, **facts)


def caught(node):
    return Node("on_declined", "", ((node,), ()))


def test_an_optional_step_may_stay_open_only_if_a_required_step_followed_or_was_declined():
    refused, acted = ([harmless("b", "declined", "no")], returned(b="no")), ([effect("b")], returned(b="B"))
    assert left_open((MAIL, caught(B)), *refused, "mail", "b") is None
    assert left_open((caught(B), MAIL), *refused, "b", "mail") is None
    assert left_open((MAIL, B), *acted, "mail", "b") is None
    assert left_open((B, MAIL), *acted, "b", "mail") == "ends"
    assert left_open((MAIL, caught(B)), *refused, "mail", "b", held_steps=set()) == "ends"


def test_a_refusal_in_another_lane_holds_an_optional_step():
    side_by_side = attempt("b", "mail", ended_before={"b": set(), "mail": set()})
    code, refusal = (caught(together("map", B, MAIL)),), harmless("b", "declined", "no")
    assert left_open(code, [refusal], returned(t="no"), attempts=[side_by_side]) is None


def test_the_refusal_of_an_optional_step_holds_no_other():
    code = MAIL, replace(B, is_optional=True)
    assert left_open(code, [harmless("b", "declined", "no")], returned(), "mail", "b") == "ends"


def test_the_refusal_of_a_call_holds_an_optional_step_wherever_it_is():
    def declining(*steps):
        own = attempt(*(step.name for step in steps), is_declined=True)
        answer = Answer("declined", result_of({"b": "B"}))
        return left_open((*steps, Node("decline")), [effect("b")], [answer], attempts=[own])

    assert (declining(MAIL, B), declining(B, MAIL)) == (None, None)


def test_a_refusal_holds_only_the_optional_steps_of_its_own_call():
    def calling(inner, answers, **facts):
        code, inner_attempts = (caught(Node("call", "pay", ((inner,),))), MAIL), [attempt("b", key=":pay", **facts)]
        return left_open(
            code, [harmless("b", "declined", "no")], answers, ":pay", "mail", inner_attempts=inner_attempts
        )

    assert calling(B, returned(pay="no"), is_declined=True) is None
    assert calling(caught(B), returned(pay=result_of({"b": "no"}))) == "ends"


def test_a_read_that_has_lost_a_race_holds_an_optional_step():
    code, called = (together("race", READ, Node("retry", "other")), MAIL), ("read", "other", "mail")
    won = code, [harmless("read", "ok", "1")], returned(read="1", **{"t#0": "lane 0"}), *called
    assert left_open(*won, positions={"t#0": {0}}, stored_refusals={"other"}) is None
    assert left_open(*won, positions={"t#0": {0}}) == "ends"


def test_a_changed_inner_key_may_be_held_for_the_once_step_around_it():
    def held(how="once", second=":pay#1", **facts):
        case = Case(0, (B, Node("call", "pay", ((A,),), is_unstable=True, how=how)))
        facts = {"state": "indeterminate", "held": "step", "reason": "diverged: …", "open_steps": {"pay"}, **facts}
        attempts = [attempt("b", "pay", ":pay#0"), attempt("b", "pay", second)]
        return rule(case, [effect("b"), effect("a")], attempts=attempts, **facts)

    assert held() is None
    assert held(how="resend") == held(how="") == held(open_steps={"b"}) == "ends"
    assert held(reason="lease_lapsed") == held(held="overdue") == held(second=":pay#0") == "ends"


def test_an_accepted_call_is_not_freed():
    case = Case(0, (A,), caller_retries=False)
    assert [rule(case, [], state="absent", is_accepted=one) for one in (False, True)] == [None, "ends"]


def test_a_refusal_abandons_only_a_read_that_waits_in_its_map_or_group():
    def refused(how, step, waited):
        case = Case(0, (together(how, step, B),))
        return rule(case, [harmless("b", "declined", "no")], [Answer("declined", "no")], waited=waited)

    assert refused("map", READ, {"read"}) is refused("group", READ, {"read"}) is None
    assert refused("map", READ, set()) == refused("gather", READ, {"read"}) == refused("map", A, {"a"}) == "answer"


def test_a_value_keeps_the_default_that_it_was_stored_with():
    deploy = ARGUMENTS, record(CENTS), numbers(), record(replace(CENTS, default_at=1))
    assert reading(*deploy, numbers(cents=0)) is None
    assert reading(*deploy, numbers(cents=1)) == "values"


def test_a_result_may_gain_or_lose_members_but_arguments_only_gain_them():
    stored = record(CENTS), numbers(cents=5)
    for name, after_a_loss in (("a", None), (ARGUMENTS, "values")):
        assert reading(name, *stored, record(CENTS, AMOUNT), numbers(cents=5, amount=0)) is None
        assert reading(name, *stored, record(CENTS, Field("tax", INT)), numbers(cents=5, tax=0)) == "values"
        assert reading(name, *stored, record(), numbers()) == after_a_loss
        assert reading(name, *stored, record(AMOUNT), numbers(amount=0)) == "values"


@pytest.mark.parametrize(("declared", "expected"), [(Type("set", (TEXT,)), None), (Type("map", (TEXT, INT)), "values")])
def test_a_map_keeps_the_order_that_it_was_given(declared, expected):
    assert reading("a", declared, sample(declared, ""), declared, sample(declared, "", is_reversed=True)) == expected


def test_only_a_deploy_that_cannot_read_a_value_is_rolled_back():
    for new, expected in ((record(AMOUNT), True), (record(CENTS, AMOUNT), False)):
        case = Case(0, (A,), declarations=(Declaration("a", record(CENTS), new),))
        history = History(case, held="code", written=[Typed("a", record(CENTS), numbers(cents=5))])
        assert must_roll_back(history) == expected


def test_a_driver_gets_only_what_it_supports():
    assert (supported([]), supported(["map", "types"])) == ([], ["lanes", "types"])
    for extension, supports, ways in (("lanes", ["map"], {"map"}), ("calls", ["calls"], set())):
        used = [node for seed in range(50) for node in nodes(generate_extended(seed, extension, supports).code)]
        assert {node.how for node in used if node.op == "together"} == ways
        assert any(node.op == "call" for node in used) == (extension == "calls")


def test_the_generator_is_seeded_and_uses_every_construct():
    cases, again = ([generate_extended(seed, one, WAYS) for seed in range(100) for one in EXTENSIONS] for _ in "12")
    assert cases == again
    used = [node for case in cases for node in nodes(case.code) if node.op in ("together", "call")]
    assert {node.how for node in used} == {"", *WAYS, *KINDS}
    assert all(map(is_sent_whole, used))
    assert any(node.limit for node in used) and any(case.changes_a_key for case in cases)
    steps = {(node.op, node.is_checked, node.woken_by) for case in cases for node in nodes(case.code)}
    assert {("once", True, "key"), ("resend", True, ""), ("resend", False, "timer"), ("retry", False, "label")} < steps
    types = " ".join(str(one) for case in cases for one in case.declarations)
    assert all(word in types for word in (*SCALARS, "set", "map", "counter", "model", "omitted", "amount"))
    assert all(len(repr(one)) < len(repr(case)) for case in cases[:10] for one in smaller(case))
