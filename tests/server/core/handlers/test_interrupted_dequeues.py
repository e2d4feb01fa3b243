"""One log entry sets aside only so many jobs, and calls only so many waiters. Later entries do the rest."""

import pytest

from cqueue.server.core.types.feature_level import LEVEL, V1_3
from cqueue.server.core.types.jobs import GroupKeys
from cqueue.server.core.types.operations import Dequeue, SetLimit
from cqueue.server.core.types.queries import CountLeft
from cqueue.server.core.types.settings import LimitSettings
from tests.server.core.driver import LEASE_MS, Driver, is_sound
from tests.simulation.compared import Compared


@pytest.fixture(autouse=True)
def _small_steps(limit):
    limit(DUE_JOBS_MAX=2)


def given_expired_jobs(queue, count, **options):
    """Returns the id of a fresh job behind them, in a list."""
    queue.enqueue(*["mail"] * count, expires_in_ms=1_000, **options)
    fresh = queue.enqueue("mail", **options)
    queue.now_ms += 1_000
    return fresh


@pytest.mark.parametrize("max_in_progress", [0, 9])
@pytest.mark.parametrize("keys", [None, GroupKeys("ann", "smtp")])
def test_a_later_dequeue_gets_the_fresh_job_behind_expired_jobs(keys, max_in_progress):
    """In each entry, the timer expires two jobs, and the dequeue two more."""
    queue = Compared()
    queue.set_queue(max_in_progress=max_in_progress)
    fresh = given_expired_jobs(queue, 9, group_keys=keys)
    for expired in (4, 8):
        assert queue.dequeue_ids(5) == []
        assert queue.stats()["EXPIRED"] == expired
        assert queue.machine.query(CountLeft(Dequeue(1))).ready == 10 - expired
    assert queue.dequeue_ids(5) == fresh
    queue.compare()
    assert is_sound(queue)


def test_a_dequeue_of_an_older_level_expired_all_jobs():
    queue = Driver(level=V1_3)
    fresh = given_expired_jobs(queue, 9)
    assert queue.dequeue_ids() == fresh


def test_an_interrupted_dequeue_continues_with_its_other_queues():
    queue = Compared()
    other = queue.enqueue("mail", queue="other")
    given_expired_jobs(queue, 9)
    assert queue.dequeue_ids(queues=("default", "other")) == other


def test_each_further_dequeue_of_an_entry_puts_off_one_suspect():
    queue = Compared()
    queue.enqueue(*["mail"] * 4)
    for _ in range(2):
        queue.dequeue(4)
        queue.pass_time(LEASE_MS)
        queue.pass_time(0)
    queue.perform(*[Dequeue(1, knows_step_errors=True)] * 2)
    assert queue.stats()["SCHEDULED"] == 3
    queue.compare()


@pytest.mark.parametrize(("level", "counts"), [(LEVEL, [2, 4, 5]), (V1_3, [5, 5, 5])])
def test_many_lines_are_joined_and_called_in_steps(level, counts):
    """A restart between the steps calls no further waiter."""
    queue = Compared()
    queue.level = level
    for name in "abcde":
        queue.perform(SetLimit(name, LimitSettings(rate_milli=1_000)))
        queue.enqueue("mail", "mail", group_keys=GroupKeys(name, shared=name))
    assert len(queue.dequeue(5)) == 5
    for joined in counts:
        assert queue.dequeue() == []
        assert len(queue.machine.state.waitlists.by_limit) == joined
    queue.now_ms += 1_000
    for called in counts:
        queue.pass_time(0)
        queue.restart()
        queue.compare()
        assert sum(len(waitlist.called) for waitlist in queue.machine.state.waitlists.by_limit.values()) == called
    assert len(queue.dequeue(5)) == 5
