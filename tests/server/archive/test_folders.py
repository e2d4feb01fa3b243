"""The archiver writes a folder, from which moments are restored and jobs are exported."""

import json

import pytest

from cqueue.errors import Unusable
from cqueue.server.archive import archiver, moments, sources
from cqueue.server.archive.folder import MAGIC, Folder
from cqueue.server.core.types import operations as ops
from cqueue.server.core.types.jobs import GroupKeys, Options, Unique
from cqueue.server.replica import log_readers
from cqueue.server.web.schemas.enqueue import operation_of
from cqueue.server.web.schemas.fields import time_text
from tests.server.archive.conftest import Archived, command, lines, machine_in
from tests.server.archive.histories import job, leave_a_gap, replace_cluster
from tests.server.replica.simulated import ENQUEUE, replicas
from tools.simulation import runner

pytestmark = pytest.mark.slow


def rebuilt(archived, **until):
    """The state at a moment, and the warnings."""
    warnings = []
    return moments.rebuild(Folder(archived.path), moments.Until(**until), warnings.append), warnings


def spans(archived):
    return lines(archived.path, "--json")[0]["restorable"]


def fill_three_logs(archived):
    """Returns the last index of each log."""
    ends = []
    for _ in range(3):
        ends.append(archived.do(ENQUEUE, ENQUEUE))
        archived.catch_up()
        archived.stop()
    return ends


def test_every_moment_is_restored_by_index_and_by_time_although_the_node_has_compacted(archived):
    states = {}
    for _ in range(60):
        index = archived.do(ENQUEUE)
        states[index, archived.replica.machine.now_ms] = archived.replica.machine.snapshot()
    archived.wait(2.0)
    assert archived.cluster.nodes[archived.node].disk.snapshot is not None
    archived.catch_up()

    assert len(spans(archived)) == 1
    for (index, time_ms), state in list(states.items())[::10]:
        assert rebuilt(archived, log_index=index)[0].machine.snapshot() == state
        assert rebuilt(archived, time_ms=time_ms)[0].machine.snapshot() == state


def test_an_archiver_that_was_away_too_long_records_a_gap_in_which_no_moment_is_restored(archived):
    lost = archived.do(ENQUEUE)
    archived.do(*[ops.Enqueue([ops.NewJob("A", b"1" * 1_000)])] * 20)
    archived.wait(2.0)
    archived.catch_up()

    assert len(spans(archived)) == 2
    assert len(rebuilt(archived)[0].machine.state.jobs) == 21
    with pytest.raises(Unusable):
        rebuilt(archived, log_index=lost)


def test_a_restart_of_the_node_is_no_gap_but_another_log_with_the_same_indexes_is(archived):
    archived.do(ENQUEUE)
    archived.cluster.crash(archived.node, wipe=False)
    archived.cluster.start(archived.node)
    archived.wait_ready()
    archived.catch_up()
    assert len(spans(archived)) == 1

    archived.stop()
    other = Archived(archived.path)  # the same seed gives the same origin and terms
    other.do(*[ops.SetQueue("other")] * 5)
    other.catch_up()
    other.stop()
    assert len(spans(archived)) == 2
    assert not rebuilt(archived)[0].machine.state.jobs


@pytest.mark.parametrize("fault", ["missing", "half", "changed"])
def test_a_faulty_log_is_named_and_the_folder_restores_up_to_it(archived, fault):
    ends = fill_three_logs(archived)
    path = Folder(archived.path).logs[2]
    data = path.read_bytes()
    path.write_bytes(data[:-20] if fault == "half" else data[:-20] + bytes([data[-20] ^ 1]) + data[-19:])
    if fault == "missing":
        path.unlink()

    moment, (warning,) = rebuilt(archived)
    assert (moment.index, path.name in warning) == (ends[0], True)
    for arguments in (["restore", "--until", ends[2], "--data-dir", "unused"], ["inspect"], ["inspect", "--finished"]):
        with pytest.raises(Unusable, match=path.name):
            command(*arguments, archived.path)

    archived.catch_up()
    assert rebuilt(archived)[0].index == ends[2]


def test_a_long_replay_causes_a_snapshot_and_an_older_one_replaces_it_if_it_is_damaged(archived, monkeypatch):
    monkeypatch.setattr(archiver, "REPLAY_S_MAX", 1.0)
    archived.do(ENQUEUE)
    archived.cluster.nodes[archived.node].consensus.applying_s += 2.0
    archived.catch_up()
    last = archived.do(ENQUEUE)
    archived.catch_up()
    assert (archived.names(), len(spans(archived))) == (["1.log", "1.snapshot", "2.open", "2.snapshot"], 1)

    Folder(archived.path).snapshots[2].write_bytes(b"")
    moment, warnings = rebuilt(archived)
    assert (moment.index, len(warnings)) == (last, 1)


