"""Ordinary Python values as the arguments and results of a decorated function."""

from __future__ import annotations

import collections
import copy
import dataclasses
import enum
import functools
import inspect
import itertools
import pickle
import sys
from datetime import date, datetime, timedelta, timezone
from decimal import Decimal
from pathlib import PureWindowsPath
from types import SimpleNamespace
from typing import Any, NamedTuple
from unittest import mock
from uuid import UUID, uuid4
from zoneinfo import ZoneInfo

import attrs
import pydantic
import pytest
import semel
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st
from semel._stored.classes import decode
from semel._stored.fingerprints import fingerprint_of, fingerprints_of
from semel._stored.results import result_of
from semel._values.codec import register
from semel.imports import import_rows
from semel.receipts import Receipts, Rollback, SQLite
from sqlalchemy import orm
from werkzeug.datastructures import MultiDict

from .support import ClientTest, must_not_run, raising


class Currency(enum.Enum):
    EUR = "eur"


@dataclasses.dataclass(frozen=True)
class Money:
    amount: Decimal
    currency: Currency = Currency.EUR


class Line(NamedTuple):
    price: Money
    quantity: int


class Invoice(pydantic.BaseModel):
    total: Money = pydantic.Field(alias="Total")
    extra: Any = None


class Link(pydantic.BaseModel):
    url: pydantic.HttpUrl


class Login(pydantic.BaseModel):
    password: pydantic.SecretStr


class Opaque:
    pass


class Generated:
    """A model as OpenAPI Generator writes it."""

    def __init__(self, at):
        self.at = at

    def to_dict(self):
        return {"createdAt": self.at}

    @classmethod
    def from_dict(cls, fields):
        return cls(fields["createdAt"])


PRICE = Money(Decimal("19.90"))
NOON = datetime(2026, 1, 2, 12, tzinfo=timezone.utc)
VALUES = [Decimal("1.10"), date(2026, 1, 2), NOON, UUID(int=7), timedelta(1, 2, 3), b"\xff", {1, 2}, PRICE, None]
VALUES += [Line(PRICE, 2), Invoice(Total=PRICE, extra=[NOON]), Link(url="https://shop.example/a"), {UUID(int=1): 2}]

KEYS = st.one_of(st.text(), st.dates(), st.uuids(), st.decimals(allow_nan=False))
TREES = st.recursive(
    st.one_of(KEYS, st.none(), st.integers(), st.floats(allow_nan=False), st.binary(), st.frozensets(KEYS)),
    lambda tree: st.one_of(
        st.lists(tree),
        st.tuples(tree, tree),
        st.dictionaries(st.one_of(st.text("ab1"), st.integers(), st.dates()), tree),
        st.builds(Money, tree),
    ),
    max_leaves=12,
)


@settings(deadline=None, database=None, derandomize=True, suppress_health_check=list(HealthCheck))
@given(TREES)
def test_any_value_survives_storage(value):
    assert semel.Done(result_of(Money(value)).outcome, True).value == Money(value)


@pytest.mark.parametrize("value", [frozendict(line=Line(1, 2)), Money(frozendict(a=1))])
def test_a_frozendict_and_its_items_keep_their_types(value):
    assert repr(semel.Done(result_of(value).outcome, True).value) == repr(value)


@dataclasses.dataclass
class Cents:
    amount: dataclasses.InitVar[Any]

    def __post_init__(self, amount):
        self._amount = amount


class Private(pydantic.BaseModel):
    note: str = ""
    _amount: Any = 0

    def __init__(self, amount):
        super().__init__()
        self._amount = amount


class Size(enum.IntEnum):
    SMALL = 1


HOLDERS = [Money, Cents, Private, lambda n: [n], lambda n: {n: 1}, lambda n: MultiDict([("a", 0), ("a", n), ("a", 0)])]


@settings(deadline=None, database=None, derandomize=True, suppress_health_check=list(HealthCheck))
@given(st.integers(), st.integers(0, 30), st.sampled_from(HOLDERS))
def test_neighbouring_amounts_never_share_a_fingerprint(units, places, hold):
    texts = (f"{units}e-{places}", f"{units}0e-{places + 1}", f"{units + 1}e-{places}")
    first, equal, other = (fingerprint_of(hold(Decimal(text))) for text in texts)
    assert first == equal != other


