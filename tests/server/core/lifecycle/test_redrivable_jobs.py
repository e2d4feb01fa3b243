"""A job that can be redriven keeps what it needs: its parents, its delay, and its place as the newest of a key."""

from __future__ import annotations

import pytest

from cqueue.server.core.types.feature_level import LEVEL, V0_5, V0_6
from cqueue.server.core.types.jobs import DependsOn, Unique
from cqueue.server.core.types.operations import DropQueue, SetBounds
from cqueue.server.core.types.queries import GetParents
from tests.server.core.driver import Driver, given_a_dead_job

MINUTE_MS = 60_000

pytestmark = pytest.mark.usefixtures("soundness")


def given_a_success(queue: Driver, name: str = "parts") -> int:
    """A concluded job with a result."""
    [job_id] = queue.enqueue("part", queue=name)
    queue.dequeue(queues=(name,))
    queue.conclude(job_id, result=b"1" * 1_000)
    return job_id


def given_an_ended_child(queue: Driver, parent: int, status: str = "DEAD") -> int:
    """A job of the default queue that has ended without success."""
    if status == "DEAD":
        return given_a_dead_job(queue, depends_on=DependsOn((parent,)))
    [child] = queue.enqueue("sum", depends_on=DependsOn((parent,)), expires_in_ms=1)
    if status == "CANCELLED":
        queue.cancel(child)
    queue.pass_time(1)
    return child


def keep_nothing(queue: Driver) -> None:
    """Let the retention of the parents' queue end."""
    queue.set_queue("parts", retention_jobs=0, retention_ms=0)
    queue.pass_time(MINUTE_MS)


# -- parents ---------------------------------------------------------------------------------------


@pytest.mark.parametrize("status", ["DEAD", "CANCELLED", "EXPIRED"])
def test_a_parent_stays_until_its_last_redrivable_child_is_deleted(queue: Driver, status: str) -> None:
    """One child is purged, and the other reaches the end of its own retention."""
    parent = given_a_success(queue)
    first, second = (given_an_ended_child(queue, parent, status) for _ in range(2))
    keep_nothing(queue)
    queue.purge(first)
    queue.restart()
    queue.pass_time(MINUTE_MS)
    assert queue.statuses(parent, second) == ["CONCLUDED", status]
    queue.set_queue(retention_ms=0)
    queue.pass_time(MINUTE_MS)
    queue.pass_time(MINUTE_MS)
    assert queue.statuses(parent, second) == ["gone", "gone"]


def test_a_parent_outlasts_a_child_that_dies_again_and_again(queue: Driver) -> None:
    """It goes when the child has succeeded."""
    parent = given_a_success(queue)
    child = given_an_ended_child(queue, parent)
    keep_nothing(queue)
    for settle in (lambda: queue.fail(child, retryable=False), lambda: queue.conclude(child)):
        assert queue.status(parent) == "CONCLUDED"
        queue.redrive(child)
        queue.dequeue()
        settle()
        queue.pass_time(MINUTE_MS)
    assert queue.status(parent) == "gone"


def test_memory_is_taken_from_other_successes_then_from_parents_then_from_dead_jobs(queue: Driver) -> None:
    """The parent is the oldest job. Its child names it when it has gone."""
    parent = given_a_success(queue)
    child, other = given_an_ended_child(queue, parent), given_a_success(queue, "others")
    left = []
    for _ in range(2):
        queue.perform(SetBounds(9, queue.machine.state.taken_bytes))
        queue.enqueue("mail")
        left.append(queue.statuses(other, parent, child))
    assert left == [["gone", "CONCLUDED", "DEAD"], ["gone", "gone", "DEAD"]]
    page = queue.machine.query(GetParents(child))
    assert (page.jobs, page.gone) == ([], [parent])


def test_a_dead_parent_makes_room_after_its_child_in_the_same_request() -> None:
    """The request needs the memory of both. From feature level 7 on, it cannot count on that of the parent."""
    queue = Driver(V0_6)
    parent = given_a_dead_job(queue, queue="parts")
    [child] = queue.enqueue("sum", depends_on=DependsOn((parent,)))
    queue.perform(SetBounds(9, taken := queue.machine.state.taken_bytes))
    queue.enqueue("mail", payload=b"1" * (taken - 600))
    assert queue.statuses(parent, child) == ["gone", "gone"]