@pytest.mark.parametrize(("is_damaged", "first"), [(False, "2.log"), (True, "1.log")])
def test_old_files_are_deleted_only_if_the_chain_after_them_is_intact(archived, is_damaged, first):
    archived.archiver._keep_ms = 2_000
    for turn in range(2):
        archived.wait(3.0)
        archived.do(ENQUEUE)
        archived.catch_up()
        if is_damaged and not turn:
            snapshot = Folder(archived.path).snapshots[2]
            snapshot.write_bytes(snapshot.read_bytes()[:-20])
        archived.archiver._clock.skew_ms = 3_600_000
    assert archived.names()[0] == first


def test_a_second_archiver_is_refused(archived):
    with pytest.raises(Unusable):
        archiver.Archiver(archived.path, None, None, None, None)


@pytest.mark.parametrize("archived", [3], indirect=True)
def test_every_member_reports_an_archiver_that_has_stopped(archived, monkeypatch):
    def codes():
        return [[each.code for each in replica.status().findings] for replica in replicas(archived.cluster)]

    monkeypatch.setattr(log_readers, "LATE_MS", 3_000)
    assert codes() == [[]] * 3
    archived.wait(4.0)
    assert codes() == [["archiver_stopped"]] * 3
    archived.catch_up()
    archived.wait(1.1)
    assert codes() == [["archiver_behind"]] * 3
    archived.catch_up()
    archived.wait(1.1)
    assert codes() == [[]] * 3


def test_a_paused_restore_pushes_nothing_runs_no_schedule_and_leaves_the_folder_unchanged(archived, tmp_path):
    schedule = ops.ScheduleSettings(ops.Rule(every_ms=60_000), ops.NewJob("A", b"1"))
    archived.do(ops.SetQueue("hooks", push_url="http://localhost/"), ops.SetSchedule("s", schedule), ENQUEUE)
    archived.catch_up()
    before = {path: path.read_bytes() for path in archived.path.iterdir()}

    command("restore", archived.path, "--data-dir", tmp_path / "new", "--paused")

    state = machine_in(tmp_path / "new").state
    assert (state.queues["hooks"].settings.paused, state.schedules.get("s").paused, len(state.jobs)) == (True, True, 1)
    assert {path: path.read_bytes() for path in archived.path.iterdir()} == before


def test_the_export_has_each_finished_job_once_with_its_last_end_although_retention_has_deleted_it(archived):
    archived.do(ops.SetQueue("default", retention_jobs=2), *[ENQUEUE] * 6, ops.Dequeue(6))
    archived.do(ops.Fail([ops.FailedAttempt(1, retryable=False)]), ops.Redrive([1]), ops.Dequeue(1))
    archived.do(*[ops.Conclude([ops.Conclusion(each, result=b"[\n%d]" % each)]) for each in (1, 2, 3, 4)])
    archived.do(ops.Fail([ops.FailedAttempt(each, retryable=False) for each in (5, 6)]), ops.Redrive([6]))
    archived.catch_up()

    jobs = lines(archived.path, "--finished")
    assert archived.replica.machine.state.jobs.get(1) is None
    assert [(job["id"], job.get("result")) for job in jobs] == [(1, [1]), (2, [2]), (3, [3]), (4, [4]), (5, None)]
    period = "--from", jobs[1]["finished_at"], "--until", jobs[2]["finished_at"]
    assert [job["id"] for job in lines(archived.path, "--finished", *period)] == [2, 3]


@pytest.mark.parametrize("words", [("--type", "B"), ("--tag", "to:eve"), ("--queue", "mail"), ("--status", "DEAD")])
def test_the_export_has_only_the_jobs_that_match_its_filter(archived, words):
    chosen = ops.NewJob("B", b"2", "mail", Options(tags={"to": "eve"}))
    archived.do(ENQUEUE, ops.Cancel([1]), ops.Enqueue([chosen]), ops.Dequeue(1, queues=("mail",)))
    archived.do(ops.Fail([ops.FailedAttempt(2, retryable=False)]))
    archived.catch_up()
    assert [job["id"] for job in lines(archived.path, "--finished", *words)] == [2]


def test_the_export_has_a_job_that_was_deleted_as_it_ended_and_failed_jobs_come_last(archived):
    archived.do(ops.SetQueue("default", retention_jobs=0), ENQUEUE, ENQUEUE, ops.Dequeue(2))
    archived.do(ops.Fail([ops.FailedAttempt(1, retryable=False)]), ops.Conclude([ops.Conclusion(2)]))
    archived.catch_up()
    assert [job["id"] for job in lines(archived.path, "--finished")] == [2, 1]


def test_the_export_warns_of_a_gap_only_within_its_period(archived):
    archived.do(job(1), job(2), ops.Cancel([1]))
    before = time_text(archived.replica.machine.now_ms)
    archived.catch_up()
    leave_a_gap(archived, ops.Cancel([2]))
    for period, ids, warnings in (((), [1, 2], 1), (("--until", before), [1], 0)):
        assert [each["id"] for each in lines(archived.path, "--finished", *period)] == ids
        assert command("inspect", archived.path, "--finished", *period).stderr.count("warning") == warnings


