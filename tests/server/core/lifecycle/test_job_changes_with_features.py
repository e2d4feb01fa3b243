"""The rules of docs/tasks/retries.md, each in combination with other features."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from cqueue.server.core.types import constants
from cqueue.server.core.types.jobs import DependsOn, GroupKeys, Unique
from cqueue.server.core.types.log_entry import TICK
from cqueue.server.core.types.operations import (
    Cancel,
    ChangeSchedule,
    Dequeue,
    DequeueKey,
    DropQueue,
    Enqueue,
    NewJob,
    Options,
    Purge,
    Redrive,
    Rule,
    ScheduleSettings,
    Scoped,
    SetBounds,
    SetSchedule,
)
from tests.server.core.driver import LEASE_MS, START_MS, Driver, given_a_dead_job, given_a_job, word
from tools.simulation import invariants

SECOND_MS = 1_000
MINUTE_MS = 60_000
ANN = GroupKeys("ann")

pytestmark = pytest.mark.usefixtures("soundness")


def take(queue: Driver, **of: object) -> int:
    """The id of the next job, which its consumer holds."""
    [job_id] = queue.dequeue_ids(**of)
    return job_id


# -- 1. own values ---------------------------------------------------------------------------------


def test_a_job_on_its_last_attempt_gets_more_when_its_queue_is_raised(queue: Driver) -> None:
    """The number is looked up as the attempt fails."""
    queue.set_queue(max_attempts=1)
    queue.enqueue("mail")
    take(queue)
    queue.set_queue(max_attempts=2)
    assert queue.fail(1, retry_in_ms=0) == "QUEUED"


def test_a_waiting_job_has_one_more_attempt_when_its_queue_is_lowered(queue: Driver) -> None:
    """It waits already, and is dead as that fails."""
    queue.enqueue("mail")
    for _ in range(2):
        take(queue)
        queue.fail(1, retry_in_ms=0)
    queue.set_queue(max_attempts=1)
    take(queue)
    assert queue.fail(1, retry_in_ms=0) == "DEAD"


def test_an_extension_without_a_time_takes_the_corrected_lease(queue: Driver) -> None:
    """That of the queue as it is now."""
    queue.enqueue("mail")
    take(queue)
    queue.set_queue(lease_ms=2 * MINUTE_MS)
    queue.extend(1, lease_ms=0)
    assert queue.job(1).due_ms == START_MS + 2 * MINUTE_MS


@pytest.mark.parametrize("name", ["default", "others"])
def test_a_value_that_equals_that_of_the_queue_is_the_jobs_own(queue: Driver, name: str) -> None:
    """Also after a move."""
    queue.enqueue("mail", max_attempts=5, lease_ms=constants.LEASE_MS_DEFAULT)
    for each in ("default", "others"):
        queue.set_queue(each, max_attempts=1, lease_ms=SECOND_MS)
    if name != "default":
        queue.update(1, queue=name)
    [job] = queue.dequeue(lease_ms=0, queues=(name,))
    assert job.due_ms == START_MS + constants.LEASE_MS_DEFAULT
    assert queue.fail(1) == "SCHEDULED"


def test_values_can_be_given_back_to_the_queue(queue: Driver) -> None:
    """From then on the job follows it."""
    queue.enqueue("mail", max_attempts=1, lease_ms=SECOND_MS, expires_in_ms=SECOND_MS)
    queue.update(1, of_queue=("max_attempts", "lease_ms", "expires_in_ms", "backoff"))
    queue.set_queue(max_attempts=2, lease_ms=MINUTE_MS)
    queue.pass_time(SECOND_MS)
    [job] = queue.dequeue(lease_ms=0)
    assert job.due_ms == queue.now_ms + MINUTE_MS
    assert queue.fail(1) == "SCHEDULED"


def test_attempts_are_not_given_back_to_a_queue_that_allows_fewer(queue: Driver) -> None:
    """As with any number that the job has reached."""
    queue.set_queue(max_attempts=1)
    queue.enqueue("mail", max_attempts=3)
    take(queue)
    queue.fail(1, retry_in_ms=0)
    assert queue.update(1, of_queue=("max_attempts",)) == "attempts_used"
    assert queue.update(1, of_queue=("max_attempts",), queue="others") == "QUEUED"


def test_a_debounce_without_values_gives_them_back(queue: Driver) -> None:
    """The job has what a new one would have."""
    queue.enqueue("mail", unique=Unique("k"), max_attempts=1, expires_in_ms=SECOND_MS)
    queue.enqueue("mail", unique=Unique("k"), debounce_ms=0)
    queue.pass_time(SECOND_MS)
    take(queue)
    assert queue.fail(1) == "SCHEDULED"


def test_the_job_of_a_schedule_follows_its_queue(queue: Driver) -> None:
    """Whatever that was when the schedule was set."""
    queue.perform(SetSchedule("s", ScheduleSettings(Rule(every_ms=MINUTE_MS), NewJob("mail", b"1"))))
    queue.set_queue(max_attempts=1)
    queue.perform(ChangeSchedule("s", "run"))
    take(queue)
    assert queue.fail(1) == "DEAD"


def test_a_dead_letter_keeps_its_own_attempts(queue: Driver) -> None:
    """There and on the way back."""
    queue.set_queue(dead_letter_queue="failed")
    queue.set_queue("failed", max_attempts=9)
    queue.enqueue("mail", max_attempts=1)
    take(queue)
    queue.fail(1)
    take(queue, queues=("failed",))
    assert queue.fail(1) == "DEAD"


@pytest.mark.parametrize("level", [1, 3, 4])
def test_an_older_job_gets_its_own_values_once(level: int, queue: Driver) -> None:
    """By the old comparison, with the first entry of the new level; and an old entry after that changes nothing."""
    queue.level = level
    queue.set_queue(max_attempts=2, lease_ms=MINUTE_MS)
    queue.enqueue("mail", "mail")
    queue.enqueue("mail", max_attempts=3, lease_ms=SECOND_MS)
    queue.level = 5
    queue.pass_time(0)
    queue.level = level
    queue.set_queue(max_attempts=1, lease_ms=2 * MINUTE_MS)
    jobs = queue.dequeue(3, lease_ms=0)
    assert [job.due_ms - START_MS for job in jobs] == [2 * MINUTE_MS, 2 * MINUTE_MS, SECOND_MS]
    assert [queue.fail(job.id, retry_in_ms=0) for job in jobs] == ["DEAD", "DEAD", "QUEUED"]


def test_an_older_dead_letter_keeps_the_attempts_that_it_has_had(queue: Driver) -> None:
    """Its dead-letter queue decided how many these were."""
    queue.level = 4
    queue.set_queue(dead_letter_queue="dead")
    queue.enqueue("mail", max_attempts=1)
    queue.fail(take(queue))
    for _ in range(2):
        queue.release(take(queue, queues=("dead",)))
        queue.fail(take(queue, queues=("dead",)), retry_in_ms=0)
    queue.level = 5
    queue.pass_time(0)
    assert (queue.job(1).attempt, queue.job(1).max_attempts) == (2, 3)
    assert invariants.check(queue.machine) == []


# -- 2. expiry -------------------------------------------------------------------------------------


def test_two_pauses_add_up(queue: Driver) -> None:
    """The job waits for its first consumer only in between."""
    queue.set_queue(expires_in_ms=MINUTE_MS)
    queue.enqueue("mail")
    for _ in range(2):
        queue.pass_time(MINUTE_MS // 3)
        queue.set_queue(paused=True)
        queue.pass_time(MINUTE_MS)
        queue.set_queue(paused=False)
    queue.pass_time(MINUTE_MS // 3 - 1)
    assert queue.status(1) == "QUEUED"
    queue.pass_time(1)
    assert queue.status(1) == "EXPIRED"


def test_more_pauses_than_are_remembered_only_add_time(queue: Driver, limit: Callable[..., None]) -> None:
    """No job expires earlier because of that."""
    limit(PAUSES_MAX=2)
    queue.set_queue(expires_in_ms=10 * SECOND_MS)
    queue.enqueue("mail")
    for _ in range(4):
        queue.pass_time(SECOND_MS)
        for paused in (True, False):
            queue.set_queue(paused=paused)
            queue.pass_time(SECOND_MS)
    assert queue.details(1).expires_ms >= START_MS + 14 * SECOND_MS


def test_a_new_expiry_applies_to_the_jobs_that_wait_already(queue: Driver) -> None:
    """From when they became ready; a longer one rescues those that are left."""
    queue.enqueue("mail")
    queue.pass_time(MINUTE_MS)
    queue.enqueue("mail")
    queue.set_queue(expires_in_ms=MINUTE_MS)
    queue.pass_time(0)
    assert queue.statuses(1, 2) == ["EXPIRED", "QUEUED"]
    queue.set_queue(expires_in_ms=2 * MINUTE_MS)
    queue.pass_time(MINUTE_MS)
    assert queue.status(2) == "QUEUED"


def test_a_job_that_waits_for_its_turn_does_not_expire(queue: Driver) -> None:
    """Its order key holds it back: it could not have had a consumer."""
    queue.set_queue(expires_in_ms=MINUTE_MS)
    queue.enqueue("mail", "mail", order_key="o")
    take(queue, lease_ms=9 * MINUTE_MS)
    queue.pass_time(2 * MINUTE_MS)
    queue.conclude(1)
    queue.pass_time(MINUTE_MS - 1)
    assert queue.status(2) == "QUEUED"
    queue.pass_time(1)
    assert queue.status(2) == "EXPIRED"


def test_a_deadline_passes_while_the_queue_is_paused(queue: Driver) -> None:
    """It is that of the job, and counts from its request."""
    queue.set_queue(paused=True)
    queue.enqueue("mail", expires_in_ms=MINUTE_MS)
    queue.pass_time(MINUTE_MS)
    assert queue.status(1) == "EXPIRED"


def test_a_deadline_that_passes_during_a_lease_ends_the_job_after_it(queue: Driver) -> None:
    """A late result still counts, but nothing is handed out any more."""
    queue.enqueue("mail", "mail", expires_in_ms=SECOND_MS)
    queue.dequeue(2)
    queue.pass_time(MINUTE_MS // 2)
    assert queue.conclude(1) == "CONCLUDED"
    queue.release(2)
    assert queue.dequeue() == []
    assert queue.status(2) == "EXPIRED"


@pytest.mark.parametrize(("level", "status"), [(5, "IN_PROGRESS"), (6, "EXPIRED")])
def test_the_jobs_of_a_lost_answer_still_expire(queue: Driver, level: int, status: str) -> None:
    """No consumer has had them. Up to level 5, the queue took it that one had."""
    queue.level = level
    queue.set_queue(expires_in_ms=MINUTE_MS)
    queue.enqueue("mail")
    queue.perform(Dequeue(1, 9 * MINUTE_MS, key=DequeueKey("c", 1, 0)))
    queue.pass_time(2 * MINUTE_MS)
    queue.perform(Dequeue(1, LEASE_MS, key=DequeueKey("c", 2, 0)))
    assert queue.status(1) == status


def test_a_moved_job_and_a_redriven_one_have_the_full_time_of_their_queue(queue: Driver) -> None:
    """They wait for a first consumer again."""
    for name in ("default", "others"):
        queue.set_queue(name, expires_in_ms=MINUTE_MS)
    dead = given_a_dead_job(queue)
    [moved] = queue.enqueue("mail")
    queue.pass_time(MINUTE_MS - 1)
    queue.update(moved, queue="others")
    queue.redrive(dead)
    queue.pass_time(MINUTE_MS - 1)
    assert queue.statuses(dead, moved) == ["QUEUED", "QUEUED"]
    queue.pass_time(1)
    assert queue.statuses(dead, moved) == ["EXPIRED", "EXPIRED"]


@pytest.mark.parametrize("group_keys", [None, ANN])
def test_a_dequeue_gets_no_expired_job_before_the_timers_reach_it(
    queue: Driver, limit: Callable[..., None], group_keys: GroupKeys | None
) -> None:
    """They process only so many in one entry."""
    queue.set_queue(expires_in_ms=MINUTE_MS)
    queue.enqueue(*["mail"] * 6, group_keys=group_keys)
    limit(DUE_JOBS_MAX=1)
    queue.now_ms += MINUTE_MS
    queue.set_queue(paused=True)
    queue.set_queue(paused=False)
    [fresh] = queue.enqueue("mail", group_keys=group_keys)
    assert [queue.dequeue_ids(9) for _ in range(2)] == [[], [fresh]]
    assert queue.stats() == {"EXPIRED": 6, "IN_PROGRESS": 1}


def test_a_dead_letter_expires_only_by_its_queue(queue: Driver) -> None:
    """Back where it came from, its own deadline starts again."""
    queue.set_queue(dead_letter_queue="failed")
    first, second = (given_a_dead_job(queue, expires_in_ms=SECOND_MS) for _ in range(2))
    queue.pass_time(MINUTE_MS)
    queue.redrive(first)
    queue.set_queue("failed", expires_in_ms=MINUTE_MS)
    queue.pass_time(SECOND_MS - 1)
    assert queue.statuses(first, second) == ["QUEUED", "EXPIRED"]
    queue.pass_time(1)
    assert queue.status(first) == "EXPIRED"


# -- 3. searches and figures -----------------------------------------------------------------------


def test_two_common_tags_find_the_only_job_with_both(queue: Driver) -> None:
    """Behind thousands that have one of them."""
    queue.enqueue(*["mail"] * 2_000, tags={"shop": "north"})
    queue.enqueue(*["mail"] * 2_000, tags={"tier": "1"})
    [both] = queue.enqueue("mail", tags={"shop": "north", "tier": "1"}, priority=900)
    assert take(queue, tags={"tier": "1", "shop": "north"}) == both


def test_a_closed_limit_key_opens_for_a_search(queue: Driver) -> None:
    """Consumers that wait for the tag are told."""
    queue.set_queue(key_max_in_progress=1)
    queue.enqueue(*["scan"] * 20, tags={"to": "x"}, group_keys=GroupKeys("", "other"))
    queue.enqueue("mail", "mail", tags={"to": "x"}, group_keys=GroupKeys("", "smtp"))
    wanted = {"tags": {"to": "x"}, "types": ("mail",)}
    assert (queue.dequeue_ids(9, **wanted), queue.dequeue_ids(9, **wanted)) == ([21], [])
    queue.conclude(21)
    assert ("default", None) in queue.machine.state.ready_now
    assert take(queue, **wanted) == 22


def test_a_search_that_is_no_longer_remembered_opens_again_too(queue: Driver, limit: Callable[..., None]) -> None:
    """Its jobs are found anew."""
    limit(SEARCHES_MAX=1)
    queue.set_queue(key_max_in_progress=1)
    queue.enqueue("mail", "mail", tags={"to": "x"}, group_keys=GroupKeys("", "smtp"))
    wanted = {"tags": {"to": "x"}, "types": ("mail",)}
    assert (queue.dequeue_ids(9, **wanted), queue.dequeue_ids(9, **wanted)) == ([1], [])
    assert queue.dequeue_ids(tags={"to": "x"}, types=("scan",)) == []
    queue.conclude(1)
    assert take(queue, **wanted) == 2


@pytest.mark.parametrize("group_keys", [None, ANN])
def test_a_job_is_found_by_what_it_was_changed_to(queue: Driver, group_keys: GroupKeys | None) -> None:
    """By an update of its tags or its priority, and a debounce to another type."""
    options = {"group_keys": group_keys, "unique": Unique("k")}
    first, second = {"tags": {"to": "x"}, "types": ("mail",)}, {"tags": {"to": "y"}, "types": ("mail",)}
    assert queue.dequeue_ids(**first) == queue.dequeue_ids(**second) == []
    queue.enqueue("scan", tags={"to": "x"}, **options)
    queue.enqueue("mail", tags={"to": "x"}, debounce_ms=0, **options)
    queue.update(1, tags={"to": "y"})
    queue.update(1, priority=1)
    assert (queue.dequeue_ids(**first), queue.dequeue_ids(**second)) == ([], [1])


def test_a_delayed_job_is_found_when_it_is_due(queue: Driver) -> None:
    """Among thousands of its tag."""
    queue.enqueue(*["scan"] * 2_000, tags={"to": "x"})
    queue.enqueue("mail", tags={"to": "x"}, delay_ms=SECOND_MS)
    wanted = {"tags": {"to": "x"}, "types": ("mail",)}
    assert queue.dequeue_ids(**wanted) == []
    queue.pass_time(SECOND_MS)
    assert ("default", ("mail", ("to", "x"))) in queue.machine.state.ready_now
    assert take(queue, **wanted) == 2_001


def test_the_age_is_that_of_the_oldest_job_after_any_change(queue: Driver) -> None:
    """A purge, a move, a hand-out and a release."""
    for _ in range(5):
        queue.enqueue("mail")
        queue.pass_time(SECOND_MS)
    ages = []
    for change in (
        lambda: queue.purge(1),
        lambda: queue.update(2, queue="others"),
        queue.dequeue,
        lambda: queue.release(3),
        lambda: queue.purge(4),
    ):
        change()
        ages.append((queue.queue_state().ready_ms - START_MS) // SECOND_MS)
    assert ages == [1, 2, 3, 3, 4]


def test_a_job_of_another_type_is_not_ahead(queue: Driver) -> None:
    """With and without keys, among few and many types."""
    for keys in (None, ANN):
        for kind in range(20):
            queue.enqueue(f"type {kind}", f"type {kind}", group_keys=keys)
    assert [queue.explain(job_id).ahead for job_id in (1, 2, 39, 40, 41, 42, 79, 80)] == [0, 1] * 4


def test_ageing_does_not_count_the_time_for_other_jobs_or_of_a_pause_of_consumers(queue: Driver) -> None:
    """A job that was blocked is as old as its last parent's end; one that returns keeps its age."""
    queue.set_queue(ageing_ms=SECOND_MS)
    [parent] = queue.enqueue("scan", queue="others")
    [child] = queue.enqueue("mail", priority=5, depends_on=DependsOn((parent,)))
    queue.pass_time(MINUTE_MS // 2)
    take(queue, queues=("others",))
    queue.conclude(parent)
    [urgent] = queue.enqueue("mail", priority=0)
    assert take(queue) == urgent
    queue.release(urgent)
    queue.pass_time(MINUTE_MS // 2)
    queue.enqueue("mail", priority=0)
    assert queue.dequeue_ids(3) == [urgent, child, urgent + 1]


def test_a_ready_job_expires_before_a_limit_lets_it_start(queue: Driver) -> None:
    """`explain` says so, also for the time of its queue."""
    queue.set_queue(rate_milli=1, rate_burst=1, expires_in_ms=MINUTE_MS)
    queue.enqueue("mail", "mail")
    take(queue)
    assert "expires_first" in queue.explain(2).reasons


def test_a_search_finds_jobs_after_a_restart(queue: Driver) -> None:
    """What was remembered is not part of a snapshot."""
    queue.enqueue(*["scan"] * 5, "mail", tags={"to": "x"})
    wanted = {"tags": {"to": "x"}, "types": ("mail",)}
    assert queue.machine.available(Dequeue(1, **wanted), 9) == 1
    queue.restart()
    assert take(queue, **wanted) == 6


# -- 4. what is kept -------------------------------------------------------------------------------


def given_one_of_each(queue: Driver, name: str = "default") -> list[int]:
    """A dead, an expired, a cancelled and a concluded job, in this order."""
    dead, expired, cancelled, concluded = queue.enqueue(*["mail"] * 4, queue=name)
    take(queue, queues=(name,))
    queue.fail(dead, retryable=False)
    queue.update(expired, expires_in_ms=1)
    queue.pass_time(1)
    queue.cancel(cancelled)
    take(queue, queues=(name,))
    queue.conclude(concluded)
    return [dead, expired, cancelled, concluded]


def kept(queue: Driver, ids: list[int]) -> list[int]:
    """Those that can still be read."""
    return [job_id for job_id in ids if queue.status(job_id) != "gone"]


def test_a_lower_retention_keeps_the_dead_job(queue: Driver) -> None:
    """The older of the other two failures goes first. The only success keeps its share, at last on top."""
    ids = given_one_of_each(queue)
    left = []
    for retention_jobs in (3, 2, 1):
        queue.set_queue(retention_jobs=retention_jobs)
        queue.pass_time(0)
        left.append(kept(queue, ids))
    assert left == [[ids[0], *ids[2:]], [ids[0], ids[3]], [ids[0], ids[3]]]


def test_time_ends_the_retention_of_all_alike(queue: Driver) -> None:
    """Also of dead jobs."""
    ids = given_one_of_each(queue)
    queue.set_queue(retention_ms=MINUTE_MS)
    queue.pass_time(MINUTE_MS)
    assert kept(queue, ids) == []


def test_memory_is_taken_from_the_successes_of_all_queues_first(queue: Driver) -> None:
    """A queue with few jobs does not lose its dead ones to those of another."""
    first, second = given_one_of_each(queue, "a"), given_one_of_each(queue, "b")
    while len(kept(queue, first + second)) > 4:
        queue.perform(SetBounds(9, queue.machine.state.taken_bytes + 100))
        assert queue.enqueue("mail")
        queue.purge(queue.machine.state.next_id - 1)
    assert {queue.status(job_id) for job_id in (first[0], second[0])} == {"DEAD"}
    assert kept(queue, [first[3], second[3]]) == []


def test_the_log_of_a_job_takes_memory_from_successes(queue: Driver) -> None:
    """And not from dead jobs."""
    ids = given_one_of_each(queue)
    queue.enqueue("mail")
    take(queue)
    queue.perform(SetBounds(9, queue.machine.state.taken_bytes))
    queue.progress(ids[-1] + 1, log=("x",))
    assert kept(queue, ids) == ids[:3]


@pytest.mark.parametrize("verb", ["release", "update", "retry of the operator"])
def test_routine_changes_do_not_push_out_an_error(queue: Driver, verb: str) -> None:
    """Releases, changes of priority, and moves to and fro."""
    queue.enqueue("mail")
    take(queue)
    queue.fail(1, error="broken", retry_in_ms=0)
    for number in range(constants.CHANGES_KEPT_MAX + 1):
        if verb == "release":
            take(queue)
            queue.release(1)
        elif verb == "update":
            queue.update(1, priority=number)
        else:
            queue.update(1, queue=("default", "others")[number % 2])
    assert "broken" in [change.error for change in queue.changes(1)]


def test_many_errors_keep_the_first_and_the_newest(queue: Driver) -> None:
    """Of a job that always fails."""
    queue.set_queue(max_attempts=1_000)
    queue.enqueue("mail")
    for number in range(constants.CHANGES_KEPT_MAX):
        take(queue)
        queue.fail(1, error=f"{number}", retry_in_ms=0)
    errors = [int(change.error) for change in queue.changes(1) if change.error]
    newest = constants.CHANGES_KEPT_MAX // 2 - 1
    assert errors == [0, *range(constants.CHANGES_KEPT_MAX - newest, constants.CHANGES_KEPT_MAX)]


def test_a_needed_parent_is_kept_beyond_all_limits(queue: Driver) -> None:
    """Its result may be read; after that it is one of the successes."""
    queue.set_queue(retention_jobs=1)
    queue.enqueue("mail")
    take(queue)
    queue.conclude(1)
    [child] = queue.enqueue("mail", depends_on=DependsOn((1,)))
    dead = given_a_dead_job(queue)
    assert queue.statuses(1, dead) == ["CONCLUDED", "DEAD"]
    queue.cancel(child)
    given_a_job(queue, "CONCLUDED")
    assert queue.statuses(1, child, dead) == ["gone", "gone", "DEAD"]


def test_a_dead_job_that_is_repaired_counts_as_a_success(queue: Driver) -> None:
    """It goes before those that are still dead."""
    repaired, dead = given_a_dead_job(queue), given_a_dead_job(queue)
    queue.redrive(repaired)
    take(queue)
    queue.conclude(repaired)
    given_a_job(queue, "CONCLUDED")
    queue.set_queue(retention_jobs=1)
    queue.pass_time(0)
    assert queue.statuses(repaired, dead) == ["gone", "DEAD"]


def test_a_queue_with_finished_jobs_of_all_kinds_can_be_deleted(queue: Driver) -> None:
    """None of them is left behind."""
    ids = given_one_of_each(queue)
    queue.perform(DropQueue("default"))
    assert (kept(queue, ids), queue.has_queue("default")) == ([], False)


def test_older_finished_jobs_are_sorted_by_how_they_ended(queue: Driver) -> None:
    """With the first entry of the new level."""
    queue.level = 4
    ids = given_one_of_each(queue)
    queue.level = 5
    queue.set_queue(retention_jobs=1)
    queue.pass_time(0)
    assert kept(queue, ids) == ids[:1]


# -- 5. the way back -------------------------------------------------------------------------------


def given_a_family(queue: Driver) -> tuple[int, int, int]:
    """A job, one that depends on it, and one that depends on that."""
    [parent] = queue.enqueue("mail")
    [child] = queue.enqueue("mail", depends_on=DependsOn((parent,)))
    [grandchild] = queue.enqueue("mail", depends_on=DependsOn((child,)))
    return parent, child, grandchild


def test_an_expired_job_still_waits_for_its_time(queue: Driver) -> None:
    """It was enqueued for later."""
    queue.enqueue("mail", delay_ms=MINUTE_MS, expires_in_ms=SECOND_MS)
    queue.pass_time(SECOND_MS)
    assert queue.redrive(1) == "SCHEDULED"
    assert queue.job(1).due_ms == START_MS + MINUTE_MS


def test_a_redriven_job_brings_all_its_descendants_back(queue: Driver) -> None:
    """They wait for each other again."""
    family = given_a_family(queue)
    queue.cancel(family[0])
    assert queue.statuses(*family) == ["CANCELLED"] * 3
    queue.redrive(family[0])
    assert queue.statuses(*family) == ["QUEUED", "BLOCKED", "BLOCKED"]


@pytest.mark.parametrize("when", ["before", "after"])
def test_what_a_person_cancelled_stays_cancelled(queue: Driver, when: str) -> None:
    """Whether that was before or after its parent failed."""
    parent, child, _ = given_a_family(queue)
    if when == "before":
        queue.cancel(child)
    queue.cancel(parent)
    if when == "after":
        assert queue.cancel(child) == "CANCELLED"
    queue.redrive(parent)
    assert queue.statuses(parent, child) == ["QUEUED", "CANCELLED"]
    assert queue.redrive(child) == "BLOCKED"


def test_jobs_that_return_together_wait_for_each_other(queue: Driver) -> None:
    """In whatever order the request names them."""
    family = given_a_family(queue)
    queue.perform(Cancel(list(family)))
    [settled] = queue.perform(Redrive([family[2], family[1], family[0]]))
    assert list(map(word, settled.outcomes)) == ["BLOCKED", "BLOCKED", "QUEUED"]


@pytest.mark.parametrize("end", ["purge", "cancel", "give up"])
def test_a_blocked_job_can_go_on_without_its_parent(queue: Driver, end: str) -> None:
    """But not while that may still succeed."""
    [parent] = queue.enqueue("mail")
    [child] = queue.enqueue("mail", depends_on=DependsOn((parent,), "block"))
    assert queue.redrive(child) == "not_dead"
    take(queue)
    if end == "give up":
        queue.fail(parent, retryable=False)
    else:
        queue.release(parent)
        (queue.purge if end == "purge" else queue.cancel)(parent)
    assert queue.status(child) == "BLOCKED"
    assert queue.redrive(child) == "QUEUED"


def test_a_returning_job_takes_its_turn(queue: Driver) -> None:
    """Before a newer one with its order key that has not begun."""
    queue.enqueue("mail", "mail", "mail", order_key="o")
    queue.cancel(1)
    assert queue.redrive(1) == "QUEUED"
    assert queue.statuses(1, 2, 3) == ["QUEUED", "BLOCKED", "BLOCKED"]


def test_a_dead_letter_returns_with_all_its_attempts(queue: Driver) -> None:
    """By its id. A caller needs access to both queues."""
    queue.set_queue(dead_letter_queue="failed")
    dead = given_a_dead_job(queue)
    [settled] = queue.perform(Scoped(("failed",), Redrive([dead])))
    assert word(settled.outcomes[0]) == "not_found"
    assert queue.redrive(dead) == "QUEUED"
    assert (queue.job(dead).queue, queue.job(dead).attempt) == ("default", 0)


def test_a_cancel_says_how_many_others_it_cancels(queue: Driver) -> None:
    """Each of them once, and none that goes on or was named itself."""
    first, child, grandchild = given_a_family(queue)
    [second] = queue.enqueue("mail")
    queue.enqueue("mail", depends_on=DependsOn((first, second)))
    queue.enqueue("mail", depends_on=DependsOn((second,), "run"))
    [settled] = queue.perform(Cancel([second, first, child]))
    assert [outcome.dependents for outcome in settled.outcomes] == [1, 0, 1]
    assert queue.status(grandchild) == "CANCELLED"


def test_a_cancelled_job_does_not_return_beside_its_successor(queue: Driver) -> None:
    """Which has its unique key."""
    queue.enqueue("mail", unique=Unique("k"))
    queue.cancel(1)
    queue.enqueue("mail", unique=Unique("k"))
    assert queue.redrive(1) == "unique_key_taken"
    queue.purge(2)
    assert queue.redrive(1) == "QUEUED"


def test_the_key_of_a_forgotten_job_can_be_freed(queue: Driver) -> None:
    """By a purge of its id within the queues of the caller, or with its queue; also after a restart."""
    unique = Unique("k", "window", 9 * MINUTE_MS)
    queue.set_queue(retention_jobs=1)

    def forget() -> int:
        [job_id] = queue.enqueue("mail", unique=unique)
        queue.enqueue("mail")
        for taken in queue.dequeue(2):
            queue.conclude(taken.id)
        assert queue.status(job_id) == "gone"
        assert queue.enqueue("mail", unique=unique) == [job_id]
        return job_id

    job_id = forget()
    queue.restart()
    [refused] = queue.perform(Scoped(("others",), Purge([job_id])))
    assert (word(refused.outcomes[0]), queue.purge(job_id), queue.purge(job_id)) == ("gone", "CONCLUDED", "gone")
    forget()
    queue.perform(DropQueue("default"))
    assert queue.enqueue("mail", unique=unique) == [queue.machine.state.next_id - 1]


@pytest.mark.parametrize("how", ["purge", "drop the queues"])
def test_the_keys_that_a_moved_job_has_left_can_be_freed(queue: Driver, how: str) -> None:
    """A window goes on in each queue in which the job has been."""
    for name in ("a", "b"):
        queue.set_queue(name, retention_jobs=1)
    unique = Unique("k", "window", 10**9)
    queue.enqueue("mail", queue="a", unique=unique)
    queue.update(1, queue="b")
    for _ in range(2):
        [job] = queue.dequeue(queues=("b",))
        queue.conclude(job.id)
        queue.enqueue("mail", queue="b")
    queue.restart()
    if how == "purge":
        assert [queue.purge(1), queue.purge(1)] == ["CONCLUDED", "gone"]
    else:
        queue.purge(3)
        queue.perform(DropQueue("a"), DropQueue("b"))
    assert (queue.enqueue("mail", queue="a", unique=unique), queue.enqueue("mail", queue="b", unique=unique)) == (
        [4],
        [5],
    )


def test_a_graph_goes_on_from_a_job_that_was_done_and_forgotten(queue: Driver) -> None:
    """Its unique key shows that it was the one that is meant."""
    first = Options(unique=Unique("k", "window", 9 * MINUTE_MS))
    queue.set_queue(retention_jobs=1)
    queue.perform(Enqueue([NewJob("mail", b"1", options=first)]))
    queue.enqueue("mail")
    for taken in queue.dequeue(2):
        queue.conclude(taken.id)
    [result] = queue.perform(
        Enqueue(
            [NewJob("mail", b"1", options=first), NewJob("mail", b"2", options=Options(depends_on=DependsOn((0,))))]
        )
    )
    assert (result.duplicates, queue.status(result.ids[1])) == ([0], "QUEUED")


def test_every_job_in_progress_is_superseded_by_a_newer_one(queue: Driver) -> None:
    """Also if an older one, which others need, was handed out after it and is done."""
    unique = Unique("k", "queued")
    queue.enqueue("mail", unique=unique)
    queue.enqueue("scan", depends_on=DependsOn((take(queue),)))
    queue.enqueue("mail", unique=unique)
    take(queue)
    assert (queue.release(1), take(queue), queue.conclude(1)) == ("QUEUED", 1, "CONCLUDED")
    queue.enqueue("mail", unique=unique)
    queue.restart()
    assert queue.release(3) == "CANCELLED"


@pytest.mark.parametrize("end", ["fail", "release", "end_lease", "pass_time"])
def test_an_older_job_does_not_undo_a_newer_one(queue: Driver, end: str) -> None:
    """Even if that one is done already; but it runs again if the newer one was cancelled."""
    unique = Unique("k", "queued")
    for is_cancelled in (False, True):
        [older] = queue.enqueue("mail", unique=unique)
        take(queue)
        [newer] = queue.enqueue("mail", unique=unique)
        if is_cancelled:
            queue.cancel(newer)
        else:
            queue.conclude(take(queue))
        queue.restart()
        if end == "pass_time":
            queue.pass_time(LEASE_MS)
        else:
            getattr(queue, end)(older)
        assert queue.status(older) == (
            "QUEUED" if is_cancelled and end != "fail" else "SCHEDULED" if is_cancelled else "CANCELLED"
        )
        queue.apply(TICK)
        queue.purge(older)


def test_older_jobs_expire_as_they_would_have(queue: Driver) -> None:
    """With the first entry of the new level: a deadline stays, and a job without one in a queue with one has none."""
    queue.level = 4
    queue.enqueue("mail", unique=Unique("l"))
    queue.set_queue(expires_in_ms=MINUTE_MS, retention_jobs=1)
    queue.enqueue("mail")
    queue.enqueue("mail", expires_in_ms=SECOND_MS)
    queue.enqueue("mail", unique=Unique("k", "window", 9 * MINUTE_MS))
    for job_id in (4, *queue.enqueue("mail")):
        queue.update(job_id, priority=0)
        queue.conclude(take(queue))
    queue.level = 5
    queue.pass_time(SECOND_MS)
    assert queue.statuses(1, 2, 3, 4) == ["QUEUED", "QUEUED", "EXPIRED", "gone"]
    queue.pass_time(MINUTE_MS - SECOND_MS)
    assert queue.statuses(1, 2) == ["QUEUED", "EXPIRED"]
    assert queue.purge(4) == "CONCLUDED"


def test_a_job_given_back_to_a_paused_queue_expires_if_it_had_waited_too_long(queue: Driver) -> None:
    """Its time was over before the pause."""
    queue.set_queue(expires_in_ms=SECOND_MS)
    queue.enqueue("mail", expires_in_ms=9 * MINUTE_MS)
    queue.pass_time(MINUTE_MS)
    queue.set_queue(paused=True)
    queue.update(1, of_queue=("expires_in_ms",))
    queue.pass_time(0)
    assert queue.status(1) == "EXPIRED"
