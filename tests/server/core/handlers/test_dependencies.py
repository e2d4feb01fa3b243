"""Dependencies: jobs wait for their parents, and what happens to them when a parent fails."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest

from cqueue.server.core.structures.id_sets import FEW_MAX
from cqueue.server.core.types import constants
from cqueue.server.core.types.jobs import DependsOn, OnParentFailure, Unique
from cqueue.server.core.types.operations import Conclude, Conclusion, DropQueue, Enqueue, NewJob, Options, Purge, Scoped
from cqueue.server.core.types.queries import GetGraph, GetParents, ScopedQuery
from cqueue.server.core.types.results import Enqueued, Graph, Page, Refusal
from tests.compatibility import replicated_texts
from tests.server.core.driver import LEASE_MS, Driver, given_a_dead_job
from tools.simulation import invariants

FAILURES: tuple[OnParentFailure, ...] = ("cancel", "run", "block")


def given_a_child(queue: Driver, *parents: int, on_failure: OnParentFailure = "cancel", **options: Any) -> int:
    """A job that depends on others."""
    [job_id] = queue.enqueue("mail", depends_on=DependsOn(parents, on_failure), **options)
    return job_id


def given_a_graph(queue: Driver, *parents: tuple[int, ...], on_failure: OnParentFailure = "cancel") -> list[int]:
    """Jobs added in one request, each with the positions of those it depends on."""
    news = [
        NewJob("mail", b"1", options=Options(depends_on=DependsOn(tuple(-at for at in each), on_failure)))
        if each
        else NewJob("mail", b"1")
        for each in parents
    ]
    [result] = queue.perform(Enqueue(news))
    assert isinstance(result, Enqueued)
    return result.ids


def conclude(queue: Driver, *job_ids: int) -> None:
    """Hand out all ready jobs, then conclude the given ones in one request."""
    queue.dequeue(100)
    queue.perform(Conclude([Conclusion(job_id, None, b'{"of": %d}' % job_id) for job_id in job_ids]))


def parents(queue: Driver, job_id: int, after: int = 0) -> Page:
    """A page of the jobs that a job depends on."""
    answer = queue.machine.query(GetParents(job_id, after))
    assert isinstance(answer, Page)
    return answer


def graph(queue: Driver, job_id: int) -> Graph:
    """The graph of dependencies that a job belongs to."""
    answer = queue.machine.query(GetGraph(job_id))
    assert isinstance(answer, Graph)
    return answer


def is_sound(queue: Driver) -> bool:
    """Checks the invariants; returns whether a state machine that is restored from a snapshot equals this one."""
    assert invariants.check(queue.machine) == []
    before = queue.machine.snapshot()
    queue.restart()
    assert invariants.check(queue.machine) == []
    return queue.machine.snapshot() == before


# -- waiting ---------------------------------------------------------------------------------------


def test_a_job_is_blocked_until_all_its_parents_are_concluded(queue: Driver) -> None:
    """It can be handed out as soon as the last of them is concluded."""
    first, second = queue.enqueue("mail", "mail")
    child = given_a_child(queue, first, second)
    assert queue.dequeue_ids(5) == [first, second]
    queue.conclude(first)
    assert queue.status(child) == "BLOCKED"
    queue.conclude(second)
    assert queue.dequeue_ids(5) == [child]
    assert queue.events(child) == ["enqueue", "unblock", "hand_out"]
    assert queue.changes(child)[0].status == "BLOCKED"
    assert is_sound(queue)


def test_one_request_can_add_a_graph_whose_jobs_run_in_order(queue: Driver) -> None:
    """One job, two that depend on it, and one that depends on both."""
    first, left, right, last = given_a_graph(queue, (), (0,), (0,), (1, 2))
    assert queue.stats() == {"QUEUED": 1, "BLOCKED": 3}
    assert queue.queue_state().counts["BLOCKED"] == 3
    conclude(queue, first)
    assert queue.statuses(left, right, last) == ["QUEUED", "QUEUED", "BLOCKED"]
    conclude(queue, left, right)
    assert queue.status(last) == "QUEUED"
    assert queue.job(last).parents is not None


def test_a_concluded_parent_does_not_block(queue: Driver) -> None:
    """A parent that is named twice counts once."""
    [parent] = queue.enqueue("mail")
    conclude(queue, parent)
    child = given_a_child(queue, parent, parent)
    assert queue.status(child) == "QUEUED"
    assert [job.id for job in parents(queue, child).jobs] == [parent]


def test_a_job_waits_for_its_delay_and_for_its_parents(queue: Driver) -> None:
    """Whichever ends first."""
    [parent] = queue.enqueue("mail")
    child = given_a_child(queue, parent, delay_ms=5_000)
    patient = given_a_child(queue, parent, delay_ms=1_000)
    queue.pass_time(2_000)
    assert queue.statuses(child, patient) == ["BLOCKED", "BLOCKED"]
    assert queue.explain(child).reasons == ["blocked", "delayed"]
    assert queue.explain(child).until_ms == queue.now_ms + 3_000
    conclude(queue, parent)
    assert queue.statuses(child, patient) == ["SCHEDULED", "QUEUED"]
    queue.pass_time(3_000)
    assert queue.status(child) == "QUEUED"


def test_a_blocked_job_counts_for_max_depth_can_expire_and_can_be_cancelled(queue: Driver) -> None:
    """Like any other waiting job."""
    queue.set_queue(max_depth=2)
    [parent] = queue.enqueue("mail")
    expiring = given_a_child(queue, parent, expires_in_ms=1_000)
    [refusal] = queue.perform(Enqueue([NewJob("mail", b"")]))
    assert refusal.code == "queue_full"
    queue.pass_time(1_000)
    assert queue.status(expiring) == "EXPIRED"
    cancelled = given_a_child(queue, parent)
    assert queue.cancel(cancelled) == "CANCELLED"
    conclude(queue, parent)
    assert queue.statuses(expiring, cancelled) == ["EXPIRED", "CANCELLED"]
    assert is_sound(queue)


@pytest.mark.parametrize(
    "parent", [99, 1, 3, 0, -1, -5], ids=["unknown", "purged", "its own id", "its own position", "later", "beyond"]
)
def test_a_job_can_depend_only_on_existing_jobs(queue: Driver, parent: int) -> None:
    """So no job can depend on itself. A request with an unknown parent adds nothing."""
    queue.purge(*queue.enqueue("mail"))
    [there] = queue.enqueue("mail")
    options = Options(depends_on=DependsOn((there, parent)))
    [refusal] = queue.perform(Enqueue([NewJob("mail", b"", options=options), NewJob("mail", b"")]))
    assert isinstance(refusal, Refusal)
    assert refusal.code == "parent_not_found"
    assert queue.stats() == {"QUEUED": 1}


def test_a_position_can_refer_to_a_duplicate(queue: Driver) -> None:
    """The dependency is then on the existing job with that unique key."""
    [known] = queue.enqueue("mail", unique=Unique("k"))
    [result] = queue.perform(
        Enqueue(
            [
                NewJob("mail", b"", options=Options(unique=Unique("k"), depends_on=DependsOn((99,)))),
                NewJob("mail", b"", options=Options(depends_on=DependsOn((0,)))),
            ]
        )
    )
    assert result.ids == [known, known + 1]
    assert queue.explain(known + 1).waits_for == (known,)


def test_a_job_can_depend_only_on_jobs_that_the_caller_may_access(queue: Driver) -> None:
    """Jobs of other queues are treated as unknown."""
    [hidden] = queue.enqueue("mail", queue="secret")
    [known] = queue.enqueue("mail", queue="a")
    for parent, added in ((hidden, False), (known, True)):
        new = NewJob("mail", b"", "a", Options(depends_on=DependsOn((parent,))))
        [result] = queue.perform(Scoped(("a",), Enqueue([new])))
        assert isinstance(result, Enqueued) == added


# -- failure ---------------------------------------------------------------------------------------


@pytest.mark.parametrize("on_failure", FAILURES)
@pytest.mark.parametrize("is_there_first", [True, False])
def test_a_job_is_cancelled_run_or_blocked_when_its_parent_fails(
    queue: Driver, on_failure: OnParentFailure, *, is_there_first: bool
) -> None:
    """As its options say, whether the parent failed before the job was added or after."""
    if is_there_first:
        parent = given_a_dead_job(queue)
        child = given_a_child(queue, parent, on_failure=on_failure)
    else:
        [parent] = queue.enqueue("mail")
        child = given_a_child(queue, parent, on_failure=on_failure)
        queue.dequeue()
        queue.fail(parent, retryable=False)
    assert queue.status(child) == {"cancel": "CANCELLED", "run": "QUEUED", "block": "BLOCKED"}[on_failure]
    assert is_sound(queue)


def test_cancelling_a_job_cancels_all_its_descendants(queue: Driver) -> None:
    """The history of each names the parent that caused it."""
    first, second, third = given_a_graph(queue, (), (0,), (1,))
    queue.cancel(first)
    assert queue.statuses(second, third) == ["CANCELLED", "CANCELLED"]
    error = replicated_texts.DEPENDENCY_ENDED.format(dependency=second, status="CANCELLED")
    assert queue.changes(third)[-1].error == error


def test_a_graph_that_depends_on_a_dead_job_is_cancelled_as_it_is_added(queue: Driver) -> None:
    """The queue keeps only one finished job, and that job's ancestors, because a redrive would need them."""
    queue.set_queue(retention_jobs=1)
    parent = given_a_dead_job(queue)
    news = [NewJob("mail", b"", options=Options(depends_on=DependsOn((parent,)))) for _ in range(3)]
    [result] = queue.perform(Enqueue([*news, NewJob("mail", b"", options=Options(depends_on=DependsOn((0, -2))))]))
    assert queue.statuses(*result.ids) == ["CANCELLED"] * 4
    queue.pass_time(0)
    assert queue.statuses(parent, *result.ids) == ["DEAD", "CANCELLED", "gone", "CANCELLED", "CANCELLED"]
    assert is_sound(queue)


