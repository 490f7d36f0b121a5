"""What durable functions store, and the shared vectors. No server is needed."""

import datetime
import enum
import http
import json
import subprocess
import sys
import uuid
from dataclasses import dataclass, field, make_dataclass
from decimal import Decimal
from typing import Any, Literal, NamedTuple, Optional, TypedDict, Union

import pydantic
import pytest
import semel
from semel import ConfigurationError
from semel._attempt.answers import outcome_of_refusal, replayed_outcome
from semel._durable import calls, names
from semel._durable.arguments import Arguments
from semel._http.contract.failures import note_result_error
from semel._values.declared import from_json
from semel._values.sets import with_ordered_sets
from semel.errors import _InvalidCall

from .node import ROOT
from .test_contract import load


class Size(enum.Enum):
    SMALL = 1


@dataclass
class Line:
    price: Decimal
    size: Size = Size.SMALL
    tags: list[str] = field(default_factory=list)


class Point(NamedTuple):
    day: datetime.date


class Totals(TypedDict):
    net: Decimal


class Card(pydantic.BaseModel):
    kind: Literal["card"] = "card"
    holder: Optional[str] = pydantic.Field(None, alias="Holder")


class Cash(pydantic.BaseModel):
    kind: Literal["cash"] = "cash"


class Login(pydantic.BaseModel):
    password: pydantic.SecretStr


class Stamped(pydantic.BaseModel):
    id: uuid.UUID = pydantic.Field(default_factory=uuid.uuid4)


type Prices = dict[str, Decimal]


def taking(declared):
    def function(steps, value: declared): ...

    return Arguments(function)


def round_trip(declared, value):
    kept, fingerprint, copies = taking(declared).keep((value,), {})
    restored = taking(declared).restore(kept, fingerprint)
    assert repr(copies) == repr(restored)
    return restored["value"]


@pytest.mark.parametrize(
    ("declared", "value"),
    [
        (Any, {"a": [1, 2.5, None, "é"]}),
        (list[Line], [Line(Decimal("1.10"), tags=["x"])]),
        (dict[int, set[uuid.UUID]], {1: {uuid.UUID(int=1)}}),
        (tuple[Point, bytes, Totals], (Point(datetime.date(2026, 1, 2)), b"\xff", {"net": Decimal(1)})),
        (Optional[datetime.datetime], datetime.datetime(2026, 1, 2, tzinfo=datetime.timezone.utc)),
        (Union[Card, Cash], Cash()),
        (Card, Card(Holder="ann")),
        (frozendict[int, Line], frozendict({1: Line(Decimal("1.10"))})),
        (dict[str, Any], {"limits": frozendict(daily=1)}),
        (Prices, {"tea": Decimal("1.10")}),
    ],
)
def test_declared_types_come_back(declared, value):
    assert repr(round_trip(declared, value)) == repr(value)


def test_the_sets_in_a_frozendict_are_ordered():
    letters = "abcdefghijkl"
    assert "".join(with_ordered_sets(frozendict(tags=set(letters)))["tags"]) == letters


@pytest.mark.parametrize(
    ("declared", "value"),
    [
        (Any, Decimal(1)),
        (Any, Line(Decimal(1))),
        (Any, {1: 2}),
        (Any, object()),
        (float, float("nan")),
        (int, "1"),
        (Login, Login(password="secret")),
        (Stamped, Stamped()),
        (list, ["x" * 65_536]),
        (Any, http.HTTPStatus.OK),
        (dict, {"status": http.HTTPStatus.OK}),
        (list[Any], [http.HTTPStatus.OK]),
    ],
)
def test_what_a_retry_would_not_get_is_refused(declared, value):
    with pytest.raises(ConfigurationError):
        taking(declared).keep((value,), {})


def test_models_keep_their_unset_fields_and_their_tag():
    assert round_trip(Card, Card()).model_fields_set == set()
    assert len({taking(Union[Card, Cash]).keep((one,), {})[1] for one in (Card(), Cash())}) == 2


