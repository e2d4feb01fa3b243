"""A value arrives as in a direct call, or its sender gets an error or a warning."""

from __future__ import annotations

import math
import threading
from collections import Counter
from contextlib import suppress
from dataclasses import dataclass, make_dataclass
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from functools import cached_property
from itertools import islice
from typing import Annotated, Any

import msgspec
import numpy as np
import pydantic
import pytest
from pydantic import AfterValidator, BaseModel, Field, SecretStr

from cqueue import Dead, Refused, Worker, context, logs
from cqueue.client.values import round_trip
from cqueue.client.values.values import encode
from cqueue.tasks.signatures import Signature
from tests.support import SEED
from tests.tasks.generated_values import PRIVATE, cases, essence
from tests.tasks.missing_time import MissingTime


class Discount(BaseModel):
    """A base class."""

    code: str = PRIVATE


class Percent(Discount):
    """Has a field of its own."""

    percent: int = 20


class Seasonal(Discount):
    """Has no field of its own."""


class Cart(BaseModel):
    """Writes only the fields of the base class."""

    discount: Discount


class Meeting(BaseModel, extra="allow"):
    """Changes with each validation."""

    at: Annotated[datetime, AfterValidator(lambda time: time - timedelta(hours=1))] | None = None


class Account(BaseModel):
    """Has a secret."""

    key: SecretStr = SecretStr(PRIVATE)


class Line(BaseModel, extra="forbid"):
    """Refuses its usual JSON."""

    count: int

    @pydantic.computed_field
    def total(self) -> int:
        """The price."""
        return self.count * 5


class Summary(BaseModel):
    """Writes a key that it does not read."""

    model_config = pydantic.ConfigDict(serialize_by_alias=True)
    row_count: int = Field(0, serialization_alias="rowCount")


class Embedded(BaseModel):
    """Reads a string, and usually writes a list."""

    numbers: pydantic.Json[list[int]]


class Tree(BaseModel):
    """Has a cycle outside of its JSON."""

    children: list[Tree] = []
    key: SecretStr | None = None
    parent: Any = Field(None, exclude=True)

    def model_post_init(self, _context):
        """Link the children."""
        for child in self.children:
            child.parent = self


@dataclass
class Reading:
    """Has a value of any type."""

    value: Any


@pytest.fixture
def warned(monkeypatch):
    """The fields of each warning of a changed value."""
    found = []
    logs.warned.clear()
    monkeypatch.setattr(logs.Log, "warning", lambda _, event, **it: event == "value_changed" and found.append(it))
    yield found
    assert PRIVATE not in str(found)


def fields_of(warned):
    """The names of the changed fields."""
    return [each["field"] for each in warned]


def echo_of(kind):
    """A function that takes and returns one type."""

    def echo(value):
        return value

    echo.__annotations__ = {"value": kind, "return": kind}
    return echo


def as_argument(signature, value):
    """What the task gets."""
    return signature.arguments_of(msgspec.json.decode(encode(signature.payload_of([value], {}))))["value"]


def as_result(signature, value):
    """What the caller gets, which may be an error."""
    data = encode(signature.checked(value))
    try:
        return signature.decode_result(data)
    except msgspec.ValidationError as error:
        return error


def generated_tasks():
    """Yield the generated annotations that a task can have, each with its signature and ten values."""
    for kind, values in cases(SEED, 10):
        with suppress(TypeError):
            yield kind, Signature("echo", echo_of(kind), is_batch=False), values


@pytest.mark.long
@pytest.mark.parametrize(("send", "refusal"), [(as_argument, TypeError), (as_result, Dead)])
def test_each_generated_value_arrives_or_its_sender_is_told(warned, send, refusal):
    outcomes = Counter()
    for kind, signature, values in islice(generated_tasks(), 500):
        for value in values:
            logs.warned.clear()
            before = len(warned)
            try:
                arrived = send(signature, value)
            except refusal:
                outcomes["refused"] += 1
                continue
            has_changed = essence(arrived) != essence(value)
            assert bool(warned[before:]) == has_changed, (kind, value, arrived, warned[before:])
            outcomes["warned" if has_changed else "arrived"] += 1
    assert outcomes.total() == 5_000
    assert outcomes["arrived"] > 2_000
    assert min(outcomes["warned"], outcomes["refused"]) > 200


