"""Arguments and results are converted by their annotations, and wrong calls are refused where they are made."""

from __future__ import annotations

import enum
import itertools
from dataclasses import dataclass, field
from datetime import UTC, date, datetime, timedelta, timezone
from decimal import Decimal
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any, Literal, NotRequired, TypedDict
from uuid import UUID

import msgspec
import pydantic
import pytest

from cqueue import App, Dead, DecodeError, Worker, context
from cqueue.client.values.values import encode
from cqueue.tasks.signatures import Signature
from cqueue.testing import LocalQueue
from tests.tasks.signatures import signature_for

if TYPE_CHECKING:
    from fractions import Fraction

NOW = datetime(2030, 1, 2, 3, 4, 5, tzinfo=UTC)
ID = UUID(int=7)


class Size(enum.Enum):
    """An enum."""

    SMALL = "s"


@dataclass
class Cat:
    """Has some of the fields of a dog."""

    name: str


@dataclass
class Dog:
    """Has more fields than a cat."""

    name: str
    born: date


@dataclass
class Parrot:
    """Has the same fields as a cat."""

    name: str


@dataclass
class Home:
    """Has a union that msgspec refuses, and refers to itself."""

    pet: Cat | Dog
    neighbours: list[Home] = field(default_factory=list)


@dataclass
class Cents:
    """Changes its field each time that it is made."""

    amount: int

    def __post_init__(self) -> None:
        self.amount *= 100


class Price(pydantic.BaseModel):
    """A model with an alias."""

    amount: Decimal = pydantic.Field(alias="Amount", gt=0)


class Login(pydantic.BaseModel):
    """A model with a secret."""

    password: pydantic.SecretStr


class Point(msgspec.Struct):
    """A struct."""

    at: datetime


class Row(TypedDict):
    """A typed dict."""

    id: UUID
    size: NotRequired[Size]


PRICE = Price(Amount=Decimal("0.10"))


@pytest.mark.parametrize(
    ("kind", "value"),
    [
        (Cat, Cat("Tom")),
        (Price, PRICE),
        (Point, Point(NOW)),
        (Row, {"id": ID, "size": Size.SMALL}),
        (Decimal, Decimal("0.10000000000000000001")),
        (timedelta, timedelta(days=2)),
        (bytes, b"\xff"),
        (Path, Path("a/b")),
        (int, 2**70),
        (dict[int, set[UUID]], {1: {ID}}),
        (tuple[Price, ...], (PRICE,)),
        (Price | None, None),
        (Price | int, PRICE),
        (Price | int, 3),
        (Cat | Dog, Dog("Rex", NOW.date())),
        (Dog | Cat, Cat("Tom")),
        (str | UUID, ID),
        (str | UUID, "text"),
        (date | datetime, NOW),
        (list[int] | list[Cat], [Cat("Tom")]),
        (dict[str, list[Cat | Dog | None]], {"a": [None, Dog("Rex", NOW.date())]}),
        (Home, Home(Cat("Tom"), [Home(Dog("Rex", NOW.date()))])),
        (..., {"a": [1, None, "b"]}),
    ],
)
def test_a_value_arrives_as_it_was_given(kind: Any, value: Any) -> None:
    """As an argument and as a result."""
    signature = signature_for(kind)
    arrived = signature.arguments_of(msgspec.json.decode(encode(signature.payload_of([value], {}))))["value"]
    returned = signature.decode_result(encode(value))
    assert (arrived, type(arrived)) == (returned, type(returned)) == (value, type(value))


