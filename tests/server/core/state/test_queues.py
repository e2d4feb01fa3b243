"""Queues: their settings, state and finished jobs."""

from __future__ import annotations

from collections.abc import Callable

import pytest
from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, invariant, precondition, rule

from cqueue.server.core.state import queues
from cqueue.server.core.state.queues import Finished
from cqueue.server.core.types.jobs import BACKOFF_DEFAULT, Backoff
from cqueue.server.core.types.operations import (
    DropQueue,
    Enqueue,
    NewJob,
    Reach,
    Rule,
    ScheduleSettings,
    Scoped,
    SetQueue,
    SetSchedule,
)
from cqueue.server.core.types.queries import GetQueue, ListNamesInUse, ListQueues
from cqueue.server.core.types.results import Accepted, NamesInUse, Queues, QueueState, Refusal
from tests.server.core.driver import LEASE_MS, START_MS, Driver

# Queues: their settings and statistics, and when they are created and deleted.


MINUTE_MS = 60_000


def names(queue: Driver, after: str = "", count: int = 100) -> tuple[list[str], str | None]:
    """A page of queues: their names, and the name after which the next page starts."""
    page = queue.machine.query(ListQueues(after, count))
    assert isinstance(page, Queues)
    return [state.queue for state in page.queues], page.next


# -- creation and listing --------------------------------------------------------------------------


def test_a_queue_exists_as_long_as_it_has_a_job(queue: Driver) -> None:
    """Finished jobs count until they are deleted."""
    assert not queue.has_queue("a")
    queue.enqueue("mail", queue="a")
    assert queue.has_queue("a")
    queue.purge(1)
    assert not queue.has_queue("a")


def test_a_queue_that_a_client_configured_exists_until_it_is_dropped(queue: Driver) -> None:
    """Without jobs, and even if all its settings have their defaults."""
    queue.set_queue("a")
    queue.enqueue("mail", queue="a")
    queue.purge(1)
    queue.set_queue("a", paused=True)
    queue.set_queue("a", paused=False)
    queue.restart()
    assert queue.has_queue("a")
    queue.perform(DropQueue("a"))
    assert not queue.has_queue("a")
    queue.enqueue("mail", queue="a")
    queue.purge(2)
    assert not queue.has_queue("a")


def test_up_to_level_2_a_queue_without_jobs_exists_as_long_as_it_has_settings() -> None:
    """It is deleted when all of them have their defaults again."""
    queue = Driver(level=2)
    queue.set_queue("a", paused=True)
    queue.enqueue("mail", queue="a")
    queue.purge(1)
    assert queue.has_queue("a")
    queue.set_queue("a", paused=False)
    assert not queue.has_queue("a")


def test_a_dequeue_does_not_create_a_queue(queue: Driver) -> None:
    """Only an enqueue or a change of settings does."""
    assert queue.dequeue(queues=("a",)) == []
    assert not queue.has_queue("a")


def test_queues_are_listed_by_name(queue: Driver) -> None:
    """In pages that stay correct while queues are created and deleted."""
    for name in ("c", "a", "b", "default"):
        queue.enqueue("mail", queue=name)
    assert names(queue) == (["a", "b", "c", "default"], None)
    assert names(queue, count=2) == (["a", "b"], "b")
    queue.purge(2)
    assert names(queue, after="b", count=2) == (["c", "default"], None)
    assert names(queue, after="x") == ([], None)


def test_queues_with_ready_jobs_are_named(queue: Driver) -> None:
    """Whether they are paused or not; and all schedules. Queues whose jobs may become ready are named apart."""
    for name, options in (("held", {}), ("later", {"delay_ms": 5}), ("ready", {}), ("paused", {})):
        queue.enqueue("mail", queue=name, **options)
    queue.set_queue("paused", paused=True)
    queue.dequeue(queues=("held",))
    queue.perform(SetSchedule("nightly", ScheduleSettings(Rule(every_ms=5), NewJob("mail", b"1"))))
    assert queue.machine.query(ListNamesInUse()) == NamesInUse(["ready", "paused"], ["held", "later"], ["nightly"])


def test_the_number_of_queues_is_limited(queue: Driver, limit: Callable[..., None]) -> None:
    """A request that needs one more is refused as a whole. A dropped queue does not count."""
    limit(QUEUES_MAX=2)
    queue.enqueue("mail", queue="a")
    queue.set_queue("b", paused=True)
    refused = [
        Enqueue([NewJob("mail", b"1", "a"), NewJob("mail", b"1", "c")]),
        SetQueue("c", paused=True),
    ]
    for result in queue.perform(*refused):
        assert isinstance(result, Refusal)
        assert result.code == "too_many_queues"
    assert queue.enqueue("mail", queue="a") == [2]
    queue.perform(DropQueue("b"))
    assert queue.enqueue("mail", queue="c") == [3]


