"""A set of strings that is a task's argument, or the result of a step, has the same order in every process."""

import copy
import pickle
import sys
from concurrent.futures import ThreadPoolExecutor
from functools import partial

import pytest

from cqueue import App, context
from cqueue.client.values import stable_sets
from cqueue.client.values.stable_sets import StableFrozenset, StableSet, in_stable_order

NAMES = [f"customer-{number:02}" for number in range(40)]


@pytest.fixture(autouse=True)
def random_hashes(monkeypatch):
    monkeypatch.setattr(stable_sets, "_HAS_FIXED_HASHES", False)


@pytest.mark.parametrize("kind", [set, frozenset])
def test_a_set_of_strings_is_sorted_and_stays_equal(kind):
    stable = in_stable_order(kind(NAMES))
    assert (list(stable), stable) == (NAMES, kind(NAMES))


@pytest.mark.parametrize("value", [{(9, 1), (1, 2)}, {9, 1}, [{"ann"}], set()])
def test_any_other_value_stays_the_same_object(value):
    assert in_stable_order(value) is value


def test_a_set_keeps_the_order_that_a_fixed_hash_seed_gives_it(monkeypatch):
    monkeypatch.setattr(stable_sets, "_HAS_FIXED_HASHES", True)
    assert type(in_stable_order({"ann"})) is set


def test_a_stable_set_can_be_changed_like_any_other():
    names = StableSet({"cy", "ann", "bob"})
    names.discard("bob")
    names |= {"dee", "al"}
    assert list(names) == ["ann", "cy", "al", "dee"]
    assert [names.pop() for _ in range(4)] == ["ann", "cy", "al", "dee"]
    with pytest.raises(KeyError):
        names.pop()
    names.add(other := object())
    assert list(names) == [other]


def test_an_item_that_is_put_back_lets_the_others_pass():
    names, popped = StableSet({"app", "lib", "zlib"}), []
    for _ in range(6):
        popped.append(names.pop())
        names.add(popped[-1])
    assert popped == ["app", "lib", "zlib"] * 2


def test_threads_can_share_a_stable_set_as_their_list_of_work(request):
    urls = StableSet(map(str, range(8_000)))

    def crawl(_thread):
        popped = []
        for _ in range(2_000):
            popped.append(urls.pop())
            urls.add(f"{popped[-1]}/next")
        return popped

    request.addfinalizer(partial(sys.setswitchinterval, sys.getswitchinterval()))
    sys.setswitchinterval(1e-4)
    with ThreadPoolExecutor(8) as pool:
        crawled = set().union(*pool.map(crawl, range(8)))
    assert (len(crawled), len(urls)) == (16_000, 8_000)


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

    report = app.task(same)

    @app.task
    def remind(given: set[str]) -> list[str]:
        names = context().step("unpaid", unpaid)
        reminded.extend([list(given), list(names), list(context().step("same", same, names))])
        [reported] = context().gather("reports", [report.call(given)])
        return list(reported)

    handle = remind.enqueue(set(NAMES))
    q.run_due(app)
    assert handle.result() == NAMES
    assert reminded == [NAMES] * 6
    assert "value_changed" not in caplog.text
