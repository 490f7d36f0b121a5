"""What a later attempt makes of stored values, also after a deploy. tests/compat/test_values.py generates types."""

import copy
import enum
import json
import pickle
import random
import threading
import uuid
from collections import Counter
from dataclasses import dataclass, field, make_dataclass
from datetime import date, datetime, timedelta
from decimal import Decimal
from typing import Annotated, Any, NamedTuple, Optional, TypedDict, Union
from zoneinfo import ZoneInfo

import pydantic
import pytest
from pydantic import Field
from semel import ConfigurationError, Outcome
from semel._durable.arguments import NOTES, Arguments
from semel._durable.results import NEEDS_TYPE, NOTE, outcome_of, value_of
from semel._values.notes import unpack
from semel._values.unusable import UnusableResult

from .test_durable_values import round_trip, taking

BERLIN = datetime(2026, 3, 10, 9, tzinfo=ZoneInfo("Europe/Berlin"))
Cents = Annotated[int, Field(lt=100), pydantic.AfterValidator(lambda euros: euros * 100)]
Size = enum.Enum("Size", {"SMALL": "s"})


def model(config=None, **fields):
    return pydantic.create_model("Order", __config__=config, **fields)


def returning(declared):
    def function() -> declared: ...

    return function


def replayed(value, before, after=None, is_step=True):
    outcome = outcome_of("quote", value, function=returning(before))
    return value_of("quote", outcome, returning(after or before), is_step)


def resumed(value, after):
    return taking(after).restore(*taking(type(value)).keep((value,), {})[:2])["value"]


def retried(before, first, after, second):
    (kept, fingerprint, _), (_, again, own) = before.keep(first, {}), after.keep(second, {})
    assert again == fingerprint
    return after.restore(kept, fingerprint, own)


def test_common_values_have_no_note():
    order = model(item=str, price=Decimal)
    assert taking(order).keep((order(item="tea", price=1),), {})[0] == '{"value":{"item":"tea","price":"1"}}'
    assert not outcome_of("quote", {"id": [1]}, function=returning(dict[str, Any])).headers


def test_the_format_of_a_note():
    order = model(at=datetime, by=(str, "a"))
    kept = (
        '{"value":{"at":"2026-03-10T09:00:00+01:00"},"$python":"eJw9jUELwjAMhf9LzgFd3WTbUfDsD5Ad2jXCpOtGmwpz9L+bin'
        "h5IS/vfdnhpV0i6HfgbZUJi3nSyIAwOh2jGLdgKcg+02woxBLVDP29KKq6VUqd2+6If4LVTDzNJJ334otzTWFZ6XCh4CYPeUAwWyGIYtU"
        '0dVd3VXVCn5wbMkJkIchdcpYeOjn+fi0d0CCB5CPxDzDk/AHkdz2t"}'
    )
    written, fingerprint, _ = taking(order).keep((order(at=BERLIN),), {})
    assert unpack(json.loads(written)[NOTES]) == unpack(json.loads(kept)[NOTES])
    value = taking(model(at=datetime, by=(str, "b"))).restore(kept, fingerprint)["value"]
    assert (value.at + timedelta(30), value.by, value.model_fields_set) == (BERLIN + timedelta(30), "a", {"at"})


def test_arguments_at_the_size_limit_lose_only_their_note(caplog):
    declared = tuple[datetime, str]
    room = 65_536 - len(f'{{"value":["{BERLIN.isoformat()}",""]}}')
    zones = []
    for size in range(room - 200, room + 1):
        assert len(taking(declared).keep(((BERLIN, "x" * size),), {})[0]) <= 65_536
        zones.append(round_trip(declared, (BERLIN, "x" * size))[0].tzinfo)
    assert zones[0] is BERLIN.tzinfo and "leave no room" in caplog.text
    with pytest.raises(ConfigurationError, match="65537 bytes"):
        round_trip(declared, (BERLIN, "x" * (room + 1)))


def test_a_long_result_keeps_its_note():
    order, dice = model(cents=Cents, at=Optional[datetime]), random.Random(1)
    orders = [order(cents=1, at=dice.choice([None, BERLIN])) for _ in range(3000)]
    assert replayed(orders, list[order]) == orders