def test_a_caller_with_many_queues_leaves_some_to_others(queue: Driver, limit: Callable[..., None]) -> None:
    """Callers with all queues may use them up."""
    limit(QUEUES_MAX=100)

    def add(*names: str, reach: Reach) -> str | None:
        result = queue.perform(Scoped(reach, Enqueue([NewJob("mail", b"1", name) for name in names])))[0]
        return result.code if isinstance(result, Refusal) else None

    assert add(*[f"b-{number}" for number in range(91)], reach=("b-*",)) == "too_many_queues"
    assert add(*[f"b-{number}" for number in range(90)], reach=("b-*",)) is None
    assert add("b-1", reach=("b-*",)) is None
    assert add("a-1", reach=("a-*",)) is None
    assert add("a-2", reach=("a-*",)) == "too_many_queues"
    [refused, shown] = queue.perform(*[SetQueue(name, paused=True, reach=("a-*",)) for name in ("a-2", "a-1")])
    assert isinstance(refused, Refusal)
    assert isinstance(shown, QueueState)
    queue.enqueue("mail", queue="c")


# -- settings --------------------------------------------------------------------------------------


def test_a_queue_without_settings_has_the_defaults(queue: Driver) -> None:
    """They are shown like any other settings."""
    queue.enqueue("mail")
    settings = queue.queue_state().settings
    assert (settings.lease_ms, settings.max_attempts, settings.backoff) == (300_000, 5, BACKOFF_DEFAULT)
    assert (settings.paused, settings.require_lease_token, settings.priorities) == (False, False, {"TIME_CRITICAL": 0})
    assert (settings.max_depth, settings.retention_jobs, settings.retention_ms) == (0, 100_000, 604_800_000)


def test_only_the_settings_in_the_request_change(queue: Driver) -> None:
    """The answer shows the queue after the change."""
    queue.set_queue("a", lease_ms=5_000, max_attempts=2)
    state = queue.set_queue("a", max_attempts=3, priorities={"mail": 1})
    assert (state.queue, state.settings.lease_ms, state.settings.max_attempts) == ("a", 5_000, 3)
    assert state.settings.priorities == {"mail": 1}
    assert state == queue.queue_state("a")


def test_a_job_has_missing_options_from_its_queue(queue: Driver) -> None:
    """As they are when it needs them; only its priority is that of its enqueue."""
    queue.enqueue("mail", queue="a")
    queue.set_queue("a", lease_ms=5_000, max_attempts=2, priorities={"mail": 7})
    queue.enqueue("mail", "TIME_CRITICAL", queue="a")
    queue.enqueue("mail", queue="a", lease_ms=9_000, max_attempts=4, priority=9)
    taken = queue.dequeue(4, lease_ms=0, queues=("a",))
    kept = [(job.id, job.priority, job.due_ms - queue.now_ms) for job in taken]
    assert kept == [(2, 7, 5_000), (4, 9, 9_000), (1, 500, 5_000), (3, 500, 5_000)]
    for job in taken:
        queue.fail(job.id, retry_in_ms=0)
    queue.dequeue(4, queues=("a",))
    assert [queue.fail(job_id) for job_id in (1, 2, 3, 4)] == ["DEAD", "DEAD", "DEAD", "SCHEDULED"]


def test_the_backoff_is_that_of_the_queue_at_the_time_of_the_failure(queue: Driver) -> None:
    """Unless the job has one."""
    queue.enqueue("mail", "mail")
    queue.enqueue("mail", backoff=Backoff("fixed", 1_000, 1_000))
    queue.set_queue(backoff=Backoff("fixed", 2_000, 2_000))
    queue.dequeue(3)
    for job_id in (1, 3):
        queue.fail(job_id)
    assert [queue.job(job_id).due_ms - START_MS for job_id in (1, 3)] == [2_000, 1_000]


def test_a_paused_queue_hands_out_no_jobs(queue: Driver) -> None:
    """Jobs can still be enqueued, extended and concluded."""
    queue.enqueue("mail", "mail")
    queue.dequeue()
    queue.set_queue(paused=True)
    queue.enqueue("mail")
    assert queue.dequeue(5) == []
    assert queue.extend(1) == "IN_PROGRESS"
    assert queue.conclude(1) == "CONCLUDED"
    queue.set_queue(paused=False)
    assert queue.dequeue_ids(5) == [2, 3]


def test_a_paused_queue_does_not_block_other_queues(queue: Driver) -> None:
    """A consumer of several queues is served from the others."""
    queue.enqueue("mail", queue="a")
    queue.enqueue("mail", queue="b")
    queue.set_queue("a", paused=True)
    assert queue.dequeue_ids(5, queues=("a", "b")) == [2]


