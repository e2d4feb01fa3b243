"""A set in a task's arguments, or in the result of a step, has the same order in every process."""

import copy
import pickle
from dataclasses import dataclass
from typing import NamedTuple

import msgspec
import pydantic
import pytest

from cqueue import App, context
from cqueue.client.values.stable_sets import StableFrozenset, StableSet, with_stable_sets
from cqueue.client.values.values import decode_as

NAMES = [f"customer-{number:02}" for number in range(40)]
type Names = set[str]


@dataclass(frozen=True)
class Team:
    names: set[str]
    others: list[Team]


class Group(msgspec.Struct, frozen=True):
    names: frozenset[str]


class Audience(pydantic.BaseModel, frozen=True):
    names: set[str]


class Pair(NamedTuple):
    names: set[str]


@pytest.mark.parametrize(
    ("kind", "value", "names_of"),
    [
        (set[str], NAMES, lambda names: names),
        (Names | None, NAMES, lambda names: names),
        (dict[str, list[frozenset[str]]], {"north": [NAMES]}, lambda value: value["north"][0]),
        (Team, {"names": [], "others": [{"names": NAMES, "others": []}]}, lambda team: team.others[0].names),
        (Group, {"names": NAMES}, lambda group: group.names),
        (Audience, {"names": NAMES}, lambda audience: audience.names),
        (Pair, [NAMES], lambda pair: pair.names),
    ],
)
def test_a_set_is_sorted_wherever_it_stands_and_the_value_stays_equal(kind, value, names_of):
    stable = with_stable_sets(decode_as(value, kind), kind)
    assert list(names_of(stable)) == NAMES
    assert stable == decode_as(value, kind)


def test_a_set_of_numbers_keeps_the_order_that_it_has_in_every_process():
    assert type(with_stable_sets({(9, 1), (1, 2)}, set[tuple[int, int]])) is set


def test_a_stable_set_can_be_changed_like_any_other():
    names = StableSet({"cy", "ann", "bob"})
    names.discard("bob")
    names |= {"dee", "al"}
    assert list(names) == ["ann", "cy", "al", "dee"]
    assert [names.pop() for _ in range(4)] == ["ann", "cy", "al", "dee"]
    with pytest.raises(KeyError):
        names.pop()
    names.add(unlike_json := object())
    assert list(names) == [unlike_json]


@pytest.mark.parametrize(("stable", "plain"), [(StableSet, set), (StableFrozenset, frozenset)])
def test_a_stable_set_is_printed_and_copied_as_a_plain_one(stable, plain):
    names = stable({"ann"})
    assert repr(names) == repr(plain({"ann"}))
    assert {type(copy.deepcopy(names)), type(pickle.loads(pickle.dumps(names)))} == {plain}  # noqa: S301 - its own data


def test_a_workflow_loops_over_its_sets_in_order_and_passes_them_on(q, caplog):
    app, reminded = App(), []

    def unpaid() -> set[str]:
        return set(NAMES)

    def same(names: set[str]) -> set[str]:
        return names

    @app.task
    def report(names: set[str], audience: Audience) -> set[str]:
        reminded.append(list(audience.names))
        return names

    @app.task
    def remind(given: set[str], audience: Audience) -> list[str]:
        names = context().step("unpaid", unpaid)
        reminded.extend([list(given), list(names), list(context().step("same", same, names))])
        [reported] = context().gather("reports", [report.call(given, audience)])
        return list(reported)

    handle = remind.enqueue(set(NAMES), Audience(names=set(NAMES)))
    q.run_due(app)
    assert handle.result() == NAMES
    assert reminded == [NAMES] * 7
    assert "value_changed" not in caplog.text
