"""The sources of a restore, its checklist, copies of a folder, and what the status says before and after."""

import errno
import os
import re
import shutil
from types import SimpleNamespace

import pytest

from cqueue.cli.nodes.archive import _Nodes
from cqueue.errors import Unavailable, Unusable
from cqueue.server.archive import archiver, folder
from cqueue.server.core import state_machine
from cqueue.server.core.snapshots import RESTORE_SKIPS
from cqueue.server.core.types import operations as ops
from cqueue.server.core.types.jobs import DependsOn, Options
from cqueue.server.core.types.tag_hashes import hash_of
from cqueue.server.replica.log_readers import RETURN_MS
from cqueue.server.web.schemas.fields import time_text
from tests.server.archive.conftest import Archived, command, lines, machine_in
from tests.server.archive.histories import job, lease_of, named, replace_cluster, restored, written
from tests.server.archive.planted_bug import bug
from tests.server.replica.simulated import ENQUEUE, replicas

pytestmark = pytest.mark.slow


def stopped(archived):
    """Stop the node, and return its data directory."""
    archived.cluster.crash(archived.node, wipe=False)
    return archived.cluster.nodes[archived.node].disk.path


def restart(archived):
    for node in archived.cluster.ids:
        archived.cluster.crash(node, wipe=False)
    for node in archived.cluster.ids:
        archived.cluster.start(node)
    archived.wait_ready()


def codes(archived):
    return [[each.code for each in replica.status().findings] for replica in replicas(archived.cluster)]


def test_the_checklist_names_what_happened_after_the_moment(archived, tmp_path, wording):
    archived.do(job(1, max_attempts=1), ops.Dequeue(1), *map(job, range(2, 7)))
    before = archived.do(job(7, expires_in_ms=60_000))
    marker = ops.NewJob("marker", b"[41,42]", "cqueue-relay", Options(tags={"after": "0", "group": "0"}))
    archived.do(ops.Dequeue(1), ops.Conclude([ops.Conclusion(2)]), ops.Cancel([3]), ops.Purge([4]), job(8))
    archived.do(ops.AnswerStep([5, 6, 8], "ok", '{"by":\n"Ann\u00a0O\'Hara"}'.encode()), ops.Enqueue([marker]))
    archived.do(ops.AnswerStep([6], "ok", b'"refused"'), ops.AnswerStep([6], "cents", b"-5"))
    archived.catch_up()
    archived.do(ops.Erase([5]))
    archived.catch_up()

    machine, messages = restored(archived, tmp_path / "new", "--until", before, "--pause-all")
    assert machine.state.paused_ms == machine.now_ms
    assert re.sub(r"\d{4}-\S+Z|(?<=index )\d+", "…", messages.replace(str(tmp_path), "")).splitlines() == wording


@pytest.mark.long
@pytest.mark.parametrize("has_earlier_gap", [False, True])
def test_the_export_of_the_checklist_needs_a_folder_that_includes_the_restore(archived, tmp_path, has_earlier_gap):
    archived.do(job(1))
    before = time_text(archived.replica.machine.now_ms)
    archived.wait(1.0)
    archived.do(ops.Purge([1]), job(2))
    archived.catch_up()
    if has_earlier_gap:
        replace_cluster(archived, RESTORE_SKIPS)
        archived.wait(10.0)
    messages = restored(archived, tmp_path / "new", "--until", before)[1]
    export = re.findall("`cqueue inspect (.*?)`", messages)[-1].split()
    with pytest.raises(Unusable):
        command("inspect", *export)
    replace_cluster(archived, 3 * RESTORE_SKIPS)
    assert 2 in written(*export)


@pytest.mark.parametrize("is_replaced", [False, True])
def test_the_checklist_exports_the_jobs_that_a_restore_drops_from_a_data_directory(archived, tmp_path, is_replaced):
    before = archived.do(job(1), job(2))
    archived.do(job(3), job(4), job(5), ops.Purge([2, 3]), ops.Erase([5]) if is_replaced else ops.Cancel([5]))
    directory = stopped(archived)
    target = directory if is_replaced else tmp_path / "new"
    messages = command("restore", directory, "--until", before, "--data-dir", target, "--force").stderr
    [export] = map(str.split, re.findall("`cqueue inspect (.*?)`", messages))
    assert written(*export) == [3, 4]
    with pytest.raises(Unusable):
        command("inspect", *export[:-1], "2099-01-01")


