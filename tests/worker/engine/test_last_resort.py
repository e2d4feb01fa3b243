"""A library that computes for ever is interrupted in the end, and one that waits is not."""

import shutil
import sys
import threading
from pathlib import Path

from cqueue import Worker
from tests.worker.engine.installed import installed
from tests.worker.running import eventually, running

PROGRAM = """
import library, multiprocessing, os, pathlib, time
from cqueue import App, Cancelled

app = App()
processes = multiprocessing.get_context("forkserver")

@app.task
def endless() -> None:
    try:
        library.parse_for_ever(pathlib.Path("begun").touch)
    except Cancelled:
        pathlib.Path("caught").touch()
        raise

@app.task
def neighbour() -> str:
    return library.parse()

@app.task
def convert(name: str, seconds: int) -> None:
    process = processes.Process(target=time.sleep, args=[seconds])
    process.start()
    process.join(None if seconds == 0 else 0)
    os.symlink(f"/proc/{process.pid}/cwd", name)
    while True:
        time.sleep(0.01)
"""


def start_worker(start_command, q, folder, *options):
    (folder / "site-packages").mkdir()
    shutil.copy(Path(__file__).with_name("library.py"), folder / "site-packages")
    (folder / "parsing.py").write_text(PROGRAM)
    command = ["env", "-C", str(folder), sys.executable, "-m", "cqueue", "worker", "parsing:app", *options]
    return start_command(command, {"CQUEUE_NODE": q.address, "PYTHONPATH": str(folder / "site-packages")})


def test_a_parser_is_interrupted_and_the_job_that_waits_for_its_lock_is_handed_back(q, start_command, tmp_path):
    endless = q.enqueue(type="endless")
    start_worker(start_command, q, tmp_path, "--grace", "2")
    eventually((tmp_path / "begun").exists)
    neighbour = q.enqueue(type="neighbour")
    eventually(lambda: q.get(neighbour).status == "IN_PROGRESS")
    q.cancel(endless)
    assert (q.result(neighbour), q.get(neighbour).attempt) == ("parsed", 1)
    assert (q.get(endless).status, (tmp_path / "caught").exists()) == ("CANCELLED", True)


def test_a_library_that_waits_is_not_interrupted(q, ready_for_limit, caplog):
    source = "def poll(begun, go, notes):\n    begun.set()\n    while not go.wait(0.1): pass\n    notes.append('whole')"
    polling, go, notes = installed("polling", source), threading.Event(), []
    worker = Worker(q.address, timeout_s=0.05, interrupt=True, cleanup_s=0, grace_s=600)
    worker.job(lambda _job, _context: polling.poll(ready_for_limit, go, notes))
    q.enqueue(max_attempts=1)
    with running(worker):
        eventually(lambda: "handler_hangs" in caplog.text)
        go.set()
    assert notes == ["whole"]


def test_a_process_of_the_fork_server_belongs_to_the_handler_that_has_started_it(q, start_command, tmp_path):
    worker = start_worker(start_command, q, tmp_path, "--grace", "600")
    for name, seconds in (("short", 0), ("long", 600)):
        q.enqueue({"name": name, "seconds": seconds}, type="convert")
        eventually((tmp_path / name).is_symlink)
    q.cancel(1)
    eventually(lambda: q.get(1).status == "CANCELLED")
    assert ((tmp_path / "long").exists(), "handler_hangs" in worker.log) == (True, False)
    q.cancel(2)
    eventually(lambda: q.get(2).status == "CANCELLED")
    assert not (tmp_path / "long").exists()
