"""`multiprocessing` imports a script again in each process that it does not fork."""

import sys

import pytest

from tests.harness.processes import START_S

SCRIPT = """
from concurrent.futures import ProcessPoolExecutor
from multiprocessing import get_context
from cqueue import App, Client, Worker

worker = Worker()
warm = App().task(name="warm", queue="other")(lambda: None)

@worker.job("square")
def square(job, context):
    with ProcessPoolExecutor(1, get_context("{method}")) as pool:
        return pool.submit(pow, 3, 2).result()

{start}
"""


def run_script(q, start_command, folder, start, method="forkserver"):
    (folder / "script.py").write_text(SCRIPT.format(start=start, method=method))
    added = q.enqueue(type="square", max_attempts=1)
    command = start_command([sys.executable, str(folder / "script.py")], {"CQUEUE_NODE": q.address})
    return q.wait(added.id, START_S), command.log


def test_a_script_without_a_guard_starts_no_second_worker(q, start_command, tmp_path):
    job, log = run_script(q, start_command, tmp_path, "worker.run()")
    assert job.status == "DEAD"
    assert "which would start another worker" in log


@pytest.mark.parametrize("method", ["forkserver", "spawn"])
@pytest.mark.parametrize("start", ['if __name__ == "__main__": worker.run()', "worker.run(until_empty=True)"])
def test_a_script_with_a_guard_or_until_empty_can_use_a_process_pool(q, start_command, tmp_path, start, method):
    job, _ = run_script(q, start_command, tmp_path, start, method)
    assert job.result == 9


GUARDED = '\nif __name__ == "__main__": worker.run()'


@pytest.mark.parametrize("enqueue", ["warm.enqueue()", 'Client().enqueue(queue="other")'])
def test_a_script_without_a_guard_does_not_enqueue_again(q, start_command, tmp_path, enqueue):
    job, log = run_script(q, start_command, tmp_path, enqueue + GUARDED)
    assert (job.status, q.count_jobs(queue="other")) == ("DEAD", 1)
    assert "which would enqueue its jobs again" in log


def test_calls_with_keys_and_other_modules_may_enqueue_at_each_import(q, start_command, tmp_path):
    (tmp_path / "other.py").write_text('import cqueue; cqueue.Client().enqueue(queue="other")')
    calls = 'warm.using(unique_key="a").enqueue(); Client().enqueue(queue="other", key="b"); import other'
    job, _ = run_script(q, start_command, tmp_path, calls + GUARDED)
    assert job.result == 9