def test_what_is_derived_from_a_set_has_its_order():
    letters = list("abcdefghij")
    names = round_trip(set[str], set(letters))
    derived = [names - {"z"}, {"a"} | names, names.intersection(letters), copy.copy(names), copy.deepcopy(names)]
    assert [list(one) for one in derived] == [letters] * 5
    assert type(pickle.loads(pickle.dumps(names))) is set
    assert [names.pop() for _ in letters] == letters
    assert list(round_trip(set[int], {1, 10, 3})) == list({1, 10, 3})


def test_a_counter_needs_no_annotation():
    assert round_trip(Any, [Counter("aab")])[0]["z"] == replayed(Counter("aab"), Any)["z"] == 0


@dataclass
class Derived:
    cents: int

    def __post_init__(self):
        self.cents *= 100
        self.tax = Decimal(self.cents) / 10


@dataclass
class Locked:
    cents: int

    def __post_init__(self):
        self.cents *= 100
        self.lock = threading.Lock()


class Private(pydantic.BaseModel):
    cents: Cents
    _token: uuid.UUID = pydantic.PrivateAttr(default_factory=uuid.uuid4)


@pydantic.dataclasses.dataclass
class Checked:
    cents: Cents


Reversed = Annotated[
    str, pydantic.AfterValidator(lambda text: text[::-1]), pydantic.PlainSerializer(lambda text: text[::-1])
]


@pytest.mark.parametrize(
    "value",
    [
        Derived(2),
        Private(cents=2),
        Checked(2),
        model(cents=Cents, url=pydantic.HttpUrl, at=pydantic.AwareDatetime)(cents=2, url="http://a.test", at=BERLIN),
        model({"use_enum_values": True}, size=Size)(size="s"),
        model({"extra": "allow", "frozen": True}, cents=Cents)(cents=2, z=1, a=[2]),
        model(text=Reversed, at=datetime)(text="abc", at=BERLIN),
        model(data=pydantic.Json[list[int]], raw=pydantic.Base64Bytes)(data="[1]", raw=b"YQ=="),
        model(price=Annotated[str, pydantic.AfterValidator(str.split), pydantic.PlainSerializer(list)])(price="a b"),
        model(count=(int, None), price=(Decimal, Decimal(0)))(),
    ],
)
def test_instances_come_back_as_they_were(value):
    for restored in (round_trip(type(value), value), replayed(value, type(value))):
        assert restored == value and repr(vars(restored)) == repr(vars(value))


def test_a_constructor_supplies_what_cannot_be_stored():
    value = round_trip(Locked, Locked(2))
    assert value.cents == 200 and not value.lock.locked()


def test_a_note_has_nothing_that_a_model_hides():
    masked = Annotated[str, pydantic.PlainSerializer(lambda _: "*")]
    secret = pydantic.SecretStr("hunter2")
    order = model(a=(masked, "hunter2"), b=(str, Field("hunter2", exclude=True)), c=(type(secret), secret))
    kept, _, copies = taking(order).keep((order(),), {})
    assert copies == {"value": order()}
    notes = [json.loads(kept)[NOTES], outcome_of("quote", order()).headers[NOTE]]
    assert "hunter2" not in str([unpack(one) for one in notes])


def test_a_change_to_an_unset_field_is_in_the_json():
    order = model(items=(list[str], []))()
    order.items.append("tea")
    assert json.loads(taking(type(order)).keep((order,), {})[0])["value"] == {"items": ["tea"]}


def test_classes_with_one_fingerprint_stay_refused():
    pay, refund = (pydantic.create_model(name, cents=int, by=(str, "a")) for name in ("Pay", "Refund"))
    with pytest.raises(ConfigurationError, match="Literal field"):
        round_trip(Union[pay, refund], refund(cents=1))
    assert type(replayed(refund(cents=1), Union[pay, refund])) is refund


def test_a_declared_type_converts_what_nobody_has_validated():
    row = make_dataclass("Row", [("day", date), ("items", list[int])])
    assert replayed(row("2026-01-02", (1,)), row) == row(date(2026, 1, 2), [1])
    before, after = (model(cents=Cents, by=(str, default)) for default in "ab")
    assert dict(replayed({"cents": 2, "other": 1}, before, after)) == {"cents": 200, "by": "a"}


