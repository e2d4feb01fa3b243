"""Lost jobs come back once and without a needless wait, and a restore says what it does not bring back."""

import re
from types import SimpleNamespace

import pytest

from cqueue.errors import Unusable
from cqueue.server.archive import archiver, moments
from cqueue.server.archive.folder import Folder
from cqueue.server.core.snapshots import RESTORE_SKIPS
from cqueue.server.core.types import operations as ops
from cqueue.server.core.types.jobs import DependsOn, Options
from cqueue.server.web.schemas.fields import time_text
from tests.server.archive.conftest import Archived, command, lines
from tests.server.archive.histories import DAY_MS, job, lease_of, leave_a_gap, named, replace_cluster, restored, written
from tests.server.replica.simulated import ENQUEUE

pytestmark = pytest.mark.slow


def advised(*at, filters=()):
    """The jobs in the first file, and in the file that each warning leads to."""
    advice = re.findall("filters with: (.*)", command("inspect", *at, *filters).stderr)
    return [written(*at, *options) for options in (filters, *map(str.split, advice))]


def test_a_new_job_keeps_a_requested_delay_but_no_sleep_backoff_or_parking(archived):
    archived.do(job(1), job(2), job(3), job(4, delay_ms=DAY_MS), ops.Dequeue(3))
    waits = [ops.Held(1, None, DAY_MS, "ok"), ops.Held(2, parked="the code has changed")]
    archived.do(ops.Release(waits), ops.Fail([ops.FailedAttempt(3, retry_in_ms=DAY_MS)]))
    archived.catch_up()
    ids = [f"--id={each}" for each in (1, 2, 3, 4)]
    assert ["run_at" in line for line in lines(archived.path, "--at", "end", *ids)] == [False] * 3 + [True]


def test_a_left_out_child_is_not_written_and_the_named_command_repairs_its_parent(archived, tmp_path):
    archived.do(job(1), ops.Dequeue(1))
    lease = 1, archived.replica.machine.state.jobs[1].lease_token
    children = [ops.NewJob("B", b"2"), ops.NewJob("B", b"3")]
    archived.do(ops.Spawn([ops.Spawning(*lease, children, "g", held=ops.Held(*lease, DAY_MS, "g"))]))
    archived.catch_up()

    exported = command("inspect", archived.path, "--at", "end", "--id", 2)
    machine, messages = restored(archived, tmp_path / "new", "--without-job", 2)
    assert exported.stdout == ""
    for text in (exported.stderr, messages):
        assert re.findall(": (cqueue .*)", text) == ["cqueue redrive 1 --from-step g"]
    machine.repair([ops.Redrive([1], from_step="g")])
    assert (machine.state.jobs[1].status, machine.state.jobs[1].has_steps) == ("QUEUED", False)
    assert advised(archived.path, "--at", "end") == [[]]  # The parent would start its children again.


def test_jobs_that_wait_for_a_left_out_job_do_not_run_before_they_are_redriven(archived, tmp_path):
    archived.do(job(1), job(2, depends_on=DependsOn((1,), "run")), job(3, depends_on=DependsOn((2,), "run")))
    archived.catch_up()

    machine, messages = restored(archived, tmp_path / "new", "--without-job", 1)

    assert [each.status for each in machine.state.jobs] == ["CANCELLED", "CANCELLED"]
    assert "(2 3)" in messages
    machine.repair([ops.Redrive([2, 3])])
    assert [each.status for each in machine.state.jobs] == ["QUEUED", "BLOCKED"]


def test_only_purged_jobs_are_written_and_dead_ones_on_request(archived):
    archived.do(job(1), job(2), job(3), job(4), ops.Dequeue(2))
    before = archived.do(ops.Fail([ops.FailedAttempt(2, retryable=False)]))
    archived.do(job(5), ops.Purge([1, 2, 3, 5]), ops.Conclude([ops.Conclusion(1)]))
    archived.catch_up()

    at = archived.path, "--at", before
    assert (written(*at), named(*at)) == ([3, 5], ["2"])
    assert re.findall(r"(?m)^\d+", command("inspect", *at).stderr) == ["2", "2"]  # healthy, and written
    assert written(*at, "--status", "DEAD") == [2]


