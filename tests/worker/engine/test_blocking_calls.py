"""A stop reaches a handler that waits for a library or a program, and harms no other job."""

import sys

import pytest

from tests.worker.running import END_S, eventually, has_ended


@pytest.fixture
def start(q, start_command, tmp_path):
    command = [sys.executable, "-m", "tests.worker.engine.blocking", q.address, str(tmp_path)]
    yield lambda concurrency, cleanup_s: start_command([*command, str(concurrency)], {"CLEANUP_S": str(cleanup_s)})
    (tmp_path / "go").touch()


@pytest.fixture
def cancel(q, tmp_path):
    def cancel_once_begun(job):
        """Returns the id of the process that does the job's work."""
        pid = int(eventually((tmp_path / "begun").read_text, ignoring=FileNotFoundError))
        q.cancel(job)
        return pid

    return cancel_once_begun


def files_in(folder):
    return {name for name in ("cancelled", "continued") if (folder / name).exists()}


@pytest.mark.parametrize("act", ["short_calls", "sleep", "return_late", "run", "library", "library_in_c", "converter"])
def test_a_process_with_one_job_is_replaced_only_if_a_library_was_interrupted(q, start, cancel, tmp_path, act):
    """The next job is prefetched, and the lifespan fails to close its connection."""
    start(concurrency=1, cleanup_s=600)
    before, job, after = q.enqueue_many([{"type": "pid"}, {"type": act}, {"type": "pid"}])
    cancel(job)
    is_kept = q.result(before, END_S) == q.result(after, END_S)
    assert is_kept == (act in {"short_calls", "sleep", "return_late", "run"})
    assert (q.wait(job, END_S).status, files_in(tmp_path)) == ("CANCELLED", {"cancelled"})


def test_a_process_with_one_job_ends_with_the_thread_of_a_stopped_handler(q, start, cancel):
    start(concurrency=1, cleanup_s=0.5)
    job, after = q.enqueue_many([{"type": "thread"}, {"type": "pid"}])
    pid = cancel(job)
    assert q.wait(job, END_S).status == "CANCELLED"
    assert has_ended(pid)
    assert q.result(after, END_S) != pid


@pytest.mark.parametrize("act", ["run", "run_with_timeout", "captured", "system", "process", "converter"])
def test_a_stop_ends_the_awaited_program_and_no_code_gets_its_result(q, start, cancel, tmp_path, act):
    start(concurrency=2, cleanup_s=0.5)
    neighbour, job = q.enqueue_many([{"type": "neighbour"}, {"type": act}])
    descendant = cancel(job)
    assert q.wait(job, END_S).status == "CANCELLED"
    assert has_ended(descendant)
    assert (files_in(tmp_path), q.get(job).steps, q.get(neighbour).status) == ({"cancelled"}, (), "IN_PROGRESS")


def test_a_stop_spares_the_programs_of_another_session_and_of_a_clean_up(q, start, cancel, tmp_path):
    worker, programs = start(concurrency=3, cleanup_s=0.5), []
    q.enqueue(type="neighbour")
    for act in ("session", "clean_up"):
        programs.append(cancel(q.enqueue(type=act)))
        (tmp_path / "begun").unlink()
    eventually(lambda: "handler_hangs" in worker.log)
    assert not any(map(has_ended, programs))
    assert files_in(tmp_path) == set()
    (tmp_path / "go").touch()
    eventually(lambda: all(map(has_ended, programs)))