def test_the_export_writes_no_child_that_its_restored_parent_starts_anew(archived, tmp_path):
    before = archived.do(job(1))
    archived.do(ops.Dequeue(1))
    archived.do(ops.Spawn([ops.Spawning(*lease_of(archived, 1), [ops.NewJob("B", b"2")], "g")]))
    messages = command("restore", stopped(archived), "--until", before, "--data-dir", tmp_path / "new").stderr
    [export] = map(str.split, re.findall("`cqueue inspect (.*?)`", messages))
    assert written(*export, "--id", 2) == []


def test_the_export_names_the_creator_of_a_next_job_instead_of_ready_options(archived, tmp_path):
    before = archived.do(job(1), ops.Dequeue(1))
    archived.do(ops.Spawn([ops.Spawning(*lease_of(archived, 1), [ops.NewJob("B", b"2")])]))
    messages = command("restore", stopped(archived), "--until", before, "--data-dir", tmp_path / "new").stderr
    [export] = map(str.split, re.findall("`cqueue inspect (.*?)`", messages))
    warnings = command("inspect", *export).stderr
    assert "job 1, which may" in warnings
    assert "--id 2" not in warnings


@pytest.mark.long
def test_the_checklist_knows_a_restored_cluster_although_a_later_one_has_higher_ids(archived, tmp_path):
    archived.do(job(1))
    before = time_text(archived.replica.machine.now_ms)
    archived.catch_up()
    for restores in (1, 2):
        replace_cluster(archived, restores * RESTORE_SKIPS)
        archived.wait(10.0)
    messages = restored(archived, tmp_path / "new", "--until", before)[1]
    assert re.findall(r"Dropped: \D+(\d+)", messages) == ["2"]


def test_the_checklist_lists_ids_as_arguments_and_only_the_answers_that_are_still_needed(archived, tmp_path):
    before = archived.do(job(1), job(2), job(3))
    archived.do(ops.Purge([1, 2, 3]), job(4), job(5), ops.AnswerStep([4, 5], "ok", b"true"))
    archived.do(ops.Dequeue(1), ops.Conclude([ops.Conclusion(4)]))
    archived.catch_up()
    messages = restored(archived, tmp_path / "new", "--until", before)[1]
    assert "(1 2 3)" in messages
    assert re.findall(r"(\d+): (cqueue answer.*)", messages) == [("5", "cqueue answer NEW_ID ok true")]


def test_the_export_of_the_checklist_leaves_out_the_purges_after_the_restore(archived, tmp_path):
    archived.do(job(1))
    before = time_text(archived.replica.machine.now_ms)
    archived.wait(1.0)
    archived.do(job(2))
    archived.catch_up()
    messages = restored(archived, tmp_path / "new", "--until", before)[1]
    export = re.findall("`cqueue inspect (.*?)`", messages)[-1].split()
    replace_cluster(archived, RESTORE_SKIPS, ops.Purge([RESTORE_SKIPS]))
    assert written(*export) == [1, 2]
    assert written(*export[:-2]) == [1, 2, None]


def test_the_checklist_names_a_schedule_that_has_run_since(archived, tmp_path):
    schedule = ops.ScheduleSettings(ops.Rule(every_ms=5_000), job(1, tags={"schedule": "s"}).jobs[0])
    before = archived.do(ops.SetSchedule("s", schedule))
    archived.wait(6.0)
    archived.do(ops.Dequeue(1))
    archived.catch_up()
    messages = restored(archived, tmp_path / "new", "--until", before, "--pause-all")[1]
    assert re.findall(r"cqueue schedule (\w+) s", messages) == ["pause", "resume"]


def test_the_checklist_advises_no_purge_of_a_job_that_a_dependent_needs(archived, tmp_path):
    before = archived.do(job(1), job(2), job(3, depends_on=DependsOn((1,))))
    archived.do(ops.Dequeue(2), ops.Conclude([ops.Conclusion(1), ops.Conclusion(2)]))
    archived.catch_up()
    messages = restored(archived, tmp_path / "new", "--until", before)[1]
    assert re.findall(r"\((\d)\).*`cqueue purge ID`", messages) == ["2"]