@settings(deadline=None, database=None, derandomize=True, suppress_health_check=list(HealthCheck))
@given(
    st.recursive(
        st.one_of(
            KEYS,
            st.floats(),
            st.binary().map(bytearray),
            st.datetimes(timezones=st.just(ZoneInfo("Europe/Berlin"))),
            st.sampled_from([Size.SMALL, PureWindowsPath("c:/a"), collections.Counter("aab")]),
        ),
        lambda tree: st.tuples(tree) | st.builds(Money, tree) | st.builds(collections.OrderedDict, a=tree),
        max_leaves=4,
    )
)
def test_a_replay_has_the_value_and_types_of_the_first_result(value):
    first = result_of(Line(value, 1))
    assert repr(semel.Done(first.outcome, True).value) == repr(first.value) == repr(Line(value, 1))


def test_a_replay_keeps_hidden_state_and_never_differs_from_the_first_result():
    cents, private = semel.Done(result_of([Cents(100), Private(100)]).outcome, True).value
    assert (cents._amount, private._amount, private.model_dump(exclude_unset=True)) == (100, 100, {})
    first = result_of(collections.defaultdict(list, a=PRICE))
    assert repr(first.value) == repr(semel.Done(first.outcome, True).value) == repr({"a": PRICE})
    for value in (Cents(Opaque()), HOLDERS[-1](1)):
        pytest.raises(TypeError, result_of, value)


def through_celery(error, serializer):
    from celery import Celery

    backend = Celery(
        backend="cache+memory://", result_serializer=serializer, result_accept_content=[serializer]
    ).backend
    backend.mark_as_failure(task_id := str(uuid4()), error)
    return backend.get_result(task_id)


COPIERS = [
    lambda error: pickle.loads(pickle.dumps(error)),
    copy.deepcopy,
    functools.partial(through_celery, serializer="json"),
    functools.partial(through_celery, serializer="pickle"),
]


class Declined(semel.NoEffect):
    def __init__(self, card, reason):
        super().__init__(f"{card}: {reason}")
        self.card = card


def test_errors_keep_their_type_and_attributes_in_another_process():
    lost, answer = semel.Lost("node", "reset"), {"code": "c", "state": "completed", "retry_after_ms": 5}
    errors = [kind(answer) for kind in (*semel.NotOwned.__subclasses__(), semel.Refused, semel.OwnershipLost)]
    errors += [lost, semel.Unrecorded(semel.Outcome(201), lost), semel.RefusedAtLast(lost, lost), semel.TimedOut(1)]
    errors += [semel.LeaseSpent(), semel.ClusterChanged("a", "b"), semel.FingerprintError("a"), semel.NoEffect("no")]
    errors += [semel.Unreachable("a", "b"), semel.ConfigurationError("a"), Declined("visa", "stolen")]
    for error, copier in [*itertools.product(errors, COPIERS), (Rollback(1), COPIERS[0])]:
        copied = copier(error)
        assert (repr(copied), str(copied), repr(vars(copied))) == (repr(error), str(error), repr(vars(error)))
        assert error.args == copied.args == (() if isinstance(error, Rollback) else (str(error),))


