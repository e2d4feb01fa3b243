"""A node runs on macOS, and is refused with one sentence on Windows."""

from __future__ import annotations

import signal

from cqueue import Client
from tests.system.running import Machine, eventually, finish, is_listening, on

REMEDY = "WSL"
TEST_QUEUE = """
from cqueue import testing
with testing.queue() as q:
    q.enqueue("later", delay_seconds=3600)
    q.advance(3600)
    print(q.dequeue(wait=60).payload)
"""


@on("darwin")
def test_a_killed_node_ends_all_its_processes_and_keeps_its_jobs(machine: Machine) -> None:
    """After a backup and a stop by SIGTERM, no temporary file is left in its data directory."""
    machine.variables["TMPDIR"] = str(machine.folder)
    node, port = machine.serve("--data-dir", "data")
    with Client(f"localhost:{port}") as client:
        added = client.enqueue("kept")
    node.kill()
    finish(node)
    eventually(lambda: not is_listening(port))

    node, port = machine.serve("--data-dir", "data")
    with Client(f"localhost:{port}") as client:
        assert client.get(added.id).payload == "kept"
    machine.cqueue("backup", "backup.cqueue")
    node.send_signal(signal.SIGTERM)
    assert finish(node).code == 0
    assert not list(machine.folder.rglob("*.part"))


@on("darwin")
def test_the_queue_for_tests_runs(machine: Machine) -> None:
    """With its clock."""
    assert machine.python("-c", TEST_QUEUE).stdout == "later\n"


@on("win32")
def test_what_needs_unix_names_the_remedy(machine: Machine) -> None:
    """Before it does anything. The help loads every other command."""
    assert REMEDY in machine.cqueue("--help")
    code, printed, error = machine.python("-m", "cqueue", "serve", "--data-dir", "data")
    assert (code, printed, error.count("\n"), "serve" in error, REMEDY in error) == (2, "", 1, True, True)
    error = machine.python("-c", TEST_QUEUE).stderr.splitlines()[-1]
    assert ("cqueue.testing" in error, REMEDY in error) == (True, True)
    assert not list(machine.folder.iterdir())

    (machine.folder / "tasks.py").write_text("import cqueue\napp = cqueue.App()\n@app.task\ndef idle() -> None: ...")
    code, printed, error = machine.python("-m", "cqueue", "worker", "tasks:app", "--processes", "2")
    assert (code, printed, error.count("\n"), "max_jobs" in error, REMEDY in error) == (2, "", 1, True, True)