def test_a_folder_without_snapshots_is_refused(tmp_path, wording):
    with pytest.raises(Unusable) as refused:
        command("restore", tmp_path, "--output", tmp_path / "file")
    assert refused.value.detail.replace(str(tmp_path), "") == wording


def test_the_checklist_erases_no_job_that_was_not_erased(archived, tmp_path):
    archived.do(job(1, tags={"customer": "ann"}), ops.Dequeue(1))
    news = [ops.NewJob("B", b"1", options=Options(tags={"customer": name})) for name in ("ann", "bob")]
    lease = 1, archived.replica.machine.state.jobs[1].lease_token
    before = archived.do(ops.Spawn([ops.Spawning(*lease, news)]))
    archived.do(ops.Erase([1], (("customer", hash_of("ann")),)))
    archived.catch_up()
    messages = restored(archived, tmp_path / "new", "--until", before)[1]
    assert re.findall("(?m)^    (.*)", messages) == ["cqueue erase --yes 2"]


@pytest.mark.parametrize("archived", [1, 3], indirect=True)
def test_inspect_finds_the_newest_source_of_each_history_and_changes_none(archived, tmp_path):
    archived.do(job(1))
    archived.catch_up()
    command("restore", archived.path, "--output", tmp_path / "file")
    archived.do(job(2))
    archived.catch_up()
    archived.do(job(3))
    archived.wait(0.5)
    directory = stopped(archived)
    files = {path: path.read_bytes() for path in directory.rglob("*") if path.is_file()}

    [found] = lines(tmp_path / "file", directory, archived.path, tmp_path / "missing", "--json")
    [history] = found["histories"]
    assert [each["source"] for each in history["sources"]] == list(
        map(str, [directory, archived.path, tmp_path / "file"])
    )
    assert len(found["problems"]) == 1
    command("restore", directory, "--data-dir", tmp_path / "new")
    assert [each.id for each in machine_in(tmp_path / "new").state.jobs] == [1, 2, 3]
    assert {path: path.read_bytes() for path in directory.rglob("*") if path.is_file()} == files
    messages = command("restore", tmp_path / "file", "--data-dir", directory, "--force").stderr
    assert re.findall(r" (\d+) later", messages) == ["2"]


def test_the_entries_after_a_bug_of_a_new_version_are_counted(archived, tmp_path, monkeypatch):
    archived.do(ops.SetQueue("unlucky"), ENQUEUE, ENQUEUE)
    archived.catch_up()
    directory = stopped(archived)
    monkeypatch.setitem(state_machine._HANDLERS, ops.SetQueue, bug)
    texts = [command("backup", tmp_path / "file", "--stale", "--data-dir", directory).stderr]
    for source in (directory, archived.path):
        with pytest.raises(Unusable) as refused:
            command("restore", source, "--output", tmp_path / "file")
        until = refused.value.detail.split()[-1]
        texts += [
            refused.value.detail,
            command("restore", source, "--until", until, "--output", tmp_path / "file").stderr,
        ]
    assert [re.findall(r"(\d+) log \D+(\d+) jobs", text) for text in texts] == [[("3", "2")]] * 5


@pytest.mark.root
def test_a_restore_as_root_gives_its_files_to_the_owner_of_the_directory(archived, tmp_path):
    (directory := tmp_path / "new").mkdir()
    os.chown(directory, 4711, 4712)
    for _ in range(2):
        restored(archived, directory)
    assert {(path.stat().st_uid, path.stat().st_gid) for path in directory.rglob("*")} == {(4711, 4712)}


def test_a_copy_keeps_both_an_old_folder_and_a_new_one_and_prefers_finished_logs(archived, tmp_path, monkeypatch):
    copy = tmp_path / "copy"
    for number in (1, 2):
        shutil.copytree(archived.path, copy, dirs_exist_ok=True)
        archived.do(job(number))
        archived.catch_up()
        archived.stop()
    shutil.copytree(archived.path, copy, dirs_exist_ok=True)
    shutil.rmtree(archived.path)
    monkeypatch.setattr(archiver, "first_number", folder.first_number)
    replace_cluster(archived)
    shutil.copytree(archived.path, copy, dirs_exist_ok=True)

    [found] = lines(copy, "--json")
    old, _ = found["restorable"]
    command("restore", copy, "--until", old["last_time"], "--data-dir", tmp_path / "new")
    assert [each.payload for each in machine_in(tmp_path / "new").state.jobs] == [b"1", b"2"]


