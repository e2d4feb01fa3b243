"""Requests that met a deletion in the middle of a transition, and stopped version 1.3."""

import pytest

from cqueue.server.core.types import operations as ops
from cqueue.server.core.types.feature_level import LEVEL, V1_3
from cqueue.server.core.types.jobs import DependsOn
from tests.server.core.driver import LEASE_MS, Driver, given_a_dead_job, is_sound

both_levels = pytest.mark.parametrize("level", [V1_3, LEVEL])


def given_a_report_after_a_failed_build(queue, report_queue="default"):
    """A running report with a cancelled dependent. Its end lists its dead dependency, which fills retention."""
    [build] = queue.enqueue("build")
    [report] = queue.enqueue("report", queue=report_queue, depends_on=DependsOn((build,), "run"))
    queue.cancel(*queue.enqueue("mail", depends_on=DependsOn((report,))))
    queue.fail(*queue.dequeue_ids(), retryable=False)
    assert queue.dequeue_ids(queues=(report_queue,)) == [report]
    return report


def given_a_job_that_is_listed_twice(name="default"):
    """Job 1 is spared for the dead job 2. The report, job 4, is then removed from the list of job 1."""
    queue = Driver(V1_3)
    queue.set_queue(retention_jobs=1)
    queue.enqueue("first", queue=name)
    queue.conclude(*queue.dequeue_ids(queues=(name,)))
    given_a_dead_job(queue, queue="others", depends_on=DependsOn((1,)))
    queue.conclude(given_a_report_after_a_failed_build(queue, name))
    listed = queue.machine.state.queues[name].finished_ids()
    assert listed.count(4) == (2 if queue.machine.state.jobs.get(4) else 1)
    return queue


def is_sound_after_the_upgrade(queue):
    queue.level = LEVEL
    queue.pass_time(1)
    return is_sound(queue)


@both_levels
def test_a_job_that_ran_after_a_failed_dependency_is_concluded_while_retention_is_full(level):
    queue = Driver(level)
    queue.set_queue(retention_jobs=1)
    assert queue.conclude(given_a_report_after_a_failed_build(queue)) == "CONCLUDED"
    assert is_sound(queue)


@both_levels
@pytest.mark.parametrize(
    ("operation", "outcome"),
    [(ops.Purge([3]), "CANCELLED"), (ops.Redrive([3]), "QUEUED"), (ops.Scoped(("*",), ops.Cancel([3])), "CANCELLED")],
)
def test_a_request_can_end_the_lease_of_a_job_for_which_retention_has_no_room(level, operation, outcome, limit):
    limit(DUE_JOBS_MAX=1)
    queue = Driver(level)
    queue.set_queue(retention_jobs=1)
    given_a_dead_job(queue)
    queue.enqueue("hook", "hook")
    queue.perform(ops.Cancel(queue.dequeue_ids(2)))
    queue.now_ms += LEASE_MS
    assert queue.settle(operation) == (outcome if level == LEVEL else "gone")
    assert is_sound(queue)


LATER = {
    "nothing": lambda _queue, _name: None,
    "a restart": lambda queue, _name: queue.restart(),
    "a check": lambda queue, _name: queue.pass_time(8 * 86_400_000),
    "a purge of the spared job": lambda queue, _name: queue.purge(1),
    "a purge of its dependent": lambda queue, _name: queue.purge(2),
    "a deletion of the queue": lambda queue, name: queue.perform(ops.DropQueue(name)),
    "an eviction": lambda queue, _name: (queue.perform(ops.SetBounds(9, 1)), queue.pass_time(1), queue.pass_time(1)),
}


@pytest.mark.parametrize("name", ["default", "reports"])
@pytest.mark.parametrize("later", LATER)
def test_a_job_that_an_old_entry_has_listed_twice_stops_no_node(name, later):
    queue = given_a_job_that_is_listed_twice(name)
    LATER[later](queue, name)
    assert is_sound_after_the_upgrade(queue)


def test_the_count_deletes_a_job_that_is_listed_twice_only_once():
    queue = given_a_job_that_is_listed_twice("reports")
    queue.set_queue("reports", retention_jobs=2)
    ids = queue.enqueue("report", "report", queue="reports")
    queue.dequeue(2, queues=("reports",))
    queue.perform(ops.Conclude(list(map(ops.Conclusion, ids))))
    assert queue.statuses(4, *ids) == ["gone", "CONCLUDED", "CONCLUDED"]
    assert is_sound(queue)