def test_each_of_many_queues_makes_room_in_turn(queue: Driver) -> None:
    """A queue is forgotten with its last job."""
    ids = [given_a_success(queue, "a"), given_a_dead_job(queue, queue="a"), given_a_dead_job(queue, queue="0")]
    queue.perform(SetBounds(9, taken := queue.machine.state.taken_bytes))
    queue.enqueue("mail", payload=b"1" * (taken - 600))
    assert queue.statuses(*ids) == ["gone"] * 3


@pytest.mark.parametrize("level", [V0_5, LEVEL])
def test_a_queue_of_spared_parents_can_be_deleted(queue: Driver, level: int) -> None:
    """A person has asked for that, as with a purge."""
    queue.level = level
    parent = given_a_success(queue)
    child = given_an_ended_child(queue, parent)
    queue.perform(DropQueue("parts"))
    assert queue.machine.query(GetParents(child)).gone == [parent]
    assert queue.purge(child) == "DEAD"


def test_an_upgrade_spares_the_parents_of_jobs_that_died_before(queue: Driver) -> None:
    """Other successes are not spared."""
    queue.level = 5
    parent, other = given_a_success(queue), given_a_success(queue)
    given_an_ended_child(queue, parent)
    queue.level = 6
    keep_nothing(queue)
    assert queue.statuses(parent, other) == ["CONCLUDED", "gone"]


# -- delays and debounced keys ---------------------------------------------------------------------


def test_a_redrive_keeps_what_is_left_of_a_delay_from_an_update(queue: Driver) -> None:
    """The history still shows that the job was enqueued as ready."""
    queue.enqueue("mail")
    queue.update(1, delay_ms=3 * MINUTE_MS)
    queue.cancel(1)
    queue.pass_time(MINUTE_MS)
    assert queue.redrive(1) == "SCHEDULED"
    queue.pass_time(2 * MINUTE_MS - 1)
    assert queue.status(1) == "SCHEDULED"
    queue.pass_time(1)
    assert (queue.status(1), queue.changes(1)[0].status) == ("QUEUED", "QUEUED")


def given_dead_debounced_jobs(queue: Driver) -> list[int]:
    """Three of them, with one key."""
    return [given_a_dead_job(queue, unique=Unique("k", "queued"), debounce_ms=0) for _ in range(3)]


@pytest.mark.parametrize("dead_letter_queue", ["", "letters"])
def test_only_the_newest_dead_job_of_a_debounced_key_is_redriven(queue: Driver, dead_letter_queue: str) -> None:
    """A redrive of all jobs begins with the oldest."""
    queue.set_queue(dead_letter_queue=dead_letter_queue)
    ids = given_dead_debounced_jobs(queue)
    queue.restart()
    assert [queue.redrive(job_id) for job_id in ids] == ["unique_key_taken", "unique_key_taken", "QUEUED"]


def test_only_the_newest_dead_letter_of_a_debounced_key_is_moved_back(queue: Driver) -> None:
    """The others can be moved to a third queue."""
    queue.set_queue(dead_letter_queue="letters")
    ids = given_dead_debounced_jobs(queue)
    assert [queue.update(job_id, queue="default") for job_id in ids] == ["unique_key_taken"] * 2 + ["QUEUED"]
    assert queue.update(ids[0], queue="archive") == "QUEUED"


def test_the_next_dead_job_is_the_newest_after_a_purge(queue: Driver) -> None:
    """A person has decided against the payload of the purged job."""
    oldest, middle, newest = given_dead_debounced_jobs(queue)
    queue.purge(newest)
    assert [queue.redrive(oldest), queue.redrive(middle)] == ["unique_key_taken", "QUEUED"]


def test_any_dead_job_of_a_key_without_debounce_can_be_redriven(queue: Driver) -> None:
    """A newer job of such a key does not stand for the older one."""
    older, _ = (given_a_dead_job(queue, unique=Unique("k")) for _ in range(2))
    assert queue.redrive(older) == "QUEUED"
