"""A step with `at_once` keeps so many children in flight. The naive model has to agree with every result."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import pytest

from cqueue.server.core.handlers.explanations import explain
from cqueue.server.core.types import constants
from cqueue.server.core.types import operations as ops
from cqueue.server.core.types.feature_level import V0_6, V2_0, level_of
from cqueue.server.core.types.jobs import DependsOn, Options
from tests.server.core.families import DAY_MS, kill, take
from tests.simulation.compared import Compared
from tools.simulation import invariants

PARENT = 1


class Upload(Compared):
    """The parent is job 1. The invariants have to hold after every log entry."""

    def perform(self, *operations: ops.Operation) -> list[Any]:
        results = super().perform(*operations)
        assert invariants.check(self.machine) == []
        return results

    def gather(self, count: int, at_once: int, parent: str = "upload", kind: str = "page", **options: Any) -> str:
        """Let the next job of the type `parent` add children, and wait for them for a day."""
        lease = take(self, parent)
        held = ops.Held(*lease, waits=(ops.NewWait(("s", "s#timeout"), DAY_MS),))
        news = [ops.NewJob(kind, b"1", options=Options(**options))] * count
        return self.settle(ops.Spawn([ops.Spawning(*lease, news, "s", held=held, at_once=at_once)]))

    def having(self, *statuses: str) -> list[int]:
        """The ids of the jobs with these statuses, without the parent."""
        return [job.id for job in self.machine.state.jobs if job.status in statuses and job.id != PARENT]

    def finish(self) -> list[int]:
        """Conclude all ready pages, one at a time. Returns their ids in that order."""
        ids = []
        while jobs := self.dequeue(types=("page",)):
            ids.append(jobs[0].id)
            self.conclude(jobs[0].id)
        return ids


@pytest.fixture
def upload() -> Iterator[Upload]:
    queue = Upload()
    queue.enqueue("upload")
    yield queue
    queue.compare()
    queue.restart()
    assert invariants.check(queue.machine) == []


def test_children_start_in_their_order_whenever_any_sibling_ends(upload: Upload) -> None:
    upload.gather(5, at_once=2)
    assert (upload.dequeue_ids(9), upload.having("BLOCKED")) == ([2, 3], [4, 5, 6])
    upload.conclude(3)
    upload.restart()
    assert upload.finish() == [4, 5, 6]
    assert upload.status(PARENT) == "SCHEDULED"
    upload.conclude(2)
    assert upload.status(PARENT) == "QUEUED"
    assert [change.status for change in upload.changes(6)] == ["BLOCKED", "QUEUED", "IN_PROGRESS", "CONCLUDED"]


def test_a_dequeue_gets_the_child_that_a_conclusion_in_the_same_entry_releases(upload: Upload) -> None:
    upload.gather(2, at_once=1)
    _, dequeued = upload.perform(ops.Conclude([ops.Conclusion(*take(upload, "page"))]), ops.Dequeue(5))
    assert [job.id for job in dequeued.jobs] == [3]


def test_a_child_keeps_its_place_while_it_is_delayed_retried_asleep_or_moved(upload: Upload) -> None:
    upload.gather(2, at_once=1, delay_ms=1_000)
    assert upload.statuses(2, 3) == ["SCHEDULED", "BLOCKED"]
    upload.pass_time(1_000)
    upload.fail(*take(upload, "page"), retry_in_ms=1_000)
    upload.pass_time(1_000)
    upload.release(*take(upload, "page"), delay_ms=1_000, wait_for="nap")
    upload.pass_time(1_000)
    upload.update(2, queue="other")
    upload.update(3, queue="other", delay_ms=0)
    assert upload.statuses(2, 3) == ["QUEUED", "BLOCKED"]


def test_a_child_keeps_its_place_while_it_waits_for_its_own_children(upload: Upload) -> None:
    upload.gather(2, at_once=1, kind="document")
    upload.gather(3, at_once=2, parent="document")
    assert (upload.having("QUEUED"), upload.having("BLOCKED")) == ([4, 5], [3, 6])
    assert upload.finish() == [4, 5, 6]
    assert upload.status(3) == "BLOCKED"
    upload.conclude(*take(upload, "document"))
    assert upload.status(3) == "QUEUED"


@pytest.mark.parametrize("end", [ops.Cancel, ops.Purge, ops.Erase])
def test_a_child_that_is_cancelled_purged_or_erased_frees_its_place(upload: Upload, end: Any) -> None:
    upload.gather(4, at_once=1)
    upload.perform(end([3]))
    assert upload.having("QUEUED") == [2]
    upload.perform(end([2]))
    assert upload.finish() == [4, 5]
    assert upload.status(PARENT) == "QUEUED"


def test_a_running_child_that_is_cancelled_keeps_its_place_until_it_stops(upload: Upload) -> None:
    upload.gather(2, at_once=1)
    upload.dequeue()
    upload.cancel(2)
    assert upload.status(3) == "BLOCKED"
    upload.end_lease(2)
    assert upload.statuses(2, 3) == ["CANCELLED", "QUEUED"]


def test_the_expiry_of_a_queue_begins_with_the_release(upload: Upload) -> None:
    upload.gather(3, at_once=1)
    upload.set_queue(expires_in_ms=1_000)
    upload.pass_time(1_000)
    assert upload.statuses(2, 3, 4) == ["EXPIRED", "QUEUED", "BLOCKED"]


def test_the_own_deadline_of_a_child_also_passes_while_it_is_blocked(upload: Upload) -> None:
    upload.gather(3, at_once=1, expires_in_ms=1_000)
    upload.pass_time(1_000)
    assert upload.statuses(PARENT, 2, 3, 4) == ["QUEUED", "EXPIRED", "EXPIRED", "EXPIRED"]


@pytest.mark.parametrize("dead_letter_queue", ["", "dead"])
def test_a_redriven_child_waits_for_a_place_ahead_of_newer_siblings(upload: Upload, dead_letter_queue: str) -> None:
    upload.set_queue(dead_letter_queue=dead_letter_queue)
    upload.gather(3, at_once=1)
    kill(upload, "page")
    assert upload.redrive(2) == "BLOCKED"
    upload.restart()
    assert upload.finish() == [3, 2, 4]


def test_a_dead_letter_runs_without_a_place(upload: Upload) -> None:
    upload.set_queue(dead_letter_queue="dead")
    upload.gather(3, at_once=1)
    kill(upload, "page")
    upload.cancel(2)
    assert upload.redrive(2) == "QUEUED"
    assert (upload.dequeue_ids(queues=("dead",)), upload.statuses(3, 4)) == ([2], ["QUEUED", "BLOCKED"])


def test_a_redrive_of_the_parent_keeps_the_bound_for_its_failed_children(upload: Upload) -> None:
    upload.gather(4, at_once=2)
    for _ in range(4):
        kill(upload, "page")
    kill(upload, "upload")
    upload.redrive(PARENT)
    assert (upload.having("QUEUED"), upload.having("BLOCKED")) == ([2, 3], [4, 5])
    assert upload.finish() == [2, 3, 4, 5]


@pytest.mark.parametrize("has_timed_out", [False, True])
def test_a_cancel_or_timeout_ends_all_children_and_a_redrive_brings_them_back(
    upload: Upload, monkeypatch: pytest.MonkeyPatch, *, has_timed_out: bool
) -> None:
    """The children follow their parent over several log entries."""
    upload.gather(5, at_once=1)
    monkeypatch.setattr(constants, "DUE_JOBS_MAX", 2)
    if has_timed_out:
        upload.pass_time(DAY_MS)
        kill(upload, "upload")
    else:
        upload.cancel(PARENT)
    for _ in range(3):
        assert upload.dequeue(types=("page",)) == []
    assert upload.having("CANCELLED") == [2, 3, 4, 5, 6]
    upload.redrive(PARENT)
    for _ in range(2):
        upload.restart()
        upload.perform()
    assert upload.finish() == [2, 3, 4, 5, 6]


def test_an_erasure_starts_no_child_and_other_steps_continue_after_it(
    upload: Upload, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(constants, "ERASED_JOBS_MAX", 2)
    upload.gather(5, at_once=1)
    upload.enqueue("other")
    upload.gather(2, at_once=1, parent="other")
    upload.perform(ops.Erase([8, PARENT]))
    while upload.machine.state.erasing:
        assert set(upload.having("QUEUED")) <= {2}
        upload.restart()
        upload.perform()
    assert upload.finish() == [9]


@pytest.mark.parametrize("dead_letter_queue", ["", "dead"])
def test_the_failed_children_of_a_redriven_child_wait_for_its_release(upload: Upload, dead_letter_queue: str) -> None:
    upload.set_queue(dead_letter_queue=dead_letter_queue)
    upload.gather(2, at_once=1, kind="document")
    for _ in range(2):
        upload.gather(1, at_once=0, parent="document")
        kill(upload, "page")
        kill(upload, "document")
    kill(upload, "upload")
    upload.redrive(PARENT)
    upload.perform()
    assert upload.finish() == [4]
    upload.conclude(*take(upload, "document"))
    assert upload.finish() == [5]


@pytest.mark.parametrize(("end", "left"), [(ops.Purge, ["CANCELLED"] * 3), (ops.Erase, [])])
def test_a_deleted_parent_leaves_no_blocked_child(upload: Upload, end: Any, left: list[str]) -> None:
    upload.gather(3, at_once=1)
    upload.perform(end([PARENT]))
    assert [job.status for job in upload.machine.state.jobs] == left


@pytest.mark.parametrize("has_failed", [False, True])
def test_children_continue_after_their_parent_has_concluded_or_died(upload: Upload, *, has_failed: bool) -> None:
    lease = take(upload, "upload")
    upload.settle(ops.Spawn([ops.Spawning(*lease, [ops.NewJob("page", b"1")] * 3, "s", at_once=1)]))
    upload.fail(*lease, retryable=False) if has_failed else upload.conclude(*lease)
    assert upload.finish() == [2, 3, 4]


@pytest.mark.parametrize(("first", "later", "ready"), [(3, 1, 3), (1, 0, 1), (0, 1, 4)])
def test_the_first_request_of_a_step_sets_its_bound(upload: Upload, first: int, later: int, ready: int) -> None:
    lease, news = take(upload, "upload"), [ops.NewJob("page", b"1")] * 2
    upload.settle(ops.Spawn([ops.Spawning(*lease, news, "s", at_once=first)]))
    upload.settle(ops.Spawn([ops.Spawning(*lease, news, "s", offset=2, at_once=later)]))
    assert len(upload.having("QUEUED")) == ready


def test_children_with_dependencies_are_refused(upload: Upload) -> None:
    news = [ops.NewJob("page", b"1"), ops.NewJob("page", b"1", options=Options(depends_on=DependsOn((0,))))]
    assert upload.settle(ops.Spawn([ops.Spawning(*take(upload, "upload"), news, "s", at_once=1)])) == "invalid_field"
    assert upload.having("QUEUED", "BLOCKED") == []


def test_children_are_released_in_a_full_cluster(upload: Upload) -> None:
    upload.gather(3, at_once=1)
    upload.perform(ops.SetBounds(0, 1))
    assert upload.finish() == [2, 3, 4]


def test_a_family_whose_children_in_flight_all_sleep_reserves_no_quota(upload: Upload) -> None:
    upload.perform(ops.SetQuota("*", 30_000))
    upload.enqueue("second")
    upload.gather(4, at_once=1)
    lease = take(upload, "second")
    spawn = ops.Spawn([ops.Spawning(*lease, [ops.NewJob("row", b"1" * 4_000)], "s")])
    assert upload.settle(spawn) == "queue_full"
    upload.release(*take(upload, "page"), delay_ms=DAY_MS, wait_for="nap")
    assert upload.settle(spawn) == "IN_PROGRESS"


def test_the_explanation_names_the_siblings_in_flight_that_the_caller_may_see(upload: Upload) -> None:
    upload.gather(3, at_once=2)
    upload.update(2, queue="other")
    state = upload.machine.state
    assert (upload.explain(4).reasons, upload.explain(4).held_by) == (["at_once"], (2, 3))
    assert explain(state, state.jobs[4], ("default",)).held_by == (3,)


def test_a_bound_needs_feature_level_17() -> None:
    spawns = [ops.Spawn([ops.Spawning(1, 1, [ops.NewJob("page", b"1")], "s", at_once=each)]) for each in (0, 1)]
    assert list(map(level_of, spawns)) == [V0_6, V2_0]
