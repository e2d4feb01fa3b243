"""Code that is newer or older than a job parks the job, where it would kill the job or repeat its work."""

from __future__ import annotations

import asyncio
from dataclasses import dataclass
from enum import Enum
from typing import Literal, TypedDict

import msgspec
import pytest
from pydantic import AliasChoices, BaseModel, Field, computed_field, create_model

from cqueue import App, Dead, context
from cqueue.client.values.lost_fields import lost_fields
from cqueue.client.values.values import decode_as
from cqueue.tasks.signatures import Signature
from cqueue.testing import LocalQueue
from cqueue.worker.bugs import PARKED_S_MAX
from cqueue.worker.link import made_up_job
from cqueue.worker.outcomes import Parked

# Each worker starts a process that keeps its leases, which adds up to too much time for `make test`.
pytestmark = pytest.mark.usefixtures("still_clock", "subprocesses")


def deploy(q: LocalQueue, function, final=(), **settings) -> None:
    app = App(q.address)
    app.task(name="order", final=final, backoff={"seconds": 0})(function)
    q.update_where({"parked": True}, delay_seconds=0)
    app.worker(**settings).run(until_empty=True)


def step(name: str = "provision") -> dict:
    return context().step(name, lambda: {"tenant": name})


def buggy() -> str:
    return step()["tenant_id"]


async def buggy_in_a_group() -> None:
    async def branch() -> None:
        (await context().step_async("provision", dict))["tenant_id"]

    async with asyncio.TaskGroup() as group:
        group.create_task(branch())


@pytest.mark.parametrize(("function", "attempts"), [(buggy, 1), (buggy, 3), (buggy, 25), (buggy_in_a_group, 1)])
def test_a_bug_parks_a_job_until_the_rollback(q: LocalQueue, function, attempts: int) -> None:
    q.enqueue(type="order", max_attempts=attempts, on_failure="close")
    deploy(q, function)
    assert ("KeyError" in q.get(1).parked.reason, len(q.get(1).errors)) == (True, min(attempts, 5) - 1)
    deploy(q, step)
    assert (q.get(1).status, q.get(1).cleanup_id) == ("CONCLUDED", None)


def test_a_package_that_the_deployment_lacks_parks_a_job(q: LocalQueue) -> None:
    q.enqueue(type="order", max_attempts=1, on_failure="close")
    deploy(q, lambda: [step(), __import__("not_installed")])
    assert ("ModuleNotFoundError" in q.get(1).parked.reason, q.get(1).cleanup_id) == (True, None)


@pytest.mark.parametrize("attempts", [1, 25])
def test_a_job_dies_of_its_bug_after_seven_days(q: LocalQueue, attempts: int) -> None:
    q.enqueue(type="order", max_attempts=attempts, on_failure="close")
    for seconds, status in ((0, "SCHEDULED"), (PARKED_S_MAX - 1, "SCHEDULED"), (1, "DEAD")):
        q.advance(seconds)
        deploy(q, buggy)
        assert q.get(1).status == status
    assert q.get(1).cleanup_id


def refunds() -> None:
    try:
        buggy()
    except KeyError:
        step("refund")
        raise


def gives_up() -> None:
    try:
        buggy()
    except KeyError as error:
        raise Dead from error


DEATHS = {
    "no stored work": (lambda: {}["tenant"], {}),
    "in a step": (lambda: [step(), context().step("renew", lambda: {}["tenant"])], {}),
    "another error": (lambda: [step(), 1 / 0], {}),
    "final": (buggy, {"final": KeyError}),
    "switched off": (buggy, {"park_bugs": False}),
    "refunded": (refunds, {}),
    "given up": (gives_up, {}),
}


@pytest.mark.parametrize("case", DEATHS)
def test_other_failures_still_end_a_job(q: LocalQueue, case: str) -> None:
    q.enqueue(type="order", max_attempts=1)
    deploy(q, DEATHS[case][0], **DEATHS[case][1])
    assert q.get(1).status == "DEAD"


def test_only_the_answer_that_a_handler_has_not_read_is_a_problem(q: LocalQueue) -> None:
    for name in ("transfer", "paid"):
        q.answer(q.enqueue(type="order").id, name, True)
    deploy(q, lambda: context().wait_for("paid", 0))
    assert [(each.code, each.job_id) for each in q.status().problems] == [("answer_unread", 1)]


class Tier(Enum):
    FREE = "free"


@dataclass
class Card:
    number: str


@dataclass
class Bank:
    iban: str


@pytest.mark.parametrize("is_in_model", [False, True])
@pytest.mark.parametrize(
    ("kind", "value", "ending"),
    [
        (Tier, "gold", Parked),
        (list[Literal["a", "b"]] | None, ["c"], Parked),
        (Card | Bank, {"wallet": "w"}, Parked),
        (Card | Bank, "cash", Parked),
        (Card, {"iban": "i"}, Parked),
        (int | str, [1], Parked),
        (int, "many", Dead),
        (int | None, "many", Dead),
    ],
)
def test_a_member_that_newer_code_may_know_parks_a_call(kind, value, ending, *, is_in_model: bool) -> None:
    def task(given) -> None: ...

    task.__annotations__["given"] = create_model("Model", part=(kind, ...)) if is_in_model else kind
    job = made_up_job(payload={"given": {"part": value} if is_in_model else value})
    with pytest.raises(ending):
        Signature("task", task, is_batch=False).arguments_of_job(job)


class Aliased(BaseModel):
    rebate: int = Field(0, validation_alias=AliasChoices("rebate", "discount"))

    @computed_field
    def double(self) -> int:
        return 2 * self.rebate


class Tagged(msgspec.Struct, tag=True, rename="camel"):
    plan_id: int


class Typed(TypedDict):
    cents: int


@pytest.mark.parametrize(
    ("kind", "stored", "lost"),
    [
        (Aliased, {"discount": 1, "double": 2, "old": 3, "empty": None}, "it.old"),
        (Tagged, {"type": "Tagged", "planId": 1, "old": 0}, "it.old"),
        (list[Typed], [{"cents": 1, "old": 1}], "it[].old"),
        (dict[int, Card], {"7": {"number": "n", "old": 1}}, "it.7.old"),
    ],
)
def test_only_a_field_without_a_place_in_its_type_is_lost(kind, stored, lost: str) -> None:
    assert list(lost_fields(stored, decode_as(stored, kind), "it")) == [lost]
