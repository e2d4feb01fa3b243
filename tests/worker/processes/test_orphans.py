"""As the first process of a container, `cqueue worker` reaps orphans, and leaves handlers their exit codes."""

import pytest

from tests.harness.processes import CQUEUE
from tests.worker.running import END_S, eventually

CONTAINER = ["unshare", "--pid", "--fork", "--mount-proc", "--kill-child"]
TASKS = """
import os, subprocess
from cqueue import App

app = App()

@app.task
def convert() -> list[int]:
    done = subprocess.run("sleep 0.1 >/dev/null & echo $!; exit 3", shell=True, stdout=subprocess.PIPE)
    return [done.returncode, int(done.stdout)]

@app.task
def exists(pid: int) -> bool:
    return os.path.exists(f"/proc/{pid}")
"""


@pytest.mark.root
@pytest.mark.parametrize("flags", [[], ["--no-fork"], ["--preload", "--processes", "2"], ["--reload"]], ids=str)
def test_an_orphan_leaves_no_zombie(q, start_command, tmp_path, flags):
    (tmp_path / "office.py").write_text(TASKS)
    command = ["env", "-C", str(tmp_path), *CONTAINER, *CQUEUE, "worker", "office:app", "--node", q.address, *flags]
    container = start_command(command)
    code, orphan = q.result(q.enqueue({}, type="convert"), END_S)
    assert code == 3
    eventually(lambda: not q.result(q.enqueue({"pid": orphan}, type="exists"), END_S))
    container.close()
