"""The pause after a restore holds all deliveries and deadlines until the operator resumes."""

import pytest
from msgspec.msgpack import decode

from cqueue.server.archive.moments import pause_all
from cqueue.server.core.snapshots import SNAPSHOT_FORMAT
from cqueue.server.core.types import operations as ops
from cqueue.server.core.types.id_ranges import id_after_outage
from tests.server.core.driver import Driver
from tests.server.core.families import take

HOUR_MS = 3_600_000


def restore(queue):
    """Restore the state with --pause-all, and let an hour pass."""
    pause_all(queue.machine.state)
    queue.restart()
    queue.pass_time(HOUR_MS)


def resume(queue):
    queue.perform(ops.ResumeAll())
    queue.pass_time(0)


def test_no_queue_delivers_until_the_resume_and_earlier_pauses_stay():
    queue, names = Driver(), ("old", "new", "paused")
    queue.enqueue("A", queue="old")
    queue.set_queue("paused", paused=True)
    restore(queue)
    for name in names[1:]:
        queue.enqueue("A", queue=name)
    assert (queue.dequeue_ids(3, queues=names), queue.machine.hands_out_at_once("unknown")) == ([], False)
    assert "queue_paused" in queue.explain(1).reasons

    queue.perform(ops.ResumeAll(), ops.ResumeAll())
    assert ("new", None) in queue.machine.state.ready_now
    assert queue.dequeue_ids(3, queues=names) == [1, 2]


def test_no_timer_of_a_job_or_schedule_runs_or_wakes_the_leader():
    queue = Driver()
    queue.enqueue("held")
    queue.dequeue()
    queue.enqueue("delayed", delay_ms=1_000)
    queue.enqueue("expiring", expires_in_ms=1_000)
    queue.perform(ops.SetSchedule("s", ops.ScheduleSettings(ops.Rule(every_ms=1_000), ops.NewJob("A", b"1"))))
    queue.perform(ops.Plan([ops.Planned("s", queue.machine.applied_index, queue.now_ms, (queue.now_ms + 1_000,))]))
    restore(queue)
    assert [job.status for job in queue.machine.state.jobs] == ["IN_PROGRESS", "SCHEDULED", "QUEUED"]
    assert (queue.machine.next_due_ms(), queue.machine.makes_ready_soon(("default",))) == (None, False)
    resume(queue)
    assert queue.statuses(1, 2, 3, 4) == ["QUEUED", "QUEUED", "EXPIRED", "QUEUED"]


def test_overdue_waits_take_their_answers_and_time_out_only_after_the_resume():
    queue, waits = Driver(), (ops.NewWait(("a",), 1_000), ops.NewWait(("b",), 1_000))
    for _ in queue.enqueue("order", "order"):
        queue.settle(ops.Release([ops.Held(*take(queue, "order"), waits=waits)]))
    restore(queue)
    queue.answer(1, "a", b"1")
    queue.answer(1, "b", b"2")
    resume(queue)
    assert [queue.steps(1), queue.steps(2)] == [{"a": b"1", "b": b"2"}, {"a": b"null", "b": b"null"}]


def test_a_gather_keeps_the_time_that_it_had_left():
    queue, waits = Driver(), (ops.NewWait(("parts", "parts#timeout"), 1_000), ops.NewWait(("ok",), 9 * HOUR_MS))
    queue.enqueue("order", "order", "order")
    for is_waiting in (True, True, False):
        lease = take(queue, "order")
        held = ops.Held(*lease, waits=waits) if is_waiting else None
        queue.settle(ops.Spawn([ops.Spawning(*lease, [ops.NewJob("part", b"1")], "parts", held=held)]))
    restore(queue)
    queue.answer(2, "ok", b"1")
    resume(queue)
    queue.pass_time(999)
    assert queue.statuses(1, 4) == ["SCHEDULED", "QUEUED"]
    assert [wait.ends_ms for wait in queue.details(2).waits] == [queue.now_ms + 1]
    queue.pass_time(1)
    assert queue.statuses(1, 4) == ["QUEUED", "CANCELLED"]


@pytest.mark.parametrize("is_paused_too", [False, True])
def test_the_expiry_of_a_queue_does_not_count_the_pause(is_paused_too):
    queue = Driver()
    queue.set_queue(expires_in_ms=1_000, paused=is_paused_too)
    queue.enqueue("A")
    restore(queue)
    queue.set_queue(paused=False)
    queue.pass_time(HOUR_MS)
    resume(queue)
    queue.pass_time(999)
    assert queue.status(1) == "QUEUED"
    queue.pass_time(1)
    assert queue.status(1) == "EXPIRED"


def test_a_later_restore_of_the_same_source_gives_higher_ids():
    ids = []
    for outage_ms in (1_000, 2_000):
        queue = Driver()
        queue.enqueue("A")
        pause_all(queue.machine.state)
        queue.now_ms += outage_ms
        queue.perform(ops.Outage(queue.now_ms, outage_ms))
        ids += queue.enqueue("A")
    assert ids == [100_002, 200_002]
    assert id_after_outage(5, 0, HOUR_MS) == 5


def test_only_a_paused_snapshot_has_a_format_that_earlier_versions_refuse():
    queue = Driver()
    queue.perform(ops.NoteArchiver(is_expected=True))
    restore(queue)
    assert decode(queue.machine.snapshot())[0] != SNAPSHOT_FORMAT
    resume(queue)
    assert (decode(queue.machine.snapshot())[0], queue.machine.state.has_archiver) == (SNAPSHOT_FORMAT, True)