def test_purging_an_unfinished_job_counts_as_a_failure_for_its_children(queue: Driver) -> None:
    """Purging a concluded one does not."""
    waiting, done = queue.enqueue("mail", "mail", priority=9)
    cancelled, patient = given_a_child(queue, waiting), given_a_child(queue, waiting, on_failure="block")
    queue.purge(waiting)
    assert queue.statuses(cancelled, patient) == ["CANCELLED", "BLOCKED"]
    assert queue.explain(patient).reasons == ["blocked", "parent_failed"]
    assert queue.changes(cancelled)[-1].error == replicated_texts.DEPENDENCY_PURGED.format(dependency=waiting)
    [other] = queue.enqueue("mail", queue="b")
    child = given_a_child(queue, done, other)
    conclude(queue, done)
    queue.purge(done)
    assert queue.explain(child).waits_for == (other,)
    assert is_sound(queue)


def test_a_blocked_job_runs_after_its_dead_parent_is_redriven_and_concluded(queue: Driver) -> None:
    """Until the redrive, its explanation names the failed parent."""
    parent = given_a_dead_job(queue)
    child = given_a_child(queue, parent, on_failure="block")
    assert queue.explain(child).reasons == ["blocked", "parent_failed"]
    queue.redrive(parent)
    assert queue.explain(child).reasons == ["blocked"]
    conclude(queue, parent)
    assert queue.status(child) == "QUEUED"