def test_dependents_are_named_and_written_only_on_request(archived):
    before = archived.do(job(1), job(2, depends_on=DependsOn((1,))), job(3, "other", depends_on=DependsOn((2,))))
    archived.do(ops.Purge([1, 2]))
    archived.catch_up()

    at = archived.path, "--at", before
    assert advised(*at) == advised(*at, filters=("--queue", "default")) == [[1], [2], [3]]
    messages = command("inspect", *at).stderr
    assert re.findall(r"depend on 1 job \((\d)\)", messages) == ["1", "2"]
    assert re.findall(r"\((\d)\) written", messages) == ["1"]


def test_a_job_whose_dependency_has_concluded_is_left_out(archived):
    archived.do(job(1), job(2, depends_on=DependsOn((1,))), ops.Dequeue(1))
    before = archived.do(ops.Conclude([ops.Conclusion(1)]))
    archived.do(ops.Purge([2]))
    archived.catch_up()
    assert advised(archived.path, "--at", before) == [[], [2]]


def test_a_dead_letter_is_written_only_on_request_and_for_its_source_queue(archived):
    archived.do(ops.SetQueue("default", dead_letter_queue="dead"), job(1), ops.Dequeue(1))
    before = archived.do(ops.Fail([ops.FailedAttempt(1, retryable=False)]))
    archived.do(ops.Purge([1]))
    archived.catch_up()

    at = archived.path, "--at", before
    assert advised(*at, filters=("--queue", "dead")) == [[], [1]]
    assert [line.get("queue", "default") for line in lines(*at, "--id", 1)] == ["default"]


def test_no_job_overtakes_a_left_out_job_with_its_order_key(archived):
    before = archived.do(job(1, order_key="k"), job(2, order_key="k"), job(3), ops.AnswerStep([1], "ok", b"1"))
    archived.do(ops.Purge([1, 2, 3]))
    archived.catch_up()

    at = archived.path, "--at", before
    assert (advised(*at), named(*at)) == ([[3], [1, 2]], ["1-2"])


def test_a_second_restore_skips_the_numbers_of_the_first(archived, tmp_path):
    archived.do(ENQUEUE)
    moment = time_text(archived.replica.machine.now_ms)
    archived.catch_up()
    replace_cluster(archived, RESTORE_SKIPS + 2)

    state = restored(archived, tmp_path / "new", "--until", moment)[0].state
    assert [each.id for each in state.jobs] == [1]
    assert min(state.next_id, state.next_token) > 2 * RESTORE_SKIPS
    assert "warning" not in restored(archived, tmp_path / "new")[1]


def test_after_a_loss_of_all_data_a_restore_needs_a_moment_and_names_the_one_with_the_jobs(archived, tmp_path):
    archived.do(job(1), job(2), job(3))
    archived.catch_up()
    replace_cluster(archived)

    with pytest.raises(Unusable, match="3 unfinished") as refused:
        restored(archived, tmp_path / "new")
    moments_named = re.findall("`--until (.*?)`", refused.value.detail)
    assert [len(restored(archived, tmp_path / "new", "--until", each)[0].state.jobs) for each in moments_named] == [
        3,
        1,
    ]
    assert written(archived.path, "--at", moments_named[0]) == [1, 2, 3]


def test_keep_sets_the_last_state_before_a_loss_aside_and_logs_each_deletion(archived, monkeypatch):
    events = []
    archived.do(job(1), job(2))
    archived.catch_up()
    archived.stop()
    other = Archived(archived.path)
    other.keep_ms = 2_000
    other.do(ops.SetQueue("other"))
    other.catch_up()
    monkeypatch.setattr(archiver, "log", SimpleNamespace(info=lambda event, **_fields: events.append(event)))
    for _ in range(3):
        other.wait(3.0)
        other.do(ENQUEUE)
        other.catch_up()
    other.stop()

    (aside,) = archived.path.glob("before-*")
    assert written(aside, "--at", "end") == [1, 2]
    assert lines(archived.path, "--json")[0]["problems"] == []
    assert (events.count("archive_set_aside"), events.count("archive_deleted")) == (1, 4)


def test_idle_time_is_no_gap_while_the_archiver_runs(archived):
    index = archived.do(ENQUEUE)
    last_ms = archived.replica.machine.now_ms
    archived.catch_up()
    archived.wait(2.0)
    archived.catch_up()
    replace_cluster(archived)

    folder = Folder(archived.path)
    assert moments.rebuild(folder, moments.Until(last_ms + 1_500), pytest.fail).index == index
    with pytest.raises(Unusable, match="gap"):
        moments.rebuild(folder, moments.Until(last_ms + 4_000), pytest.fail)


