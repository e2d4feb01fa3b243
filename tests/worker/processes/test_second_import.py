"""`multiprocessing` imports a script again in each process that it does not fork."""

import sys

from tests.harness.processes import START_S

SCRIPT = """
from concurrent.futures import ProcessPoolExecutor
from cqueue import Worker

worker = Worker()

@worker.job("square")
def square(job, context):
    with ProcessPoolExecutor(1) as pool:
        return pool.submit(pow, 3, 2).result()

{guard}worker.run(until_empty=True)
"""


def run_script(q, start_command, folder, guard):
    (folder / "script.py").write_text(SCRIPT.format(guard=guard))
    added = q.enqueue(type="square", max_attempts=1)
    command = start_command([sys.executable, str(folder / "script.py")], {"CQUEUE_NODE": q.address})
    assert command.wait(START_S) == 0, command.log
    return q.get(added.id), command.log


def test_a_script_without_a_guard_starts_no_second_worker(q, start_command, tmp_path):
    job, log = run_script(q, start_command, tmp_path, "")
    assert job.status == "DEAD"
    assert "which would start another worker" in log


def test_a_script_with_a_guard_can_use_a_process_pool(q, start_command, tmp_path):
    job, _ = run_script(q, start_command, tmp_path, 'if __name__ == "__main__": ')
    assert job.result == 9