class Decorator(ClientTest):
    def decorate(self, function, **options):
        return self.client.idempotent(self.operation, **{"key": lambda *args, **_: args[0], **options})(function)

    def test_results_come_back_with_their_types(self):
        for number, value in enumerate([*VALUES, [PRICE] * 2000]):
            first = self.decorate(lambda key, value: value)(number, value)
            again = self.decorate(lambda key, value: must_not_run())(number, value)
            self.assertEqual((repr(first), repr(again)), (repr(value), repr(value)))

    def test_a_claim_that_only_a_decorator_declares_is_the_callers_argument(self):
        def pay(*args, **kwargs):
            return kwargs["claim"]

        pay.__signature__ = inspect.signature(lambda key, claim: None)
        self.assertEqual(self.decorate(pay)("k", claim="insurance-7"), "insurance-7")

    def test_a_mapped_dataclass_is_fingerprinted_without_its_session_state(self):
        class Base(orm.MappedAsDataclass, orm.DeclarativeBase):
            pass

        class Row(Base):
            __tablename__ = "rows"
            id: orm.Mapped[int] = orm.mapped_column(primary_key=True)
            source: dataclasses.InitVar[str] = "web"  # So its other attributes count too.

        self.decorate(lambda key, row: "first")("k", Row(7))
        self.assertEqual(self.decorate(lambda key, row: must_not_run())("k", Row(7)), "first")

    def test_the_objects_of_a_providers_sdk_replay_without_its_credentials(self):
        import stripe
        from google.protobuf import timestamp_pb2, type_pb2
        from twilio.rest import Client
        from twilio.rest.api.v2010.account.message import MessageInstance

        charge = {"object": "charge", "id": "ch_1", "description": "", "metadata": {"items": "2"}}
        fields = {"object": "payment_intent", "id": "pi_1", "latest_charge": charge, "shipping": {"name": "A"}}
        intent = stripe.PaymentIntent.construct_from(fields, "sk_hush")
        price = stripe.Price.construct_from({"id": "p", "unit_amount_decimal": "1.5"}, "sk_hush")
        listed = stripe.ListObject.construct_from({"object": "list", "data": [charge]}, "sk_hush")
        sent = {"sid": "SM1", "date_sent": "Thu, 24 Aug 2023 05:01:45 +0000"}
        message = MessageInstance(Client("AC1", "hush").api.v2010, sent, "AC1")
        for number, (value, read) in enumerate(
            [
                (intent, lambda one: (one.latest_charge, one.shipping.name, one["id"])),
                ({"price": price}, lambda one: one["price"].unit_amount_decimal),
                (listed, lambda one: [item.id for item in one]),
                (message, lambda one: (one.sid, one.date_sent, repr(one))),
                (type_pb2.Type(name="a", fields=[{"number": 1}]), lambda one: one),
                (timestamp_pb2.Timestamp(seconds=1), lambda one: one),
                (Generated(NOON), lambda one: one.at),
                (SimpleNamespace(price=PRICE), lambda one: one),
            ]
        ):
            first, again = (
                self.client.run(self.operation, number, f, request=1)
                for f in (mock.Mock(side_effect=[value], spec=[]), must_not_run)
            )
            self.assertIs(first.value, value)
            self.assertEqual((type(again.value), read(again.value)), (type(value), read(value)))
            self.assertNotIn(b"hush", again.outcome.body)
            self.assertTrue(register(type(value)))
        self.assertEqual(semel.Outcome.json(201, intent).value(), fields)

    def test_the_stored_format(self):
        self.decorate(lambda key, amount=1: PRICE)("k")
        record = self.client.records.get(self.record(), with_outcome=True)
        self.assertEqual(semel.Outcome.of_wire(record["outcome"]).body, b'{"amount":"19.90","currency":"eur"}')
        self.assertEqual(semel.Outcome.json(201, PRICE).value(), {"amount": "19.90", "currency": "eur"})
        by_name = semel.Fingerprint.json({"args": [], "kwargs": {"key": "k", "amount": 1}})
        self.assertEqual(record["fingerprints"][1], {"scheme": 101, "digest": by_name.hex})
        shape = ["object", ["dict", ["list", [[1, "decimal"]]], None], "tests.test_values:Money"]
        self.assertEqual(decode({"amount": "19.90"}, shape), PRICE)

    def test_what_a_model_hides_or_caches(self):
        class User(pydantic.BaseModel):
            name: str = pydantic.Field(alias="Name")
            password: str = pydantic.Field(exclude=True)

            @functools.cached_property
            def greeting(self):
                return f"Hello {self.name}"

        user, greet = User(Name="a", password="b"), self.decorate(lambda key, user: user.greeting)
        self.assertEqual((greet("k", user), greet("k", user)), ("Hello a", "Hello a"))
        self.assertEqual(semel.Outcome.json(200, [user]).value(), [{"Name": "a"}])

    def test_stored_types_import_and_call_nothing(self):
        self.assertRaises(KeyError, decode, {}, ["object", None, "this:Gone"])
        self.assertNotIn("this", sys.modules)
        for tag in ["object", "enum", "namedtuple", "model", "exported"]:
            self.assertRaises(TypeError, decode, {}, [tag, None, "tests.test_values:Opaque"])

    def test_a_class_that_changed_replays_as_json(self):
        self.decorate(lambda key: PRICE)("k")
        with mock.patch(f"{__name__}.Money", Opaque), self.assertLogs("semel"):
            self.assertEqual(self.decorate(must_not_run)("k"), {"amount": "19.90", "currency": "eur"})

    def test_what_cannot_be_stored_still_completes_the_key(self):
        self.set_policy(outcome_bytes_max=100)
        circular = []
        circular.append(circular)
        for number, value in enumerate([Opaque(), circular, "x" * 101, "x" * 5_000_000, Login(password="a")]):
            function = self.decorate(mock.Mock(side_effect=[value], spec=[]))
            self.assertTrue(function(number) == value)
            self.assertRaises(semel.NotStored, function, number)

    def test_one_call_in_every_spelling_is_one_request(self):
        session = Opaque()

        def pay(order, amount, currency="eur", session=session, *, claim):
            return claim.fence

        pay = self.decorate(pay, key=lambda a, b, c, d: a)
        results = {
            pay("k", 1),
            pay("k", amount=1.0),
            pay(amount=Decimal("1.00"), order="k"),
            pay("k", 1, "eur", session),
        }
        self.assertEqual(len(results), 1)
        self.assertRaises(semel.Conflict, pay, "k", 1, "usd")

    def test_equal_arguments_replay_and_others_conflict(self):
        function = self.decorate(lambda key, value, claim: claim.fence)
        for key, first, equal, other in [
            ("set", {0, 8}, frozenset([8, 0]), {0}),
            ("time", NOON, NOON.astimezone(timezone(timedelta(hours=2))), NOON + timedelta(hours=2)),
            ("dataclass", PRICE, Money(Decimal("19.9")), Money(Decimal("19.91"))),
            ("secret", Login(password="a"), Login(password="a"), Login(password="b")),
        ]:
            self.assertEqual(function(key, first), function(key, equal))
            self.assertRaises(semel.Conflict, function, key, other)

    def test_generated_ids_and_times_do_not_count_unless_they_were_sent(self):
        class Order(pydantic.BaseModel):
            id: UUID = pydantic.Field(default_factory=uuid4)
            reference: str = pydantic.Field(default_factory=lambda: uuid4().hex)
            at: datetime = pydantic.Field(default_factory=datetime.now)
            account: UUID = pydantic.Field(default_factory=lambda: account)
            amount: int = 100

        for key, options in [("call", {}), ("request", {"request": lambda key, order: order})]:
            account, place = UUID(int=1), self.decorate(lambda key, order: order.id, **options)
            first = Order()
            self.assertEqual({place(key, one) for one in (first, Order(), Order(**dict(first)))}, {first.id})
            others, account = [Order(amount=999), Order(id=uuid4())], UUID(int=2)
            for other in (*others, Order()):
                self.assertRaises(semel.Conflict, place, key, other)

    def test_no_effect_through_a_celery_retry(self):
        from celery import Celery

        @Celery(broker="memory://").task(bind=True, shared=False)
        @functools.partial(self.decorate, key=lambda self, key: key, request=lambda *_: None)
        def task(self, key):
            if not self.request.retries:
                raise self.retry(exc=semel.NoEffect("busy") if key == "free" else TimeoutError())
            return "ran"

        self.assertEqual(task.apply(["free"]).result, "ran")
        self.assertIsInstance(task.apply(["held"]).result, semel.Indeterminate)

    def test_no_effect_from_another_process_frees_only_the_first_key_that_it_reaches(self):
        for number, copier in enumerate(COPIERS):
            inner, outer, error = f"inner-{number}", f"outer-{number}", copier(semel.NoEffect("declined"))
            self.assertRaises(semel.NoEffect, self.client.run, self.operation, inner, raising(error), request=1)
            # The copy is older than the outer claim, as it may seem to be by another machine's clock.
            self.assertRaises(semel.NoEffect, self.client.run, self.operation, outer, raising(copier(error)), request=1)
            self.assertEqual((self.state(inner), self.state(outer)), ("absent", "indeterminate"))
            self.assertEqual(error.args, ("declined",))

    def test_ignored_arguments(self):
        function = self.decorate(lambda key, amount, db: amount, ignore=["/args/2"])
        self.assertEqual((function("k", 1, Opaque()), function("k", 1, db=Opaque())), (1, 1))
        self.assertRaises(semel.Conflict, function, "k", 2, None)
        function = self.decorate(lambda key, amount, db: amount, ignore=["/kwargs"])
        function("other", 1, db=1)
        self.assertRaises(semel.Conflict, function, "other", 2, db=1)

    def test_methods(self):
        class Service:
            @functools.partial(self.decorate, key=lambda self, order: order)
            def pay(self, order, claim):
                return claim.fence

        self.assertEqual(Service().pay(UUID(int=1)), Service().pay(order=UUID(int=1)))

    def test_records_are_shared_with_release_0_1_0(self):
        old = semel.Outcome.json(200, {"id": 1}, {"semel-python-value": "1"})
        self.client.run(self.operation, "old", lambda _: old, request={"args": ["old"], "kwargs": {"amount": 5}})
        function = self.decorate(lambda key, amount, currency="eur": {"id": 2})
        self.assertEqual((function("old", amount=5), function("new", 5)), ({"id": 1}, {"id": 2}))
        done = self.client.run(self.operation, "new", must_not_run, request={"args": ["new", 5], "kwargs": {}})
        self.assertEqual((done.outcome.body, done.outcome.headers), (b'{"id":2}', old.headers))

    def test_a_bad_call_claims_nothing(self):
        function = self.decorate(lambda key, amount: None)
        self.assertRaises(TypeError, function, "k")
        self.assertRaises(semel.FingerprintError, function, "k", Opaque())
        self.assertEqual(self.state(), "absent")

    def test_warnings(self):
        def opaque(key) -> list[Opaque]:
            return []

        self.assertWarnsRegex(UserWarning, "a type that cannot be stored", self.decorate, opaque)
        self.assertWarnsRegex(UserWarning, "nothing to fingerprint", self.decorate, lambda: 1)