def test_a_date_without_hyphens_is_refused(archived):
    with pytest.raises(Unusable, match="20261229"):
        command("inspect", archived.path, "--at", "20261229")


def test_a_paused_restore_prints_the_commands_that_resume(archived, tmp_path):
    schedule = ops.ScheduleSettings(ops.Rule(every_ms=60_000), ops.NewJob("A", b"1"))
    archived.do(ops.SetQueue("hooks", push_url="http://localhost/"), ops.SetSchedule("s", schedule), ENQUEUE)
    archived.catch_up()
    messages = restored(archived, tmp_path / "new", "--paused")[1]
    assert re.findall(": (cqueue .*)", messages) == ["cqueue resume hooks", "cqueue schedule resume s"]


def test_a_running_job_is_left_out_and_a_blocked_dependent_is_named(archived):
    before = archived.do(job(1), job(2), ops.Dequeue(1), job(3, depends_on=DependsOn((2,), "block")))
    archived.do(ops.Purge([1, 2], force=True))
    archived.catch_up()
    at = archived.path, "--at", before
    assert (written(*at), named(*at)) == ([2], ["1", "3"])


def test_a_time_after_the_end_of_the_folder_gets_a_warning(archived, tmp_path):
    archived.do(job(1))
    archived.catch_up()
    messages = [restored(archived, tmp_path / until, "--until", until)[1] for until in ("end", "2999-01-01")]
    assert ["warning" in text for text in messages] == [False, True]


def test_transient_jobs_and_the_markers_of_relays_are_no_lost_work(archived):
    markers = [
        ops.NewJob("marker", b"%d" % at, options=Options(tags=tags)) for at, tags in enumerate([{"group": "0"}, {}])
    ]
    before = archived.do(ops.Enqueue(markers), job(3, "replies.transient"))
    archived.do(ops.Purge([1, 2, 3]))
    archived.catch_up()
    assert written(archived.path, "--at", before) == [1]


def test_a_dependent_that_was_redriven_or_cancelled_for_another_reason_is_not_lost(archived):
    archived.do(job(1), job(2, depends_on=DependsOn((1,))), job(3))
    before = archived.do(job(4, depends_on=DependsOn((3,))))
    archived.do(ops.Purge([1]), ops.Redrive([2]), ops.Cancel([3]))
    archived.catch_up()
    assert advised(archived.path, "--at", before) == [[1]]


def test_a_job_that_is_written_without_its_dependency_gets_a_warning(archived, wording):
    before = archived.do(job(1), job(2, depends_on=DependsOn((1,))))
    archived.do(ops.Purge([2]))
    archived.catch_up()
    assert re.findall("warning: (.*)", command("inspect", archived.path, "--at", before, "--id", 2).stderr) == wording


def test_only_the_surviving_dependents_of_a_lost_job_stay_blocked(archived):
    """Job 3 is lost itself, and job 5 waits for a job that is not lost."""
    blocked = [job(number, depends_on=DependsOn((on,), "block")) for number, on in ((2, 1), (3, 1), (5, 4))]
    before = archived.do(job(1), *blocked[:2], job(4), blocked[2])
    archived.do(ops.Purge([3, 1]))
    archived.catch_up()
    assert named(archived.path, "--at", before) == ["3", "2"]


def test_a_concluded_job_is_written_only_by_its_id_or_status(archived):
    before = archived.do(job(1), ops.Dequeue(1), ops.Conclude([ops.Conclusion(1)]))
    archived.do(ops.Purge([1]))
    archived.catch_up()
    at = archived.path, "--at", before
    assert [written(*at, *words) for words in ((), ("--id", 1), ("--status", "CONCLUDED"))] == [[], [1], [1]]


def test_a_dead_letter_holds_back_no_job_with_its_order_key(archived):
    archived.do(ops.SetQueue("default", dead_letter_queue="dead"), job(1, order_key="k"), ops.Dequeue(1))
    before = archived.do(ops.Fail([ops.FailedAttempt(1, retryable=False)]), job(2, "dead", order_key="k"))
    archived.do(ops.Purge([1, 2]))
    archived.catch_up()
    assert advised(archived.path, "--at", before) == [[2], [1]]


def test_a_cleanup_is_written_only_on_request(archived):
    archived.do(job(1, max_attempts=1, on_failure="undo"), ops.Dequeue(1))
    before = archived.do(ops.Fail([ops.FailedAttempt(1)]))
    archived.do(ops.Purge([2], force=True))
    archived.catch_up()
    at = archived.path, "--at", before
    assert (written(*at), named(*at)) == ([], ["2"])