def test_a_dead_job_whose_children_were_purged_can_be_redriven(queue: Driver) -> None:
    """There is no child to restore."""
    parent = given_a_dead_job(queue)
    queue.purge(given_a_child(queue, parent))
    assert queue.redrive(parent) == "QUEUED"
    assert is_sound(queue)


# -- slices ----------------------------------------------------------------------------------------


def test_the_children_of_a_job_are_notified_in_slices(queue: Driver, limit: Callable[..., None]) -> None:
    """Ticks follow until all are notified. A replica restored from a snapshot in between does the same."""
    limit(SWEEP_JOBS_MAX=2)
    [parent] = queue.enqueue("scan")
    children = [given_a_child(queue, parent) for _ in range(5)]
    conclude(queue, parent)
    assert queue.stats()["QUEUED"] == 2
    assert queue.machine.next_due_ms() == queue.machine.due_from_ms() == queue.now_ms
    assert is_sound(queue)
    queue.pass_time(0)
    assert queue.statuses(*children) == ["QUEUED"] * 4 + ["BLOCKED"]
    queue.pass_time(0)
    assert queue.statuses(*children) == ["QUEUED"] * 5
    assert queue.machine.next_due_ms() != queue.now_ms


def test_children_that_are_not_affected_are_skipped_in_slices(queue: Driver, limit: Callable[..., None]) -> None:
    """A million of them would take a second."""
    limit(LOOK_JOBS_MAX=2, SWEEP_JOBS_MAX=1)
    [parent] = queue.enqueue("scan")
    children = [given_a_child(queue, parent) for _ in range(7)]
    for child in (*children[:3], *children[4:5]):
        queue.cancel(child)
    conclude(queue, parent)
    waiting = []
    while queue.machine.next_due_ms() == queue.now_ms:
        waiting.append(queue.stats()["BLOCKED"])
        assert is_sound(queue)
        queue.pass_time(0)
    assert waiting == [3, 2, 1]
    assert queue.stats()["QUEUED"] == 3