@pytest.mark.parametrize(
    ("kind", "value", "field"),
    [
        (list[Discount], [Discount(), Seasonal(), Seasonal()], "value[]"),
        (dict[str, Cart], {PRIVATE: Cart(discount=Seasonal())}, "value[].discount"),
        (Meeting, Meeting(at=datetime(2030, 1, 1, 12, tzinfo=UTC)), "value.at"),
        (Meeting, Meeting(**{PRIVATE: Decimal(2)}), "value.model_extra[]"),
        (list, np.array(["2030-01-01", "2030-01-02"], "M8[ns]"), "value"),
    ],
    ids=["subclass", "nested", "time", "extra", "nanoseconds"],
)
def test_a_changed_argument_keeps_its_bytes_and_warns_once(warned, wording, kind, value, field):
    signature = Signature("echo", echo_of(kind), is_batch=False)
    for _ in range(2):
        assert bytes(signature.payload_of([value], {})["value"]) == encode(value)
    assert [(each["type"], each["field"]) for each in warned] == [("echo", field)]
    assert f"{warned[0]['change']}: {warned[0]['remedy']}" == wording


@pytest.mark.parametrize(
    ("kind", "value"),
    [
        (Discount, Percent()),
        (list[Discount], [Discount(), Percent()]),
        (Cart, Cart(discount=Percent())),
        (Reading, make_dataclass("Share", ["percent"], bases=(Reading,))(1, 20)),
    ],
)
def test_an_argument_that_would_lose_the_fields_of_its_subclass_is_refused(warned, kind, value):
    with pytest.raises(TypeError, match=r"without percent instead of a \w+; annotate a union"):
        as_argument(Signature("echo", echo_of(kind), is_batch=False), value)
    assert warned == []


class Order(BaseModel):
    """Reads only the alias of its field."""

    percent_off: int = Field(0, alias="percentOff")
    parts: list[Order] = []

    @classmethod
    def model_validate_json(cls, data, **options):
        """Has no parameter `by_name`."""
        return super().model_validate_json(data, **options)


@pytest.mark.parametrize("order", [{"percent_off": 20}, {"parts": [{"percent_off": 20}]}])
def test_a_job_is_parked_if_a_field_with_an_alias_would_get_its_default(app, q, order):
    app.task(echo_of(Order))
    job = q.enqueue({"value": order}, type="echo")
    q.run_due(app)
    assert "the parameter `by_name`" in q.get(job).parked.reason


@pytest.mark.parametrize("order", [Order(), Order(percentOff=20), Order(parts=[Order(percentOff=20)])], ids=repr)
def test_a_model_that_reads_only_aliases_arrives(order):
    assert as_argument(Signature("echo", echo_of(Order), is_batch=False), order) == order


def test_a_result_without_annotation_concludes_and_names_its_secret(app, q, warned):
    handle = app.task(name="open")(lambda: {PRIVATE: Account()}).enqueue()
    q.run_due(app)
    assert set(handle.result(0)[PRIVATE]["key"]) == {"*"}
    assert fields_of(warned) == ["result[]", "result[].key"]


@pytest.mark.parametrize("model", [Line(count=3), Summary(row_count=3), Embedded(numbers="[1]")], ids=repr)
def test_a_model_that_pydantic_can_restore_is_an_argument_a_step_and_a_result(app, q, warned, model):
    kind = type(model)

    def relay(value):
        value = context().step("annotated", echo_of(kind), value)
        value = context().step_as("named", kind, lambda: value)
        return context().step("bare", lambda: value)

    relay.__annotations__ = {"value": kind, "return": kind}
    handle = app.task(relay).enqueue(model)
    q.run_due(app)
    assert (handle.result(0), warned) == (model, [])


def test_a_cycle_outside_of_json_ends_the_comparison(warned):
    arrived = as_result(Signature("echo", echo_of(Tree), is_batch=False), Tree(children=[Tree(), Tree()]))
    assert (len(arrived.children), warned) == (2, [])
    as_result(Signature("echo", echo_of(Tree), is_batch=False), Tree(children=[Tree()], key=PRIVATE))
    assert "result.key" in fields_of(warned)


def test_an_undeclared_attribute_warns_only_if_it_is_not_rebuilt(warned):
    @dataclass
    class Basket:
        owner: int

        def __post_init__(self):
            self.items, self.lock = [], threading.Lock()

        @cached_property
        def size(self):
            return len(self.items)

    signature, basket = Signature("echo", echo_of(Basket), is_batch=False), Basket(1)
    assert (basket.size, as_argument(signature, basket), warned) == (0, basket, [])
    basket.items.append(PRIVATE)
    assert (as_argument(signature, basket).items, fields_of(warned)) == ([], ["value.__dict__"])


def test_an_unreadable_result_names_the_field_that_is_lost(warned):
    as_result(Signature("echo", echo_of(list[float]), is_batch=False), [math.inf])
    assert fields_of(warned) == ["result[]"]