def test_a_purged_next_job_is_written(archived):
    """Only after a gap may its creator run again, and add the job a second time."""
    archived.do(job(1), ops.Dequeue(1))
    before = archived.do(ops.Spawn([ops.Spawning(*lease_of(archived, 1), [ops.NewJob("B", b"2")])]))
    archived.do(ops.Purge([2]))
    archived.catch_up()
    assert written(archived.path, "--at", before) == [2]


@pytest.mark.parametrize(("purged", "repairs"), [([2, 3], 1), ([2, 3, 1], 0)])
def test_a_parent_of_lost_children_is_named_once_unless_it_is_lost_too(archived, purged, repairs):
    archived.do(job(1), ops.Dequeue(1))
    lease, children = lease_of(archived, 1), [ops.NewJob("B", b"2"), ops.NewJob("B", b"3")]
    before = archived.do(ops.Spawn([ops.Spawning(*lease, children, "g", held=ops.Held(*lease, DAY_MS, "g"))]))
    archived.do(ops.Purge(purged, force=True))
    archived.catch_up()
    exported = command("inspect", archived.path, "--at", before)
    assert (exported.stdout, exported.stderr.count("--from-step")) == ("", repairs)


def test_a_child_whose_parent_has_concluded_is_written_by_its_id(archived):
    archived.do(job(1), ops.Dequeue(1))
    lease = lease_of(archived, 1)
    archived.do(ops.Spawn([ops.Spawning(*lease, [ops.NewJob("B", b"2")], "g")]))
    before = archived.do(ops.Conclude([ops.Conclusion(1)]))
    archived.do(ops.Purge([2], force=True))
    archived.catch_up()
    assert written(archived.path, "--at", before, "--id", 2) == [2]


def test_a_job_that_disappears_in_a_gap_is_lost_unless_it_was_erased(archived, wording):
    archived.do(job(1), job(2), job(3))
    before = time_text(archived.replica.machine.now_ms)
    archived.catch_up()
    leave_a_gap(archived, ops.Purge([1]), ops.Erase([2]))
    assert written(archived.path, "--at", before) == [1]
    assert re.findall("warning: (.*)", command("inspect", archived.path, "--at", before).stderr) == wording


def test_a_purged_job_is_not_lost_if_it_was_erased_with_its_creator(archived):
    archived.do(job(1), ops.Dequeue(1))
    news = [ops.NewJob("B", b"2"), ops.NewJob("B", b"3")]
    before = archived.do(ops.Spawn([ops.Spawning(*lease_of(archived, 1), news)]), job(4))
    archived.do(ops.Purge([4]))
    archived.catch_up()
    archived.do(ops.Erase([1]))
    archived.catch_up()
    assert written(archived.path, "--at", before) == [4]


def test_a_postponed_job_keeps_its_delay_unless_it_has_steps(archived):
    archived.do(
        job(1), job(2), ops.Dequeue(2), ops.Release([ops.Held(1), ops.Held(2)]), ops.AnswerStep([2], "ok", b"1")
    )
    archived.do(ops.Update([1, 2], ops.Changes(delay_ms=DAY_MS)))
    archived.catch_up()
    assert ["run_at" in line for line in lines(archived.path, "--at", "end", "--id=1", "--id=2")] == [True, False]


@pytest.mark.parametrize("option", [("--without-job", 9), ("--without-queue", "typo")])
def test_what_a_backup_lacks_cannot_be_left_out(archived, tmp_path, option):
    with pytest.raises(Unusable, match=str(option[1])):
        restored(archived, tmp_path / "new", *option)


def test_a_queue_that_is_left_out_loses_its_settings(archived, tmp_path):
    archived.do(ops.SetQueue("mail", max_attempts=2), job(1, "mail"))
    archived.catch_up()
    assert "mail" not in restored(archived, tmp_path / "new", "--without-queue", "mail")[0].state.queues


@pytest.mark.parametrize("had_jobs", [False, True])
def test_a_restore_of_the_end_warns_of_a_loss_only_if_jobs_were_unfinished(archived, tmp_path, had_jobs):
    archived.do(job(1), job(2), job(3), *[] if had_jobs else [ops.Cancel([1, 2, 3])])
    archived.catch_up()
    replace_cluster(archived)
    assert ("`--until" in restored(archived, tmp_path / "new", "--until", "end")[1]) == had_jobs