def test_an_archiver_deletes_old_files_although_it_cannot_write(archived, monkeypatch):
    def full(*_arguments):
        raise OSError(errno.ENOSPC, "full")

    archived.archiver._replay_s = archiver.REPLAY_S_MAX + 1
    archived.catch_up()
    archived.stop()
    archived.wait(2.0)
    archived.keep_ms = 1_000
    monkeypatch.setattr(archiver.Archiver, "_append", full)
    with pytest.raises(OSError, match="full"):
        archived.catch_up()
    assert archived.names() == ["2.open", "2.snapshot"]


@pytest.mark.long
def test_a_loss_is_not_reported_after_a_restore(archived, tmp_path):
    archived.do(job(1), job(2), job(3))
    archived.catch_up()
    replace_cluster(archived)
    archived.wait(1.0)
    replace_cluster(archived, RESTORE_SKIPS + 4)
    assert "warning" not in restored(archived, tmp_path / "new")[1]


def test_a_purge_is_undone_from_a_moment_before_the_folder(archived):
    archived.do(job(1), job(2), job(3), ops.Purge([1, 3]))
    archived.catch_up()
    assert written(archived.path, "--at", "2001-01-01") == [1, 3]


@pytest.mark.parametrize("archived", [1, 3], indirect=True)
def test_a_stopped_archiver_is_reported_after_a_restart_until_it_is_retired(archived):
    count = len(archived.cluster.ids)
    restart(archived)
    archived.wait(RETURN_MS / 1000 + 1)
    assert codes(archived) == [["archiver_stopped"]] * count
    archived.catch_up()
    archived.wait(1.1)
    assert codes(archived) == [[]] * count

    archived.do(ops.NoteArchiver(is_expected=False))
    archived.wait(2.0)
    restart(archived)
    archived.wait(RETURN_MS / 1000 + 1)
    assert codes(archived) == [[]] * count


@pytest.mark.parametrize("archived", [3], indirect=True)
def test_the_status_says_that_two_empty_members_are_a_lost_majority(archived):
    for node in archived.cluster.ids[1:]:
        archived.cluster.crash(node, wipe=True)
    for node in archived.cluster.ids[1:]:
        archived.cluster.start(node)
    for replica in replicas(archived.cluster):
        replica.member_watch.has_reload_failed = lambda: False  # starts the reports between the members
    archived.wait(6.0)
    assert codes(archived) == [["no_leader", "majority_lost"]] * 3


def test_the_checklist_repeats_later_pauses_and_names_changed_settings(archived, tmp_path):
    schedule = ops.ScheduleSettings(ops.Rule(every_ms=3_600_000), ops.NewJob("A", b"1"))
    before = archived.do(ops.SetSchedule("s", schedule), ops.SetSchedule("t", schedule), ENQUEUE)
    archived.do(ops.ChangeSchedule("s", "pause"), ops.ChangeSchedule("t", "drop"))
    archived.do(ops.SetQueue("mail", paused=True), ops.SetQueue("default", max_attempts=2))
    archived.catch_up()
    messages = restored(archived, tmp_path / "new", "--until", before)[1]
    assert re.findall(r"(?m)^    cqueue (\w+).* (\w+)$", messages) == [("pause", "mail"), ("schedule", "s")]
    assert re.findall(r" (?:queue|schedule) (\w+)[,.]", messages) == ["default", "t"]


def test_the_ids_of_a_cluster_that_started_empty_are_not_taken_for_restored_jobs(archived, tmp_path):
    archived.do(job(1), job(2), job(3), ops.Cancel([2]))
    moment = time_text(archived.replica.machine.now_ms)
    archived.catch_up()
    archived.stop()
    other = Archived(archived.path)
    other.wait(archived.cluster.world.now_s + 5.0)
    other.catch_up()
    other.do(job(11), job(12), ops.AnswerStep([2], "ok", b"1"), ops.Erase([1]))
    other.catch_up()
    other.stop()

    [warning] = re.findall(".*erased.*", command("inspect", archived.path, "--at", moment).stderr)
    assert not re.search(r"jobs? \(", warning + restored(archived, tmp_path / "new", "--until", moment)[1])
    assert written(archived.path, "--finished") == [2]