def test_children_are_notified_of_a_failure_before_the_redrive(queue: Driver, limit: Callable[..., None]) -> None:
    """In slices, one after the other. A child that is added after the redrive is not cancelled."""
    limit(SWEEP_JOBS_MAX=1)
    [parent] = queue.enqueue("scan")
    early = [given_a_child(queue, parent) for _ in range(3)]
    queue.dequeue()
    queue.fail(parent, retryable=False)
    queue.perform(Purge([early[2]]))
    queue.redrive(parent)
    late = given_a_child(queue, parent)
    for _ in early:
        assert is_sound(queue)
        queue.pass_time(0)
    assert queue.statuses(*early, late) == ["BLOCKED", "BLOCKED", "gone", "BLOCKED"]
    assert queue.events(early[0]) == ["enqueue", "cancel", "redrive"]


def given_a_dead_parent(queue: Driver, **options: Any) -> tuple[int, int]:
    """A dead job, and its child, which was cancelled because of that."""
    [parent] = queue.enqueue("scan", priority=0)
    child = given_a_child(queue, parent, **options)
    queue.dequeue()
    queue.fail(parent, retryable=False)
    assert queue.status(child) == "CANCELLED"
    return parent, child


def test_a_redrive_restores_all_descendants_that_the_failure_cancelled(queue: Driver) -> None:
    """A descendant whose delay is not over waits for the delay, too."""
    parent, child = given_a_dead_parent(queue, delay_ms=5_000)
    grandchild = given_a_child(queue, child)
    assert queue.redrive(parent) == "QUEUED"
    assert queue.statuses(child, grandchild) == ["BLOCKED", "BLOCKED"]
    assert queue.explain(grandchild).waits_for == (child,)
    assert is_sound(queue)
    conclude(queue, parent)
    assert queue.status(child) == "SCHEDULED"
    queue.pass_time(5_000)
    conclude(queue, child)
    assert queue.status(grandchild) == "QUEUED"
    assert is_sound(queue)


def test_a_redrive_does_not_restore_a_child_that_a_client_cancelled(queue: Driver) -> None:
    """Children that are blocked or concluded do not change either."""
    [parent] = queue.enqueue("scan", priority=0)
    cancelled, patient, other = (
        given_a_child(queue, parent, on_failure=on_failure) for on_failure in ("cancel", "block", "run")
    )
    queue.cancel(cancelled)
    queue.dequeue()
    queue.fail(parent, retryable=False)
    conclude(queue, other)
    queue.redrive(parent)
    assert queue.statuses(cancelled, patient, other) == ["CANCELLED", "BLOCKED", "CONCLUDED"]
    assert is_sound(queue)