def make_model(name, fields):
    return pydantic.create_model(name, **{field: (Any, default) for field, default in fields.items()})


def make_dataclass(name, fields):
    factories = {field: functools.partial(copy.copy, default) for field, default in fields.items()}
    declared = [
        (field, Any, dataclasses.field(default_factory=factories[field]) if type(default).__hash__ is None else default)
        for field, default in fields.items()
    ]
    return dataclasses.make_dataclass(name, declared)


def make_attrs(name, fields):
    declared = {field: attrs.Factory(list) if default == [] else default for field, default in fields.items()}
    return attrs.make_class(name, {field: attrs.field(default=default) for field, default in declared.items()})


def make_named_tuple(name, fields):
    return collections.namedtuple(name, fields, defaults=fields.values())


MAKERS = [make_model, make_dataclass, make_attrs, make_named_tuple]
ZEROS = [None, False, 0, "", []]


class AddedFields(ClientTest):
    def run_with(self, key, request, handler=lambda _: "ran", **options):
        return self.client.run(self.operation, key, handler, request=request, **options)

    def test_a_failed_payment_is_resent_by_the_next_deploy_and_by_the_previous_one(self):
        resend = {"on_failure": "resend", "resend_for_s": 600}
        for make in MAKERS:
            old = make("Pay", {"cents": 1, "coupon": None})
            added = {f"new{at}": zero for at, zero in enumerate([*ZEROS, make("Options", {"gift": False})()])}
            new = make("Pay", {"cents": 1, "coupon": None, **added})
            for direction, (first, second) in enumerate([(old, new), (new, old)]):
                key = f"{make.__name__}-{direction}"
                self.assertRaises(TimeoutError, self.run_with, key, [first(cents=5)], raising(TimeoutError()), **resend)
                self.assertRaises(semel.Conflict, self.run_with, key, [second(cents=6)], **resend)
                self.assertFalse(self.run_with(key, [second(cents=5)], **resend).replayed)
                self.assertTrue(self.run_with(key, [first(cents=5)], **resend).replayed)

    def test_values_that_a_handler_can_tell_apart_conflict(self):
        values = [*ZEROS, {}, {"a": None}, [None], "eur"]
        for make, (number, default) in itertools.product(MAKERS, enumerate([*ZEROS, "eur"])):
            kind = make("Pay", {"note": default})
            sent = [one for value in values for one in fingerprints_of(kind(note=value))]
            self.assertEqual(len(set(sent)), 2 * len(values), (make, number))
        charge, refund = (make_model("Order", {"kind": kind})() for kind in ("charge", "refund"))
        extras = pydantic.create_model("Open", __config__={"extra": "allow"})
        for key, first, other in [("kind", charge, refund), ("map", {}, {"a": None}), ("x", extras(), extras(a=None))]:
            self.run_with(key, first)
            self.assertRaises(semel.Conflict, self.run_with, key, other)

    def test_records_of_release_0_3_0(self):
        order = make_model("Pay", {"cents": 5, "note": None})()
        old = semel.Fingerprint.json({"cents": 5})
        for name, key in [(self.operation, "k"), (f"{self.operation}-old", "renamed"), (self.operation, "row")]:
            self.client.run(name, key, lambda _: "first", fingerprint=old)
        self.assertEqual(self.run_with("k", order).value, "first")
        self.assertEqual(self.run_with("renamed", order, formerly=[f"{self.operation}-old"]).value, "first")
        self.assertEqual(
            import_rows(self.client, self.operation, [order], must_not_run, key=lambda _: "row").skipped, 1
        )
        self.assertRaises(semel.Conflict, self.run_with, "k", type(order)(note="x"))

        call = semel.Fingerprint.json({"args": [], "kwargs": {"key": "call", "order": {"cents": 5}}})
        self.client.run(self.operation, "call", lambda _: "first", fingerprint=semel.Fingerprint(101, call.digest))
        function = self.client.idempotent(self.operation, key=lambda key, order: key)(lambda key, order: "second")
        self.assertEqual(function("call", order), "first")

    def test_a_decorated_function_gains_a_parameter(self):
        decorate = self.client.idempotent(self.operation, key=lambda key, *_: key)
        old, new = decorate(lambda key, cents: "old"), decorate(lambda key, cents, note=None, gift=False: "new")
        self.assertEqual(
            [old("a", 5), new("a", 5, None), new("b", 5, None, False), old("b", 5)], ["old"] * 2 + ["new"] * 2
        )
        for other in [("", False), (None, None), (None, True)]:
            self.assertRaises(semel.Conflict, new, "a", 5, *other)

    def test_the_next_deploy_finds_a_receipt_whose_report_was_lost(self):
        receipts = Receipts(self.client, SQLite(self.directory() / "db"))
        receipts.create_table()
        old, new = make_model("Pay", {"coupon": None}), make_model("Pay", {"coupon": None, "note": None})
        with mock.patch(
            "semel.receipts._claimed.Claimed._report", lambda _, claim, ended: claim._give_up("unknown", "killed")
        ):
            receipts.run(self.operation, "k", lambda *_: "first", request=old())
        self.assertEqual(receipts.run(self.operation, "k", must_not_run, request=new()).value, "first")

    def test_the_stored_format(self):
        self.run_with("k", make_model("Pay", {"cents": 5, "note": None})())
        digests = [semel.Fingerprint.json(value).hex for value in ({"cents": 5, "note": None}, {"cents": 5})]
        stored = self.client.records.get(self.record())["fingerprints"]
        self.assertEqual(stored, [{"scheme": 1, "digest": digests[0]}, {"scheme": 4, "digest": digests[1]}])
