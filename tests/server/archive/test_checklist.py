"""The checklist of a restore names each job that needs an operator once, and no other job."""

import re

import pytest

from cqueue.server.archive import checklist, losses, moments
from cqueue.server.archive.folder import Folder
from cqueue.server.core.snapshots import RESTORE_SKIPS, UnreadableSnapshot
from cqueue.server.core.types import operations as ops
from cqueue.server.core.types.jobs import DependsOn, Options, Unique
from cqueue.server.core.types.tag_hashes import hash_of
from cqueue.server.web.schemas.fields import time_text
from tests.server.archive.histories import DAY_MS, job, lease_of, leave_a_gap, replace_cluster, restored

pytestmark = pytest.mark.slow

HOURLY = ops.ScheduleSettings(ops.Rule(every_ms=3_600_000), ops.NewJob("A", b"1"))


@pytest.fixture
def items_after(archived, tmp_path):
    """A function that restores a moment, and returns the checklist without the lines that each checklist has."""

    def restore(moment, *options):
        archived.catch_up()
        return items_in(restored(archived, tmp_path / "new", "--until", moment, *options)[1], tmp_path)

    return restore


def items_in(messages, tmp_path):
    text = re.sub(r"\d{4}-\S+Z", "…", messages.replace(str(tmp_path), ""))
    return text[text.index("Checklist") : text.rindex("- Unknown")].splitlines()[1:]


def conclude(*ids):
    return ops.Conclude([ops.Conclusion(each) for each in ids])


def test_jobs_that_had_ended_or_have_not_changed_need_no_item(archived, items_after):
    archived.do(job(1), job(2, expires_in_ms=36_500 * DAY_MS), ops.Cancel([1]), ops.SetQueue("mail", paused=True))
    before = archived.do(ops.SetSchedule("s", HOURLY), ops.ChangeSchedule("s", "pause"))
    archived.do(ops.Purge([1]), job(3, "replies.transient"))
    assert items_after(before) == []


def test_a_later_pause_of_a_key_can_be_repeated(archived, items_after, wording):
    before = archived.do(ops.SetQueue("mail", key_change=ops.KeyChange("ada", paused=True)))
    archived.do(ops.SetQueue("mail", key_change=ops.KeyChange("bob", paused=True)))
    assert items_after(before) == wording


def test_resumes_are_undone_settings(archived, items_after, wording):
    archived.do(ops.SetQueue("mail", paused=True), ops.SetSchedule("s", HOURLY))
    before = archived.do(ops.ChangeSchedule("s", "pause"))
    archived.do(ops.SetQueue("mail", paused=False), ops.ChangeSchedule("s", "resume"))
    assert items_after(before) == wording


def test_a_schedule_may_repeat_its_runs_if_the_restore_does_not_pause(archived, items_after, wording):
    def every_five_seconds(**options):
        return ops.ScheduleSettings(ops.Rule(every_ms=5_000), job(1, **options).jobs[0])

    archived.do(ops.SetSchedule("s", every_five_seconds(tags={"schedule": "s"})))
    before = archived.do(ops.SetSchedule("untagged", every_five_seconds()))
    archived.wait(6.0)
    ids = [each.id for each in archived.replica.machine.state.jobs]
    archived.do(ops.Dequeue(len(ids)), conclude(*ids))
    assert items_after(before) == wording


def test_what_became_of_each_job_that_was_running(archived, items_after, wording):
    """Job 1 still runs, job 2 was purged after its success, and job 3 was released only in a later attempt."""
    archived.do(job(1), job(2), job(3, max_attempts=1), job(4, max_attempts=1))
    before = archived.do(ops.Dequeue(4))
    archived.do(ops.AnswerStep([1], "ok", b"1"), conclude(2, 4), ops.Purge([2]))
    archived.do(ops.Fail([ops.FailedAttempt(3)]), ops.Redrive([3]), ops.Dequeue(1), ops.Release([ops.Held(3)]))
    assert items_after(before) == wording