@pytest.mark.parametrize(
    ("kind", "value"),
    [
        (int, "5"),
        (float, float("nan")),
        (Dog, Cat("Tom")),
        (Home, {}),
        (Price, {"amount": -1}),
        (Literal["a"], "b"),
        (Annotated[int, msgspec.Meta(gt=0)], 0),
        (Cat | Dog, 5),
        (Cat | Parrot, Parrot("Polly")),
        (list[Login], [Login(password=pydantic.SecretStr("open"))]),
        (Any, object()),
        (..., {"at": NOW}),
        (..., {1: 2}),
        (float | None, float("inf")),
        (str, b"ab"),
        (date | str, "2030-01-02"),
        (datetime, NOW.replace(tzinfo=timezone(timedelta(minutes=19, seconds=32)))),
        (Cents, Cents(1)),
    ],
    ids=itertools.count(),  # ids name the snapshots, and those of types differ between versions of Python
)
def test_a_value_that_would_not_arrive_is_refused(kind: Any, value: Any, wording) -> None:
    """The error names the task and the argument."""
    with pytest.raises(TypeError) as raised:
        signature_for(kind).payload_of([value], {})
    assert str(raised.value).splitlines()[:3] == wording


def test_a_wrong_call_sends_nothing(app: App, q: LocalQueue) -> None:
    """Nor do the right calls beside it in one request."""

    @app.task
    def feed(cat: Cat, *, grams: int = 50) -> None: ...

    for args, kwargs in (((), {}), ((Cat("Tom"), 1), {}), ((Cat("Tom"),), {"gram": 1}), ((1,), {})):
        with pytest.raises(TypeError, match=r"feed\(\)"):
            feed.enqueue(*args, **kwargs)
        with pytest.raises(TypeError, match=r"feed\(\)"):
            app.enqueue_many(feed.call(*a, **k) for a, k in (((Cat("Tom"),), {}), (args, kwargs)))
    assert list(q.iter_jobs()) == []


@pytest.mark.parametrize("payload", [[{"name": "Tom"}], {"cat": {"name": 1}}])
def test_a_payload_that_does_not_fit_makes_the_job_dead_at_once(app: App, q: LocalQueue, payload: Any, wording) -> None:
    """As one does that was added before the signature changed."""

    @app.task
    def feed(cat: Cat) -> None: ...

    added = q.enqueue(payload, type="feed")
    q.run_due(app)
    job = q.get(added)
    assert (job.status, job.attempt) == ("DEAD", 1)
    assert job.errors[0].error == wording


def test_a_payload_has_only_the_arguments_that_were_given(app: App, q: LocalQueue) -> None:
    """By name, whatever the names are; those of `**rest` are beside the others."""

    @app.task
    def note(self: int, key: str = "none", queue: Size | None = None, **rest: date) -> list[str]:
        return [repr(each) for each in (self, key, queue, rest)]

    handle = note.enqueue(1, queue=Size.SMALL, rest=NOW.date(), due=NOW.date())
    assert handle.job().payload == {"self": 1, "queue": "s", "rest": "2030-01-02", "due": "2030-01-02"}
    q.run_due(app)
    assert handle.result() == ["1", "'none'", repr(Size.SMALL), repr({"rest": NOW.date(), "due": NOW.date()})]


def test_functions_that_cannot_be_tasks_are_refused_before_a_job_is_taken(wording) -> None:
    """The error says what to change."""

    def hidden(value: Fraction) -> None: ...
    def many(*values: int) -> None: ...
    def two(left: list[int], right: list[int]) -> None: ...
    def either(value: bytes | str) -> None: ...
    def single(value: int) -> None: ...

    for function, options in (
        (hidden, {}),
        (many, {}),
        (either, {}),
        (two, {"batch": 2}),
        (single, {"batch": 2}),
        (single, {"cron": "* * * * *"}),
    ):
        app = App()
        app.task(**options)(function)
        with pytest.raises(TypeError) as raised:
            app.worker()
        assert str(raised.value) == wording


def test_a_result_that_does_not_fit_names_its_job(app: App, q: LocalQueue, wording) -> None:
    """Its JSON is still there."""

    @app.task
    def count() -> int:
        return "many"

    handle = count.enqueue()
    q.run_due(app)
    with pytest.raises(DecodeError) as raised:
        handle.result()
    assert str(raised.value) == wording
    assert raised.value.raw == b'"many"'