def test_a_folder_without_a_backup_has_no_export_and_no_end(tmp_path):
    with pytest.raises(Unusable, match=tmp_path.name):
        command("inspect", tmp_path, "--finished")
    with pytest.raises(Unusable, match=tmp_path.name):
        sources.ends_of(tmp_path, pytest.fail)


def test_a_gap_does_not_end_a_history_but_another_cluster_does(archived):
    leave_a_gap(archived, ENQUEUE)
    assert [end.is_last for end in sources.ends_of(archived.path, pytest.fail)] == [True]
    replace_cluster(archived)
    assert [end.is_last for end in sources.ends_of(archived.path, pytest.fail)] == [False, True]


def snapshot_between_two_logs(archived):
    """Returns the last index, and the folder, whose second snapshot continues the chain of the first."""
    archived.do(ENQUEUE)
    archived.archiver._replay_s = archiver.REPLAY_S_MAX + 1
    archived.catch_up()
    last = archived.do(ENQUEUE)
    archived.catch_up()
    archived.stop()
    return last, Folder(archived.path)


def test_a_damaged_snapshot_within_a_chain_is_a_problem_although_no_moment_is_lost(archived):
    last, folder = snapshot_between_two_logs(archived)
    folder.snapshots[2].write_bytes(folder.snapshots[2].read_bytes()[:-20])
    [span], [problem] = moments.spans(folder)
    assert (span.last_index, folder.snapshots[2].name in problem) == (last, True)


@pytest.mark.parametrize("kind", ["log", "snapshot"])
def test_after_a_damaged_file_the_next_snapshot_begins_a_period_and_each_reader_names_the_file(archived, kind, wording):
    last, folder = snapshot_between_two_logs(archived)
    path = folder.file(1, kind)
    path.write_bytes(b"noise" * 20)
    found, problems = moments.spans(folder)
    assert (found[-1].last_index, found[-1].cause) == (last, wording)
    warnings = []
    sources.ends_of(archived.path, warnings.append)
    assert (warnings, [path.name in each for each in problems]) == (problems, [True])


def test_a_damaged_log_beside_a_snapshot_does_not_hide_that_snapshot(archived):
    _, folder = snapshot_between_two_logs(archived)
    folder.logs[2].write_bytes(b"noise" * 20)
    assert len(moments.spans(folder)[0]) == 2


def test_a_file_of_a_later_version_is_not_read(archived):
    path = Folder(archived.path).snapshots[1]
    path.write_bytes(path.read_bytes().replace(MAGIC, b"cqarch2\n"))
    assert moments.spans(Folder(archived.path))[0] == []


def test_a_moment_in_a_gap_is_refused_but_the_index_before_the_gap_is_restored(archived):
    index = archived.do(ENQUEUE)
    archived.catch_up()
    archived.stop()
    archived.wait(5.0)
    in_gap_ms = archived.replica.machine.now_ms + 3_000
    leave_a_gap(archived, ENQUEUE)
    assert rebuilt(archived, log_index=index)[0].index == index
    with pytest.raises(Unusable, match="gap"):
        rebuilt(archived, time_ms=in_gap_ms)


def test_purged_jobs_are_written_with_their_options_and_jobs_with_steps_only_on_request(archived):
    options = Options(7, max_attempts=3, unique=Unique("k"), tags={"to": "eve"}, group_keys=GroupKeys("f"), cost=2)
    mail = ops.NewJob("A", b'{"n":1}', "mail", options)
    before = archived.do(ops.Enqueue([mail, ops.NewJob("A", b"2", "mail")]), ENQUEUE, ops.AnswerStep([2], "ok", b"1"))
    archived.do(ops.Purge([1, 2]))
    archived.catch_up()

    (line,) = lines(archived.path, "--at", before, "--queue", "mail")
    assert operation_of(json.dumps(line, separators=(",", ":")).encode())[0].jobs == [mail]
    assert len(lines(archived.path, "--at", before, "--id", 2)) == 1


@pytest.mark.parametrize(
    "arguments",
    [
        ("backup", "x", "--keep", "30d"),
        ("backup", "x", "--follow", "--keep", "30"),
        ("backup", "x", "--data-dir", "d"),
        ("inspect", ".", "--at", "2026-12-29T06:00"),
        ("inspect", ".", "--queue", "mail"),
        ("inspect", ".", "--from", "2026-12-29"),
        ("inspect", ".", "--restored-after", "2026-12-29"),
        ("restore", "x", "--data-dir", "d", "--until", "5"),
    ],
)
def test_wrong_usage_is_refused(arguments):
    assert command(*arguments).exit_code == 2


def test_restores_equal_the_state_of_the_members_under_all_faults():
    assert runner.run(2, seconds=7, with_archiver=True).violations == []