def test_a_child_is_restored_when_the_last_of_its_failed_parents_is_redriven(queue: Driver) -> None:
    """As long as one of them is dead or purged, it would only be cancelled again."""
    first, second, third = queue.enqueue("scan", "scan", "scan", priority=0)
    child, lost = given_a_child(queue, first, second), given_a_child(queue, first, third)
    queue.dequeue(3)
    for job_id in (first, second, third):
        queue.fail(job_id, retryable=False)
    queue.purge(third)
    queue.redrive(first)
    assert queue.statuses(child, lost) == ["CANCELLED", "CANCELLED"]
    queue.redrive(second)
    assert queue.statuses(child, lost) == ["BLOCKED", "CANCELLED"]
    assert queue.explain(child).waits_for == (first, second)
    assert is_sound(queue)


def test_a_child_whose_unique_key_was_taken_meanwhile_is_not_restored(queue: Driver) -> None:
    """Otherwise two jobs would have the key."""
    parent, child = given_a_dead_parent(queue, unique=Unique("k"))
    [other] = queue.enqueue("mail", unique=Unique("k"))
    queue.redrive(parent)
    assert queue.status(child) == "CANCELLED"
    queue.cancel(other)
    conclude(queue, parent)
    assert queue.status(child) == "CANCELLED"


def test_a_restored_child_gets_its_full_time_until_expiry_again(queue: Driver) -> None:
    """However long its parent was dead."""
    parent, child = given_a_dead_parent(queue, expires_in_ms=2_000)
    queue.pass_time(LEASE_MS)
    queue.redrive(parent)
    queue.pass_time(1_999)
    assert queue.status(child) == "BLOCKED"
    queue.pass_time(1)
    assert queue.status(child) == "EXPIRED"


# -- retention of parents --------------------------------------------------------------------------


def test_parents_are_kept_while_an_unfinished_job_depends_on_them(queue: Driver) -> None:
    """Whatever the retention of their queue, which cannot be dropped meanwhile."""
    queue.set_queue("a", retention_jobs=1)
    first, second, third = queue.enqueue("mail", "mail", "mail", queue="a")
    child = given_a_child(queue, first, second)
    queue.dequeue(3, queues=("a",))
    for job_id in (first, second, third):
        queue.conclude(job_id, result=b"1")
    assert queue.statuses(first, second, third) == ["CONCLUDED"] * 3
    assert is_sound(queue)
    queue.purge(third)
    [refusal] = queue.perform(DropQueue("a"))
    assert refusal.code == "queue_not_empty"
    queue.dequeue()
    assert [job.result for job in parents(queue, child).jobs] == [b"1", b"1"]
    queue.conclude(child)
    assert queue.statuses(first, second) == ["gone", "CONCLUDED"]
    assert is_sound(queue)


def test_the_parents_of_a_redriven_job_are_kept_again(queue: Driver) -> None:
    """Those that still exist."""
    [parent] = queue.enqueue("scan", queue="a")
    child = given_a_child(queue, parent)
    queue.dequeue(queues=("a",))
    queue.conclude(parent)
    queue.dequeue()
    queue.fail(child, retryable=False)
    queue.redrive(child)
    queue.set_queue("a", retention_ms=0)
    queue.pass_time(LEASE_MS)
    assert queue.status(parent) == "CONCLUDED"
    queue.dequeue()
    queue.conclude(child)
    queue.pass_time(0)
    assert queue.status(parent) == "gone"