def test_leases_and_delays_of_a_paused_queue_end_as_usual(queue: Driver) -> None:
    """The jobs are queued, but not handed out."""
    queue.enqueue("mail")
    queue.dequeue()
    queue.enqueue("mail", delay_ms=1_000)
    queue.set_queue(paused=True)
    queue.pass_time(LEASE_MS)
    assert queue.statuses(1, 2) == ["QUEUED", "QUEUED"]
    assert queue.dequeue(2) == []


@pytest.mark.parametrize("verb", ["conclude", "fail", "release", "extend", "progress"])
def test_a_queue_can_require_lease_tokens(queue: Driver, verb: str) -> None:
    """Operations of consumers are refused without one. A cancel does not need one."""
    queue.set_queue(require_lease_token=True)
    queue.enqueue("mail")
    [job] = queue.dequeue()
    ask = getattr(queue, verb)
    assert ask(1) == "token_required"
    assert queue.status(1) == "IN_PROGRESS"
    assert ask(1, job.lease_token) in {"CONCLUDED", "SCHEDULED", "QUEUED", "IN_PROGRESS"}
    assert queue.cancel(1) != "token_required"


# -- statistics ------------------------------------------------------------------------------------


def test_a_queue_counts_its_jobs_by_status(queue: Driver) -> None:
    """Without those of other queues."""
    queue.enqueue("mail", "mail", "mail", queue="a")
    queue.enqueue("mail", queue="b")
    queue.enqueue("mail", queue="a", delay_ms=1_000)
    queue.dequeue(queues=("a",))
    counts = queue.queue_state("a").counts
    assert {status: n for status, n in counts.items() if n} == {"SCHEDULED": 1, "QUEUED": 2, "IN_PROGRESS": 1}


def test_a_queue_shows_when_its_oldest_queued_job_was_added(queue: Driver) -> None:
    """0 if no job is queued."""
    queue.set_queue(paused=True)
    assert queue.queue_state().oldest_ms == 0
    queue.enqueue("mail", delay_ms=5_000)
    queue.now_ms += 1_000
    queue.enqueue("mail")
    queue.enqueue("TIME_CRITICAL")
    assert queue.queue_state().oldest_ms == START_MS + 1_000
    queue.pass_time(4_000)
    state = queue.queue_state()
    assert (state.oldest_ms, state.now_ms) == (START_MS, START_MS + 5_000)


def test_jobs_of_queues_grow_older_without_a_new_entry(queue: Driver) -> None:
    """A query brings the time of the log."""
    queue.enqueue("mail")
    for query in (GetQueue("default"), ListQueues()):
        shown = queue.machine.query(query, START_MS + 9_000)
        [state] = shown.queues if isinstance(shown, Queues) else [shown]
        assert isinstance(state, QueueState)
        assert (state.ready_ms, state.now_ms) == (START_MS, START_MS + 9_000)


def test_a_queue_counts_events_since_it_was_created(queue: Driver) -> None:
    """Including those of deleted jobs."""
    queue.enqueue("mail", "mail", "mail")
    queue.dequeue(3)
    queue.conclude(1)
    queue.fail(2, retryable=False)
    queue.cancel(3)
    queue.release(3)
    queue.purge(1)
    totals = {event: n for event, n in queue.queue_state().totals.items() if n}
    assert totals == {"enqueue": 3, "hand_out": 3, "conclude": 1, "give_up": 1, "cancel": 1}


def test_a_queue_counts_the_events_of_the_last_one_to_two_minutes(queue: Driver) -> None:
    """Also after a long time without any."""
    queue.now_ms = 100 * MINUTE_MS + 1_000

    def recent() -> tuple[int, int]:
        state = queue.queue_state()
        return state.recent.get("enqueue", 0), state.recent_ms

    queue.enqueue("mail")
    queue.pass_time(58_000)
    assert recent() == (1, MINUTE_MS + 59_000)
    queue.pass_time(1_000)
    queue.enqueue("mail")
    assert recent() == (2, MINUTE_MS)
    queue.pass_time(59_999)
    assert recent() == (2, 2 * MINUTE_MS - 1)
    queue.pass_time(1)
    assert recent() == (1, MINUTE_MS)
    queue.restart()
    assert recent() == (1, MINUTE_MS)
    queue.pass_time(MINUTE_MS)
    assert recent() == (0, MINUTE_MS)
    queue.pass_time(1_000 * MINUTE_MS)
    queue.enqueue("mail")
    assert recent() == (1, MINUTE_MS)


# -- dropping a queue ------------------------------------------------------------------------------


