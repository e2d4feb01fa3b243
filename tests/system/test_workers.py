"""Workers and commands on macOS and Windows."""

from __future__ import annotations

import json
import re
import sys
from pathlib import Path

from cqueue import Client
from tests.system.running import Machine, eventually, everywhere, finish, interrupt, is_listening, on

README = Path(__file__).parents[2] / "README.md"
TEXT = "Łódź, 東京"
LISTENS = """
import socket, time
from pathlib import Path
listener = socket.create_server(("127.0.0.1", 0))
Path("port.new").write_text(str(listener.getsockname()[1]))
Path("port.new").replace("port")
time.sleep(600)
"""
"""A program that shows by its port that it is running."""
IN_PROCESSES = """
import cqueue
worker = cqueue.Worker(processes=2)
worker.job(lambda job, context: "done")
worker.run()
"""


@on("darwin", "win32")
def test_the_program_of_the_readme_runs_until_ctrl_c(machine: Machine, client: Client) -> None:
    """The worker then ends without an error."""
    program = re.search(r"```python\n(.*?)```", README.read_text(encoding="utf-8"), re.DOTALL)[1]
    (machine.folder / "hello.py").write_text(program)
    worker = machine.start("-m", "cqueue", "worker", "hello:app")
    called = machine.python("-c", 'from hello import greet; print(greet.enqueue("Ada").result())')
    assert called.stdout == "hello Ada\n", called.stderr
    interrupt(worker)
    assert finish(worker).code == 0


@on("darwin")
def test_the_processes_of_a_worker_end_with_their_parent(machine: Machine, client: Client) -> None:
    """`finish` returns only when no process has the worker's output any more."""
    worker = machine.start("-c", IN_PROCESSES)
    assert client.result(client.enqueue(None).id) == "done"
    worker.kill()
    finish(worker)


@everywhere
def test_a_cancelled_command_is_ended_with_its_children(machine: Machine, client: Client) -> None:
    """Then `cqueue work` stops at Ctrl-C."""
    (machine.folder / "listens.py").write_text(LISTENS)
    parent = "import subprocess, sys; subprocess.run([sys.executable, 'listens.py'])"
    worker = machine.start("-m", "cqueue", "work", "--lease-seconds", "12", "--", sys.executable, "-Sc", parent)
    added = client.enqueue(None)
    eventually((machine.folder / "port").exists)
    client.cancel(added.id)
    eventually(lambda: not is_listening(int((machine.folder / "port").read_text())))
    interrupt(worker)
    assert finish(worker).code == 0


@everywhere
def test_commands_read_and_write_utf8(machine: Machine, client: Client) -> None:
    """In files and in pipes. A token in the file of settings is accepted, although Windows has no modes."""
    settings = machine.folder / "cqueue" / "config.toml"
    settings.parent.mkdir()
    settings.touch(0o600)
    settings.write_text('token = "unused"')
    (machine.folder / "jobs.ndjson").write_text(f'{{"payload": "{TEXT}"}}\n', encoding="utf-8")
    assert machine.cqueue("enqueue", "--file", "jobs.ndjson") == "1\n"
    assert client.dequeue().payload == TEXT
    job_id = machine.cqueue("enqueue", "-", stdin=json.dumps(TEXT, ensure_ascii=False)).strip()
    assert TEXT in machine.cqueue("show", job_id)
    echo = "import json, sys; print(json.load(sys.stdin).upper())"
    machine.cqueue("work", "--until-empty", "--", sys.executable, "-c", echo)
    assert client.result(int(job_id)).strip() == TEXT.upper()