def test_a_deploy_changes_validators_fields_and_types():
    assert resumed(model(cents=int)(cents=2), model(cents=Cents)).cents == 2
    order = model(cents=Cents, by=(str, "a"))(cents=2)
    assert dict(resumed(order, model(cents=Cents, by=(str, "b"), n=(int, 1)))) == {"cents": 200, "by": "a", "n": 1}
    assert repr(resumed(order, model({"extra": "forbid"}, cents=Decimal))) == "Order(cents=Decimal('200'))"
    with pytest.raises(ConfigurationError, match="this code lacks, `cents`"):
        resumed(order, model(amount=(int, 0)))
    fields, hooks = [("cents", int), ("tax", Decimal, field(init=False))], {"__post_init__": Derived.__post_init__}
    with pytest.raises(ConfigurationError, match="make it a property"):
        resumed(Derived(2), make_dataclass("Derived", fields, namespace=hooks))


def test_a_retry_gets_the_first_defaults_and_order():
    def before(steps, shares, by="a", gone=1, memo=None): ...
    def after(steps, shares, by="b", memo: str = ""): ...

    values = retried(Arguments(before), ({"x": 1, "y": 2},), Arguments(after), ({"y": 2, "x": 1},))
    assert str(values) == str({"shares": {"x": 1, "y": 2}, "by": "a", "memo": None})


@pytest.mark.parametrize(
    ("first", "second"),
    [
        (Decimal("1.50"), 1.5),
        (2, Decimal(2)),
        ("s", Size.SMALL),
        ({"n": 1}, model(n=int)(n=1)),
        (model(n=int)(n=1), {"n": 1}),
        (model(n=int)(n=1), model(n=(int, Field(0, alias="N")))(N=1)),
        (model(n=(int, Field(alias="N")))(N=1), model(n=int)(n=1)),
        (model(n=int, gone=(int, 0))(n=1, gone=0), model({"extra": "forbid"}, n=int)(n=1)),
        (make_dataclass("Order", [("n", timedelta)])(timedelta(1)), model(n=timedelta)(n=timedelta(1))),
        (make_dataclass("Order", [("n", bytes)])(b"a"), model(n=bytes)(n=b"a")),
    ],
)
def test_a_retry_outlasts_a_change_of_type(first, second):
    assert retried(taking(type(first)), (first,), taking(type(second)), (second,)) == {"value": second}


def test_a_retry_does_not_replace_a_default_that_is_gone():
    before, after = (enum.Enum("Provider", {"USUAL": name}) for name in "ab")
    first, second = (make_dataclass("Order", [("by", kind, kind.USUAL)]) for kind in (before, after))
    with pytest.raises(ConfigurationError, match="deploy the former type"):
        retried(taking(first), (first(),), taking(second), (second(),))


def named_tuple(*names):
    kind = NamedTuple("Quote", [(name, int) for name in names])
    kind.__new__.__defaults__ = (0,) * len(names)
    return kind


@pytest.mark.parametrize(
    "having",
    [
        lambda *names: model(**dict.fromkeys(names, (int, 0))),
        lambda *names: make_dataclass("Quote", [(name, int, 0) for name in names]),
        lambda *names: TypedDict("Quote", dict.fromkeys(names, int), total=False),
        named_tuple,
    ],
)
def test_a_result_may_gain_or_lose_members_but_not_both(having):
    before = having("id", "cents")

    def read(after, **options):
        types = (dict[str, list[Optional[kind]]] for kind in (before, after))
        return replayed({"a": [None, before(id=1, cents=5)]}, *types, **options)["a"][1]

    gained, lost, renamed = having("id", "cents", "tax"), having("id"), having("id", "amount")
    assert read(gained) == gained(id=1, cents=5)
    assert read(lost) in (lost(id=1), {"id": 1, "cents": 5})
    with pytest.raises(UnusableResult, match=r"lost `cents.*gained `amount"):
        read(renamed)
    assert read(renamed, is_step=False)


def test_the_fixes_that_errors_name_work():
    quote = model(cents=int)(cents=5)
    released = Outcome.json(200, {"cents": 5}, {NEEDS_TYPE: "true"})
    for outcome in (released, outcome_of("quote", quote, function=returning(type(quote)))):
        with pytest.raises(UnusableResult, match="as a field or an alias"):
            value_of("quote", outcome, returning(model(amount=int)), True)
        aliased = model(amount=(int, Field(validation_alias=pydantic.AliasChoices("amount", "cents"))))
        assert value_of("quote", outcome, returning(aliased), True).amount == 5
        with pytest.raises(UnusableResult, match="give `tax` a default"):
            bool(value_of("quote", outcome, returning(model(cents=int, tax=int)), True))


def test_returning_a_missing_result_uses_it():
    with pytest.raises(UnusableResult, match="so it was not stored"):
        outcome_of("order", [replayed(object(), Any)], (UnusableResult,))
