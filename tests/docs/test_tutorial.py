"""Follows the tutorial from top to bottom, with one node, one worker and a third terminal."""

import os
import re
import sys
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.docs.examples import PYTHON, follow, terminals
from tests.docs.sections import code_of, text_of

PAGE = "get-started/tutorial.md"
PATH = f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}"
FILE = re.compile(r"(?P<adds>end\s+of\s+)?`(?P<name>\w+\.py)`:\n\n```py\n(?P<code>.*?)^```", re.MULTILINE | re.DOTALL)
WORKER_OUTPUT = re.compile(r"^```text\n.*?^```\n", re.MULTILINE | re.DOTALL)
PAUSES = {
    # The first retries come so soon that `show` could meet one, so the next one is postponed meanwhile.
    'cqueue show "$job"\n': (
        "cqueue show $job --json | grep -q 'server is down' && cqueue update $job --delay-seconds 600 >/dev/null 2>&1"
    ),
    "rm mail-is-down\n": "cqueue update $job --delay-seconds 0 >/dev/null",
    "cqueue schedule list\n": "cqueue schedule list | grep -q nightly_report",
    "python -m pytest -q\n": "cqueue list --json --status CONCLUDED | grep -c 'is sold out' | grep -qx $ROUND",
}
"""{a command: what has happened by the time that a person has read the text above it}. ROUND counts from 1."""


def as_command(file):
    redirection = ">>" if file["adds"] else ">"
    return f"\n\n```sh\ncat {redirection}{file['name']} <<'END'\n{file['code']}END\n```"


def typed_text():
    """The page with commands that edit its files and pause as a reader does, and without the worker's output."""
    text = PYTHON.sub("", WORKER_OUTPUT.sub("", text_of(PAGE)))
    text = FILE.sub(as_command, text)
    for command, condition in PAUSES.items():
        assert text.count(f"```sh\n{command}") == 1, command
        text = text.replace(f"```sh\n{command}", f"```sh\nuntil {condition}; do sleep 0.2; done\n{command}")
    return text


def follow_in(folder, open_terminal):
    (first_file,) = PYTHON.finditer(text_of(PAGE))  # saved here, as the only terminal at that point runs the node
    (folder / first_file["name"]).write_text(first_file["code"])
    opened = []

    def open_and_remember():
        opened.append(open_terminal())
        return opened[-1]

    follow(typed_text(), open_and_remember)

    _node, worker, _reader = opened
    for line in "".join(code_of(PAGE, "text")).splitlines():
        assert worker.command.log.count(line) == 1, f"{line}\n{worker.command.log}"


@pytest.mark.gate("nodes")
@pytest.mark.usefixtures("subprocesses")
@pytest.mark.timeout(300)
def test_the_tutorial_runs_as_written_and_again_with_the_jobs_of_the_first_time(prefix, tmp_path):
    folder = tmp_path / "shop"
    folder.mkdir()
    for number in (1, 2):
        notes = tmp_path / f"round-{number}"
        notes.mkdir()
        shell = [*prefix, "env", "-u", "CQUEUE_DEFAULT_DATA_DIR", f"PATH={PATH}", f"ROUND={number}"]
        with ExitStack() as cleanup:
            follow_in(folder, terminals(folder, notes, shell, cleanup))