@pytest.mark.parametrize("where", ["result", "async result", "batch", "step"])
def test_a_result_that_json_would_change_makes_the_job_dead(app: App, q: LocalQueue, where: str, wording) -> None:
    """Otherwise the caller would go on with a wrong value, and no error."""

    def ratio() -> float | None:
        return float("inf")

    async def ratio_async() -> float | None:
        return ratio()

    def ratios(numbers: list[int]) -> list[float | None]:
        return [ratio() for _ in numbers]

    def in_step() -> bool:
        return context().step("ratio", ratio) is None

    function = {"result": ratio, "async result": ratio_async, "batch": ratios, "step": in_step}[where]
    handle = app.task(batch=1)(function).enqueue(1) if where == "batch" else app.task(function).enqueue()
    q.run_due(app)
    assert handle.status() == "DEAD"
    assert handle.job().errors[-1].error == wording


def test_parts_of_a_result_without_a_type_arrive_as_json(app: App, q: LocalQueue) -> None:
    """The work is done by then, so a loose annotation is no reason to fail."""

    @app.task
    def report() -> dict:
        return {"id": ID, "by_day": {1: Decimal(2)}}

    handle = report.enqueue()
    q.run_due(app)
    assert handle.result() == {"id": str(ID), "by_day": {"1": "2"}}


@dataclass
class Paid:
    """A class with a subclass."""

    order: int


class Declined(Paid):
    """It has the same JSON as its base class."""


@pytest.mark.parametrize(("kind", "value"), [(dict, {"price": Decimal(9)}), (dict, {1: "a"}), (Paid, Declined(7))])
def test_a_task_never_goes_on_with_another_value_than_its_step_has_returned(
    app: App, q: LocalQueue, kind: type, value: object, wording
) -> None:
    """It would compute with a text, miss a key, or take the wrong branch."""

    def work() -> object:
        return value

    work.__annotations__["return"] = kind
    handle = app.task(name="use")(lambda: context().step("work", work)).enqueue()
    q.run_due(app)
    assert (handle.status(), handle.job().errors[-1].error) == ("DEAD", wording)


def test_a_client_takes_pydantic_models(q: LocalQueue) -> None:
    """In payloads and in results."""
    q.enqueue({"prices": [PRICE]})
    job = q.conclude(q.dequeue(), result=PRICE)
    assert (job.payload, job.result) == ({"prices": [{"amount": "0.10"}]}, {"amount": "0.10"})


def test_an_optional_argument_may_be_none() -> None:
    """Older programs write `limit: int = None`."""

    def find(limit: int = None) -> None: ...  # noqa: RUF013

    signature = Signature("find", find, is_batch=False)
    assert signature.arguments_of({"limit": None}) == {"limit": None}
    with pytest.raises(Dead):
        signature.arguments_of({"limit": "1"})


class Labelled(pydantic.BaseModel):
    """A model with a set."""

    labels: set[str]


def test_equal_sets_have_the_same_json_in_every_process() -> None:
    """Otherwise a parent that goes on in another worker would seem to give other children. Lists keep their order."""

    def task(models: list[Labelled], by_name: dict[str, frozenset[str]], listed: list[str]) -> None: ...

    letters = list("abcdefghijklmnop")
    arguments = [[Labelled(labels=set(letters))], {"z": frozenset(letters), "a": frozenset()}, letters[::-1]]
    assert encode(Signature("task", task, is_batch=False).payload_of(arguments, {})) == encode(
        {"models": [{"labels": letters}], "by_name": {"z": letters, "a": []}, "listed": letters[::-1]}
    )


def test_handlers_and_cleanups_may_name_classes_that_are_not_defined_yet():
    source, names = "def handle(job: Later, context): ...\ndef undo(failed: Later): ...", {}
    exec(compile(source, "shop.py", "exec", dont_inherit=True), names)  # noqa: S102 - the test's own code
    app = App()
    assert Worker().job("mail")(names["handle"]) is names["handle"]
    assert app.task(name="order", on_failure=app.task(names["undo"]))(lambda: None).name == "order"
