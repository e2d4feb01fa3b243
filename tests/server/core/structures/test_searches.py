"""The index of a search is filled in steps, and finds the same jobs as the model."""

import pytest

from cqueue.server.core.handlers.dequeue import needs_index
from cqueue.server.core.structures import id_sets, searches
from cqueue.server.core.types.jobs import GroupKeys
from cqueue.server.core.types.operations import Dequeue
from cqueue.server.core.types.queries import CountLeft
from tests.server.core.driver import is_sound
from tests.simulation.compared import Compared

EU = {"region": "eu"}
WANTED = {"types": ("a", "b", "c"), "tags": EU}
FILL = Dequeue(0, **WANTED)


@pytest.fixture(autouse=True)
def _low_thresholds(monkeypatch):
    for module, name in ((searches, "_FILL_JOBS"), (id_sets, "FEW_MAX"), (id_sets, "OWN_MAX")):
        monkeypatch.setattr(module, name, 2)


def entries_until_prepared(queue):
    entries = 0
    while needs_index(queue.machine.state, FILL):
        assert queue.machine.available(FILL, 9) == 1
        queue.perform(FILL, FILL)
        entries += 1
    return entries


@pytest.mark.parametrize("keys", [None, GroupKeys("ann"), GroupKeys("ann", "smtp")])
def test_jobs_may_come_and_go_while_an_index_is_filled(keys):
    queue = Compared()
    queue.set_queue(key_max_in_progress=2)
    queue.enqueue(*"abcd" * 4, tags=EU, group_keys=keys)
    [late] = queue.enqueue("a", tags=EU, group_keys=keys, priority=900)
    queue.perform(FILL)
    for job_id in (1, 6, late):
        queue.purge(job_id)
    queue.update(7, tags={"region": "us"})
    queue.update(9, priority=0)
    queue.update(14, tags={**EU, "gpu": "yes"})
    queue.enqueue("b", "b", tags=EU, group_keys=keys)
    assert entries_until_prepared(queue) > 1
    queue.enqueue("b", "b", tags={"region": "us"}, group_keys=keys)
    assert is_sound(queue)
    delivered = []
    while ids := queue.dequeue_ids(3, **WANTED):
        delivered += ids
        for job_id in ids:
            queue.conclude(job_id)
    assert delivered == [9, 2, 3, 5, 10, 11, 13, 14, 15, 18, 19]


def test_one_index_serves_all_lists_of_types(queue):
    queue.enqueue(*"abcdabc", tags=EU)
    assert entries_until_prepared(queue) == 4
    assert not needs_index(queue.machine.state, Dequeue(1, types=("d",), tags=EU))


def test_counts_fill_an_index_but_do_not_prepare_the_other_nodes(queue, limit):
    limit(LOOK_JOBS_MAX=4)
    queue.enqueue(*"dddddda", tags=EU)
    assert [queue.machine.query(CountLeft(FILL)).ready for _ in range(2)] == [4, 1]
    queue.perform(FILL)
    assert queue.machine.query(CountLeft(FILL)).ready == 4
    assert entries_until_prepared(queue) == 3


def test_searches_that_displace_each_other_do_not_wait_for_ever(queue, limit):
    limit(SEARCHES_MAX=1)
    queue.enqueue(*"abcdabc", tags={**EU, "gpu": "yes"})
    queue.perform(FILL, Dequeue(0, types=("a",), tags={"gpu": "yes"}))
    assert entries_until_prepared(queue) == 0
    assert queue.dequeue_ids(**WANTED) == [1]


def test_a_search_for_many_types_skips_errors_of_steps_on_request(queue):
    queue.enqueue("a", tags=EU)
    job = queue.job(1)
    search = searches.Search((searches.Tag("region", "eu"),), ("a",), skips_step_errors=True)
    assert search.fits(job)
    job.details.has_step_errors = True
    assert not search.fits(job)


def test_a_limit_key_opens_after_its_held_back_jobs_have_left_with_a_dropped_index(queue, limit):
    limit(SEARCHES_MAX=1)
    queue.set_queue(key_max_in_progress=1)
    queue.enqueue("a", "a", tags=EU, group_keys=GroupKeys(limit="smtp"))
    assert queue.dequeue_ids(2, **WANTED) == [1]
    queue.dequeue(types=("a",), tags={"gpu": "yes"})
    queue.cancel(2)
    queue.enqueue("a", "a", tags=EU, group_keys=GroupKeys("ann"))
    assert queue.dequeue_ids(**WANTED) == [3]
    queue.conclude(1)
    assert queue.dequeue_ids(**WANTED) == [4]