def test_a_union_is_not_decoded_as_the_wrong_class():
    paid, refunded, failed = (make_dataclass("Result", [(name, int) for name in names]) for names in ("a", "a", "ab"))
    assert from_json({"a": 1, "b": 2}, Union[paid, failed]) == failed(1, 2)
    with pytest.raises(TypeError, match="Literal field"):
        from_json({"a": 1}, Union[paid, refunded])


def test_a_deploy_adds_a_parameter_and_a_field():
    before = make_dataclass("Before", [("item", str)])
    after = make_dataclass("After", [("item", str), ("count", int, 1)])

    def deployed(steps, value: after, currency: str = "EUR"): ...

    old, new = taking(before), Arguments(deployed)
    assert old.keep((before("tea"),), {})[1] == new.keep((), {"value": after("tea")})[1]
    assert new.restore(*old.keep((before("tea"),), {})[:2]) == {"value": after("tea")}
    assert old.restore(*new.keep((after("tea"),), {})[:2]) == {"value": before("tea")}
    for arguments in ((after("tea", 2),), (after("tea"), "USD")):
        with pytest.raises(ConfigurationError, match="this code lacks"):
            old.restore(*new.keep(arguments, {})[:2])


def error_of(error):
    with pytest.raises(semel.SemelError) as raised:
        raise {
            "declined": lambda: semel.Declined(error["data"]),
            "pending": lambda: calls.pending("private", error["answer"]),
            "invalid": lambda: _InvalidCall(error["code"], "private"),
            "no_effect": lambda: semel.NoEffect("private", retry_after=error.get("retry_after_ms", 0) / 1000),
            "answer": lambda: replayed_outcome(error),
            "store": lambda: semel.Refused({**error, "detail": "private"}),
            "result": lambda: semel.Refused({**error, "detail": "private"}),
        }[error["kind"]]()
    if error["kind"] == "result":
        note_result_error(raised.value)
    return raised.value


def failure(case):
    error = error_of(case["error"])
    status, headers, body = semel.http_answer(error, allow_202=case.get("allow_202", False))
    return {"status": status, "headers": headers, "json": json.loads(body), "grpc": [*semel.grpc_status(error)]}


def page(case):
    error = error_of(case["error"])
    answer = semel.http_answer(error, request_headers=case["headers"])
    return None if answer == semel.http_answer(error) else {**answer._asdict(), "body": answer.body.decode()}


def call(case):
    try:
        found = names.identify([case["operation"], *case["formerly"]], case["key"], case["principal"], None)
    except ConfigurationError as error:
        return {"invalid": error.code}
    return dict(zip(("record", "formerly"), found, strict=False))


def arguments(case):
    kept, fingerprint, _ = Arguments(lambda steps, user, currency="EUR": None).keep((), case["arguments"])
    return {"kept": kept, "fingerprint": f"{fingerprint.scheme}:{fingerprint.hex}"}


def refusal(case):
    outcome = outcome_of_refusal(semel.Declined(case["data"]))
    return {**{name: getattr(outcome, name) for name in case["expect"]}, "body": outcome.body.decode()}


def test_vectors():
    runners = {one.__name__: one for one in (failure, page, call, arguments, refusal)}
    for case in load("durable"):
        assert runners[case["function"]](case) == case["expect"], case["name"]


def test_the_error_behind_a_server_error_is_logged_unless_the_call_is_on_its_way(caplog):
    for case in (one for one in load("durable") if one["function"] == "failure"):
        caplog.clear()
        answer = failure(case)
        levels = {500: ["ERROR"], 503: ["WARNING"]}.get(answer["status"], [])
        if answer["json"].get("state") in ("queued", "running", "waiting"):
            levels = []
        assert [one.levelname for one in caplog.records if one.exc_info] == levels * 2, case["name"]
    failed = calls.pending("a step has failed", {"activity": "queued", "accepted": True})
    failed.__cause__ = OSError()
    caplog.clear()
    assert semel.http_answer(failed, allow_202=True).status == 202
    assert [one.levelname for one in caplog.records] == ["WARNING"]


def test_no_sdk_patches_or_inspects_other_code():
    subprocess.run([sys.executable, ROOT / "conformance/check_durable_code.py"], check=True)