def test_a_model_may_restore_an_array(warned):
    class Embedding(BaseModel):
        numbers: Annotated[Any, AfterValidator(np.array), pydantic.PlainSerializer(lambda array: array.tolist())]

    arrived = as_argument(Signature("echo", echo_of(Embedding), is_batch=False), Embedding(numbers=[1, 2]))
    assert (arrived.numbers.tolist(), warned) == ([1, 2], [])


@pytest.mark.parametrize(
    ("value", "fields"),
    [
        ([Reading(Decimal(2)), Discount(), Summary(), Line(count=1), {1: {2}}, None, msgspec.Raw(b"null")], []),
        ([Reading(math.nan)], ["[].value"]),
        ({1: {math.inf}}, ["[][]"]),
        (Account(), [".key"]),
        (pydantic.RootModel[list[Account]]([Account()]), ["[].key"]),
        (Cart(discount=Percent()), [".discount.percent"]),
    ],
)
def test_without_a_type_only_lost_data_gets_a_warning(q, warned, value, fields):
    worker = Worker(q.address)

    @worker.job
    def handle(_job, context):
        for page in (1, 2):
            context.step(f"page-{page}", lambda: value)
        return value

    job = q.enqueue(value)
    q.answer(job, "paid", [value])
    q.run_due(worker)
    assert q.get(job).status == "CONCLUDED"
    assert fields_of(warned) == [
        at + it for at in ("payload", "answer paid[]", "step page*", "result") for it in fields
    ]


def test_a_requested_conversion_warns_only_of_lost_data(app, q, warned):
    @app.task
    def convert() -> None:
        context().step_as("price", Decimal, lambda: "2")
        context().step_as("line", Line, lambda: {"count": 1})
        context().step_as("account", Account, Account)

    handle = convert.enqueue()
    q.run_due(app)
    assert (handle.result(0), fields_of(warned)) == (None, ["step account.key"])


def test_an_answer_warns_if_its_own_class_cannot_read_it(q, warned):
    job = q.enqueue()
    for name, model in {"fine": Percent(), "line": Line(count=1), "summary": Summary(row_count=3)}.items():
        q.answer(job, name, model)
    q.answer(job, "reading", Reading(Decimal(2)))
    assert fields_of(warned) == ["answer line", "answer summary.row_count", "answer reading.value"]


@dataclass
class Mail:
    """Has a field with the name of NumPy's method."""

    tolist: list[str]


class Lenient(dict):
    """Seems to have every attribute."""

    __getattr__ = dict.get


class Strict(dict):
    """Raises no `AttributeError` for an attribute that it lacks."""

    __getattr__ = dict.__getitem__


@pytest.mark.parametrize("kind", [Lenient, Strict])
def test_neither_a_field_nor_attribute_access_makes_a_value_an_array(app, q, kind):
    @app.task
    def send(mail: Mail, options: dict) -> dict:
        return kind(context().step("charge", lambda: kind(receipts=[kind(to=mail.tolist)])), **options)

    handle = send.enqueue(Mail(["ada"]), kind(urgent=True))
    q.run_due(app)
    assert handle.result() == {"receipts": [{"to": ["ada"]}], "urgent": True}


def test_an_answer_is_sent_although_its_check_fails(q, monkeypatch):
    monkeypatch.setattr(round_trip, "decoder_of", lambda *_, **__: 1 / 0)
    job = q.enqueue()
    q.answer(job.id, "mail", Mail(["ada"]))
    assert [step.value for step in q.get(job).steps] == [{"tolist": ["ada"]}]


def test_a_missing_time_becomes_none_with_a_warning(app, q, warned):
    missing, seen = MissingTime(1, 1, 1), []

    @app.task
    def load(paid: datetime | None, row):
        seen.extend([paid, row, context().step("read", lambda: [missing])])
        context().write({"paid": missing})
        return [{"paid": missing}]

    handle = load.enqueue(missing, {"paid": missing})
    q.run_due(app)
    assert (handle.result(), seen) == ([{"paid": None}], [None, {"paid": None}, [None]])
    assert [event.value for event in handle.output() if event.kind == "chunk"] == [{"paid": None}]
    assert fields_of(warned) == ["paid", "row[]", "step read[]", "output[]", "result[][]"]


def test_a_missing_time_is_no_option_and_no_condition(q):
    missing, job = MissingTime(1, 1, 1), q.enqueue(delay_seconds=60)
    for request in (
        lambda: q.enqueue(run_at=missing),
        lambda: q.update(job.id, run_at=missing, priority=1),
        lambda: q.update(job.id, expires_in_seconds=missing),
        lambda: q.purge_where(queue="default", created_before=missing),
    ):
        with pytest.raises(Refused):
            request()