@pytest.mark.long
def test_an_export_names_a_job_that_was_added_again_after_an_earlier_restore(archived):
    archived.do(ENQUEUE)
    archived.catch_up()
    for restores in (1, 2):
        archived.wait(1.0)
        replace_cluster(archived, restores * RESTORE_SKIPS)
    assert named(archived.path, "--at", "2001-01-01") == [str(RESTORE_SKIPS)]


def test_the_checklist_concludes_only_the_last_attempts_that_have_succeeded(archived, tmp_path):
    before = archived.do(job(1, max_attempts=1), job(2, max_attempts=1), job(3), ops.Dequeue(3))
    archived.do(ops.Conclude([ops.Conclusion(1, result=b"7"), ops.Conclusion(3)]))
    archived.catch_up()
    machine, messages = restored(archived, tmp_path / "new", "--until", before)
    [line] = re.findall("(?m)^    (.*)", messages)
    assert line.split() == ["cqueue", "conclude", f"1:{machine.state.jobs[1].lease_token}", "--result", "7"]


def test_the_archiver_sends_no_read_that_would_wait_to_a_node_without_a_leader():
    paths = []

    def download(path, _seconds):
        paths.append(path)
        raise Unavailable("no leader", code="not_ready")

    with pytest.raises(Unavailable):
        _Nodes([SimpleNamespace(download=download)]).read(5, is_linearizable=True, keeps=True)
    assert [path.rpartition("=")[2] for path in paths] == ["stale"]


def test_the_checklist_tells_half_undone_failed_released_and_successful_jobs_apart(archived, tmp_path):
    archived.do(job(1, max_attempts=1, on_failure="undo"), *[job(number, max_attempts=1) for number in range(2, 7)])
    before = archived.do(ops.Dequeue(4))
    archived.do(ops.Dequeue(2), ops.Fail([ops.FailedAttempt(each) for each in (1, 2, 6)]), ops.Dequeue(1))
    archived.do(ops.Release([ops.Held(3, parked="a bug")]), ops.Conclude([ops.Conclusion(5)]))
    archived.catch_up()
    machine, messages = restored(archived, tmp_path / "new", "--until", before, "--pause-all")
    listed = re.findall(r"(\w+): \d+ jobs? \((.*?)\)", messages)
    assert listed == [("Decide", "1"), ("fail", "2"), ("fail", "4"), ("again", "5"), ("again", "3 6")]
    assert re.findall(r"release (\d+):", messages) == ["3"]
    machine.repair([ops.Release([ops.Held(1), ops.Held(2)]), ops.Purge([1])])
    assert [each.id for each in machine.state.jobs if each.status == "QUEUED"] == [2, 5, 6]


def test_an_index_beyond_the_log_of_a_data_directory_is_refused(archived, tmp_path):
    last = archived.do(job(1))
    with pytest.raises(Unusable, match=f"index {last}"):
        command("restore", stopped(archived), "--until", last + 50, "--output", tmp_path / "file")


def test_an_export_of_lost_jobs_names_the_damaged_log_at_which_it_ends(archived):
    before = archived.do(job(1))
    archived.catch_up()
    archived.stop()
    archived.do(ops.Purge([1]))
    archived.catch_up()
    archived.stop()
    path = folder.Folder(archived.path).logs[2]
    path.write_bytes(b"noise" * 20)
    assert path.name in command("inspect", archived.path, "--at", before).stderr


def test_an_erasure_before_the_moment_needs_no_warning(archived, tmp_path):
    archived.do(job(1), job(2), ops.Erase([1]))
    archived.catch_up()
    before = archived.do(job(3))
    archived.do(job(4))
    archived.catch_up()
    assert "erase" not in command("inspect", archived.path, "--at", before).stderr
    assert "erase" not in restored(archived, tmp_path / "new", "--until", before)[1].replace(str(tmp_path), "")