def test_a_queue_is_dropped_with_its_settings_and_its_finished_jobs(queue: Driver) -> None:
    """The status of these jobs is `gone` then."""
    queue.set_queue("a", paused=True)
    queue.enqueue("mail", "mail", queue="a")
    queue.cancel(1)
    queue.cancel(2)
    assert queue.perform(DropQueue("a")) == [Accepted()]
    assert not queue.has_queue("a")
    assert queue.statuses(1, 2) == ["gone", "gone"]
    assert queue.machine.next_due_ms() is None


def test_a_queue_that_has_only_settings_can_be_dropped(queue: Driver) -> None:
    """There are no jobs to delete."""
    queue.set_queue("a", paused=True)
    assert queue.perform(DropQueue("a")) == [Accepted()]
    assert not queue.has_queue("a")


@pytest.mark.parametrize("held", [True, False])
def test_a_queue_with_unfinished_jobs_cannot_be_dropped(queue: Driver, *, held: bool) -> None:
    """Whether they wait or are leased."""
    queue.enqueue("mail", queue="a")
    if held:
        queue.dequeue(queues=("a",))
    [refusal] = queue.perform(DropQueue("a"))
    assert refusal.code == "queue_not_empty"
    assert queue.has_queue("a")


def test_a_queue_with_too_many_finished_jobs_cannot_be_dropped(queue: Driver, limit: Callable[..., None]) -> None:
    """So that deleting them does not delay other requests: purge them first."""
    limit(SETTLE_JOBS_MAX=1)
    queue.enqueue("mail", "mail")
    queue.cancel(1)
    queue.cancel(2)
    [refusal] = queue.perform(DropQueue("default"))
    assert refusal.code == "queue_not_empty"
    queue.purge(1)
    assert queue.perform(DropQueue("default")) == [Accepted()]


def test_an_unknown_queue_cannot_be_dropped(queue: Driver) -> None:
    """The refusal points out a misspelt name."""
    [refusal] = queue.perform(DropQueue("a"))
    assert refusal.code == "queue_not_found"


def test_an_answer_shows_the_queue_right_after_its_operation(queue: Driver) -> None:
    """Not as a later operation of the same entry left it."""
    changed, _ = queue.perform(SetQueue("a", paused=True), Enqueue([NewJob("mail", b"1", "a")]))
    assert isinstance(changed, QueueState)
    assert (changed.counts["QUEUED"], changed.totals.get("enqueue", 0)) == (0, 0)


# The queue of finished jobs, compared with a plain list.


class FinishedAgainstAList(RuleBasedStateMachine):
    """`ids` is the model. There are few ids, so that jobs often finish again after they were removed."""

    def __init__(self) -> None:
        super().__init__()
        self.finished = Finished([])
        self.ids: list[int] = []

    @rule(ids=st.lists(st.integers(1, 12), max_size=4, unique=True))
    def add(self, ids: list[int]) -> None:
        """Jobs finish, in any order. Each is in the queue at most once."""
        new = [job_id for job_id in ids if job_id not in self.ids]
        self.finished.add(new)
        self.ids += new

    @precondition(lambda self: self.ids)
    @rule(data=st.data())
    def discard(self, data: st.DataObject) -> None:
        """A job is purged or redriven, or has to be kept because others depend on it."""
        job_id = data.draw(st.sampled_from(self.ids))
        self.finished.discard(job_id)
        self.ids.remove(job_id)

    @rule(data=st.data())
    def take(self, data: st.DataObject) -> None:
        """Retention removes the oldest."""
        count = data.draw(st.integers(0, len(self.ids)))
        assert self.finished.take(count) == self.ids[:count]
        del self.ids[:count]

    @invariant()
    def they_agree(self) -> None:
        """Both have the same jobs in the same order."""
        assert list(self.finished) == self.ids
        assert len(self.finished) == len(self.ids)
        if self.ids:
            assert self.finished.first == self.ids[0]


TestFinishedAgainstAList = FinishedAgainstAList.TestCase
TestFinishedAgainstAList.settings = settings(max_examples=100, stateful_step_count=40)


def test_a_job_can_finish_again_before_its_old_entry_is_deleted() -> None:
    """It was redriven twice, and finished again each time."""
    jobs = Finished([1, 2])
    for _ in range(2):
        jobs.discard(2)
        jobs.add([2])
    assert list(jobs) == [1, 2]
    jobs.discard(1)
    assert (jobs.first, len(jobs), len(jobs._order)) == (2, 1, 1)


def test_removed_jobs_are_deleted_from_the_middle_of_the_queue() -> None:
    """The first job stays, while many others finish behind it and are purged."""
    jobs = Finished([1])
    for job_id in range(2, 10 * queues._GONE_MIN):
        jobs.add([job_id])
        jobs.discard(job_id)
    assert list(jobs) == [1]
    assert len(jobs._order) <= 2 * queues._GONE_MIN