def test_no_purge_is_advised_for_a_job_whose_parent_or_next_job_needs_it(archived, items_after, wording):
    """Job 4 is a child, and job 2 has added a next job. The dependent of job 3 was cancelled before the moment."""
    archived.do(job(1), ops.Dequeue(1), job(2), job(3))
    lease = lease_of(archived, 1)
    child = ops.Spawning(*lease, [ops.NewJob("B", b"4")], "g", held=ops.Held(*lease, DAY_MS, "g"))
    before = archived.do(ops.Spawn([child]), job(5, depends_on=DependsOn((3,))), ops.Cancel([5]))
    archived.do(ops.Dequeue(3))
    lease = lease_of(archived, 2)
    archived.do(ops.Spawn([ops.Spawning(*lease, [ops.NewJob("B", b"6")], conclusion=ops.Conclusion(*lease))]))
    archived.do(conclude(3, 4))
    assert items_after(before) == wording


def test_the_cleanup_of_a_dropped_job_undoes_no_restored_job(archived, items_after, wording):
    before = archived.do(ops.SetQueue("default"))
    archived.do(job(1, max_attempts=1, on_failure="undo"), ops.Dequeue(1), ops.Fail([ops.FailedAttempt(1)]))
    archived.do(ops.Dequeue(1), conclude(2))
    assert items_after(before) == wording


def test_erased_jobs_are_named_only_for_their_erasure(archived, items_after, wording):
    """Job 1 runs, job 2 expires soon, and the dropped job 3 has an answer."""
    before = archived.do(job(1), ops.Dequeue(1), job(2, expires_in_ms=60_000))
    archived.do(job(3), ops.AnswerStep([3], "ok", b"1"))
    archived.catch_up()
    archived.do(ops.Erase([1, 2, 3]))
    assert items_after(before) == wording


def test_a_job_with_the_next_job_of_another_customer_is_not_erased_by_its_id(archived, items_after, wording):
    archived.do(job(1, tags={"customer": "ann"}), ops.Dequeue(1))
    other = ops.NewJob("B", b"2", options=Options(tags={"customer": "bob"}))
    before = archived.do(ops.Spawn([ops.Spawning(*lease_of(archived, 1), [other])]))
    archived.do(ops.Erase([1], (("customer", hash_of("ann")),)))
    assert items_after(before) == wording


def test_a_changed_answer_is_repeated_as_a_replacement(archived, items_after):
    before = archived.do(job(1), ops.AnswerStep([1], "ok", b"1"))
    archived.do(ops.AnswerStep([1], "ok", b"2", replace=True))
    assert [line.split() for line in items_after(before)[1:]] == [["cqueue", "answer", "--replace", "1", "ok", "2"]]


def test_messages_by_key_are_repeated_with_their_names_and_ids(archived, items_after):
    before = archived.do(job(1, unique=Unique("ann")))
    archived.do(*[ops.SendMessage("default", "ann", "say", b"7", each) for each in "ab"])
    assert [line.strip() for line in items_after(before)[1:]] == [
        f"cqueue answer --message-id={it} 1 say 7" for it in "ab"
    ]


def renew(archived, job_id):
    archived.do(ops.Dequeue(1))
    lease = lease_of(archived, job_id)
    successor = ops.NewJob("A", b"1", options=Options(unique=Unique("ann")))
    archived.do(ops.Spawn([ops.Spawning(*lease, [successor], conclusion=ops.Conclusion(*lease))]))


def say(archived, value):
    return archived.do(ops.SendMessage("default", "ann", "say", b"%d" % value, f"m{value}"))


def messages_in(items):
    return [line.strip() for line in items if "say" in line]


def test_each_later_message_of_dropped_successors_counts_once_for_the_restored_job(archived, items_after, wording):
    archived.do(job(1, unique=Unique("ann")))
    before = say(archived, 6)
    for job_id, value in ((1, 7), (2, 8)):
        say(archived, value)
        renew(archived, job_id)
    say(archived, 9)
    assert messages_in(items_after(before)) == wording


def test_the_message_of_an_erased_successor_is_not_printed(archived, items_after):
    before = archived.do(job(1, unique=Unique("ann")))
    renew(archived, 1)
    say(archived, 7)
    archived.do(ops.Erase([2]))
    assert messages_in(items_after(before)) == []