def test_parents_are_listed_in_the_order_of_the_request_and_in_pages(
    queue: Driver, limit: Callable[..., None], wording
) -> None:
    """A page has as many jobs as one answer may carry, and at least one."""
    ids = queue.enqueue("mail", "mail", "mail", payload=b"12345678")
    child = given_a_child(queue, ids[2], ids[0], ids[1])
    queue.purge(ids[1])
    page = parents(queue, child)
    assert ([job.id for job in page.jobs], page.next) == ([ids[2], ids[0]], None)
    limit(DEQUEUE_PAYLOAD_BYTES_MAX=10)
    page = parents(queue, child)
    assert ([job.id for job in page.jobs], page.next) == ([ids[2]], ids[2])
    page = parents(queue, child, ids[2])
    assert ([job.id for job in page.jobs], page.next) == ([ids[0]], None)
    refusal = queue.machine.query(GetParents(99))
    assert (refusal.code, refusal.detail) == ("not_found", wording)


# -- graphs ----------------------------------------------------------------------------------------


def test_a_graph_is_the_same_from_each_of_its_jobs(queue: Driver, wording) -> None:
    """Parents come before their children; unrelated jobs are not included."""
    queue.enqueue("scan")
    ids = given_a_graph(queue, (), (0,), (0,), (1, 2))
    for job_id in ids:
        shown = graph(queue, job_id)
        assert shown.is_whole
        assert [(node.id, node.depends_on) for node in shown.jobs] == [
            (ids[0], ()),
            (ids[1], (ids[0],)),
            (ids[2], (ids[0],)),
            (ids[3], (ids[1], ids[2])),
        ]
    refusal = queue.machine.query(GetGraph(99))
    assert (refusal.code, refusal.detail) == ("not_found", wording)


def test_a_graph_that_is_too_large_is_truncated(queue: Driver, limit: Callable[..., None]) -> None:
    """The nearest jobs are included, and `is_whole` is false."""
    ids = given_a_graph(queue, (), (0,), (1,), (2,), (3,))
    limit(GRAPH_IDS_MAX=5)
    shown = graph(queue, ids[1])
    assert not shown.is_whole
    assert [node.id for node in shown.jobs] == ids[:3]
    star = given_a_graph(queue, (), *[(0,)] * 9)
    shown = graph(queue, star[0])
    assert not shown.is_whole
    assert [node.id for node in shown.jobs] == star[:3]


def test_a_graph_omits_jobs_that_the_caller_may_not_access(queue: Driver) -> None:
    """And the jobs that are connected only through them."""
    [parent] = queue.enqueue("mail", queue="secret")
    child = given_a_child(queue, parent)
    answer = queue.machine.query(ScopedQuery(("default",), GetGraph(child)))
    assert isinstance(answer, Graph)
    assert [node.id for node in answer.jobs] == [child]
    assert queue.machine.query(ScopedQuery(("default",), GetGraph(parent))) != graph(queue, parent)


def test_each_dependency_counts_as_bytes(queue: Driver) -> None:
    """Until the job that has it is deleted."""
    ids = queue.enqueue("mail", "mail")
    before = queue.machine.state.bytes
    child = queue.job(given_a_child(queue, *ids, payload=b""))
    assert queue.machine.state.bytes == before + constants.JOB_BYTES + 2 * constants.PARENT_BYTES
    queue.purge(child.id)
    assert queue.machine.state.bytes == before


def test_some_of_many_children_can_be_purged(queue: Driver) -> None:
    """The others are unblocked when the parent is concluded."""
    [parent] = queue.enqueue("scan")
    children = [given_a_child(queue, parent) for _ in range(2 * FEW_MAX)]
    for child in children[::2]:
        queue.purge(child)
    assert is_sound(queue)
    conclude(queue, parent)
    assert {queue.status(child) for child in children[1::2]} == {"QUEUED"}


def test_all_of_many_children_are_cancelled_when_their_parent_dies(queue: Driver) -> None:
    """So many ids are stored in a sorted list."""
    [parent] = queue.enqueue("scan")
    children = [given_a_child(queue, parent) for _ in range(2 * FEW_MAX)]
    queue.dequeue()
    queue.fail(parent, retryable=False)
    assert set(queue.statuses(*children)) == {"CANCELLED"}
    assert is_sound(queue)
