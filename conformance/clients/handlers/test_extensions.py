"""The judge's rules for the extensions. A wrong history differs from a right one in one fact."""

from dataclasses import replace

import pytest

from .blocks import is_sent_whole
from .extensions import EXTENSIONS, generate_extended, supported
from .generator import smaller
from .history import Answer, History, Typed
from .judge import must_roll_back
from .model import KINDS, WAYS, Case, Declaration, Node, nodes, result_of
from .test_judge import READ, A, B, attempt, effect, harmless, returned, rule
from .values import ARGUMENTS, SCALARS, Field, Type, sample

UNDO, INT, TEXT = Node("resend", "undo"), Type("int"), Type("text")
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


def test_an_operator_who_skips_steps_can_change_their_results_but_not_the_arguments():
    def passing(source, acts_before, continued_at):
        other = attempt("a", passed={"a": {source: "y"}}, acts_before=acts_before)
        acts = [effect("a", **{source: "x"}), harmless("b", "declined", "no")]
        return rule(Case(0, (A,)), acts, returned(a="A"), attempts=[other], continued_at=continued_at)

    assert passing("b", acts_before=1, continued_at=1) is None
    assert passing("b", acts_before=1, continued_at=0) == "arguments"
    assert passing("b", acts_before=1, continued_at=2) == "arguments"
    assert passing("$arguments.provider", acts_before=1, continued_at=1) == "arguments"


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


def test_an_optional_step_may_stay_open_after_a_refusal_only_if_its_own_call_is_held():
    case = Case(0, (Node("call", "pay", ((replace(A, is_optional=True), B),)),))
    refused = case, [harmless("b", "declined", "no")], [Answer("declined", "no")]
    assert rule(*refused, queued={"a"}, held_steps={"a"}) is None
    assert rule(*refused, queued={"a"}, held="step") == "ends"
    assert rule(case, [effect("b")], returned(pay=result_of({"b": "B"})), queued={"a"}, held_steps={"a"}) == "ends"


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