def test_a_job_that_was_enqueued_anew_with_the_key_keeps_its_messages(archived, items_after):
    before = archived.do(job(1, unique=Unique("ann")))
    archived.do(ops.Cancel([1]))
    archived.do(job(2, unique=Unique("ann")))
    say(archived, 7)
    assert messages_in(items_after(before)) == ["for job 2: cqueue answer --message-id=m7 NEW_ID say 7"]


def test_the_state_after_a_gap_shows_what_happened_in_it(archived, items_after, wording):
    archived.do(job(1), job(2))
    before = time_text(archived.replica.machine.now_ms)
    archived.catch_up()
    leave_a_gap(archived, ops.Cancel([1]), ops.AnswerStep([2], "ok", b"1"), job(3))
    assert items_after(before) == wording


@pytest.mark.parametrize("has_ended", [False, True])
def test_the_jobs_of_a_cluster_that_started_empty_are_counted_apart(archived, tmp_path, has_ended, wording):
    archived.do(job(1), job(2), job(3))
    before = time_text(archived.replica.machine.now_ms)
    archived.catch_up()
    replace_cluster(archived, 1, ops.AnswerStep([1], "ok", b"1"), *[ops.Cancel([1])] * has_ended)
    assert items_in(restored(archived, tmp_path / "new", "--until", before)[1], tmp_path) == wording


def test_a_later_snapshot_that_cannot_be_read_is_named(archived, tmp_path, monkeypatch):
    def first_state(chain):
        if chain.number > 1:
            raise UnreadableSnapshot("of a later version")
        return moments.first_state(chain)

    archived.do(job(1))
    before = time_text(archived.replica.machine.now_ms)
    archived.catch_up()
    replace_cluster(archived, RESTORE_SKIPS)
    monkeypatch.setattr(checklist, "first_state", first_state)
    _first, later = Folder(archived.path).snapshots.values()
    assert later.name in restored(archived, tmp_path / "new", "--until", before)[1]


def test_more_ids_than_a_command_takes_are_listed_as_ranges():
    assert losses.as_arguments(range(1, 1_002)).endswith("(1-1001)")


def test_no_command_repeats_an_answer_after_which_the_job_has_worked(archived, items_after, wording):
    before = archived.do(job(1), job(2))
    archived.do(ops.AnswerStep([1, 2], "paid", b"1"), ops.Dequeue(1))
    archived.do(ops.Progress([ops.Report(*lease_of(archived, 1), steps=[("ship", b"1")])]))
    assert items_after(before) == wording


def test_no_command_repeats_an_answer_after_which_the_job_has_started_children(archived, items_after):
    before = archived.do(job(1))
    archived.do(ops.AnswerStep([1], "paid", b"1"), ops.Dequeue(1))
    archived.do(ops.Spawn([ops.Spawning(*lease_of(archived, 1), [ops.NewJob("B", b"2")], "pick")]))
    [item] = [item for item in items_after(before) if "paid" in item]
    assert "'pick'" in item
    assert "cqueue" not in item


def test_the_answer_of_a_finished_child_is_listed_if_its_parent_starts_it_anew(archived, items_after):
    before = archived.do(job(1), ops.Dequeue(1))
    archived.do(ops.Spawn([ops.Spawning(*lease_of(archived, 1), [ops.NewJob("B", b"2")], "approve")]))
    archived.do(ops.AnswerStep([2], "ok", b"true"), ops.Dequeue(1), ops.Conclude([ops.Conclusion(2)]))
    [item] = [item for item in items_after(before) if "'ok'" in item]
    assert {"1", "true"} <= set(item.split())


def test_only_jobs_whose_cleanup_has_succeeded_count_as_undone_and_the_newest_comes_first(archived, items_after):
    before = archived.do(*[job(number, max_attempts=1, on_failure="undo") for number in (1, 2, 3)])
    archived.do(ops.Dequeue(3), ops.Fail([ops.FailedAttempt(number) for number in (1, 2, 3)]))
    archived.do(ops.Dequeue(3), ops.Conclude([ops.Conclusion(4), ops.Conclusion(5)]))
    text = "\n".join(items_after(before))
    assert "undone: 2 jobs (2 1)" in text
    assert "Decide: 1 job (3)" in text
