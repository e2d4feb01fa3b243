"""No process of a test run or of a benchmark survives the run, however the run ends."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.support import WITHIN_S, eventually

pytestmark = [pytest.mark.usefixtures("subprocesses"), pytest.mark.release]

ROOT = Path(__file__).parents[2]
ORPHAN = """
import subprocess
started = subprocess.run(["sh", "-c", "sleep 600 >&- 2>&- & echo $!"], stdout=subprocess.PIPE, start_new_session=True)
print(int(started.stdout), flush=True)
"""
"""Starts a process that is in another session and whose parent has ended, and prints its pid."""
GUARDED = """
import signal
from benchmarks.guard import guard
signal.signal(signal.SIGHUP, signal.SIG_DFL)  # the tests may run under nohup
guard(linger_s_max=0)
"""


@contextmanager
def started(*arguments: str | Path) -> Iterator[tuple[subprocess.Popen[str], Path]]:
    """A Python program with these arguments, and the entry in /proc of the orphan that it has started."""
    pipe = subprocess.PIPE
    with subprocess.Popen(
        [sys.executable, *arguments], cwd=ROOT, stdin=pipe, stdout=pipe, stderr=pipe, text=True, start_new_session=True
    ) as process:
        try:
            assert process.stdout is not None
            yield process, Path("/proc", process.stdout.readline().strip())
        finally:
            process.kill()


@pytest.mark.parametrize("send", [os.kill, os.killpg], ids=["to the process", "to its group"])
@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM, signal.SIGHUP, signal.SIGKILL])
def test_an_interrupted_run_leaves_no_process(send: Callable[[int, int], None], number: signal.Signals) -> None:
    """The exit code is not 0."""
    with started("-c", GUARDED + ORPHAN + "input()") as (process, orphan):
        assert orphan.exists()
        send(process.pid, number)
        assert process.wait(WITHIN_S) != 0
        eventually(lambda: not orphan.exists())


def test_a_run_that_leaves_a_process_fails() -> None:
    """The guard names the process, and kills it."""
    with started("-c", GUARDED + ORPHAN) as (process, orphan):
        _, errors = process.communicate(timeout=WITHIN_S)
    assert process.returncode == 1
    assert errors.startswith(f"The run left process {orphan.name} behind, which is killed now: ")
    assert not orphan.exists()


@pytest.mark.parametrize("code", [0, 3])
def test_a_guarded_command_keeps_its_input_output_and_exit_code(code: int) -> None:
    """The guard adds nothing."""
    command = [sys.executable, "-m", "benchmarks.guard", "sh", "-c", f"cat; exit {code}"]
    done = subprocess.run(command, cwd=ROOT, input=b"text", capture_output=True, check=False, timeout=WITHIN_S)
    assert (done.returncode, done.stdout, done.stderr) == (code, b"text", b"")


def test_a_killed_run_of_pytest_leaves_no_process(tmp_path: Path) -> None:
    """With the configuration of these tests."""
    file = tmp_path / "test_waits.py"
    file.write_text(f"def test_waits():\n    exec({ORPHAN!r})\n    input()\n")
    options = "-qqs", "--disable-plugin-autoload", "-p", "no:cacheprovider", "-p", "tests.conftest"
    with started("-m", "pytest", *options, file) as (process, orphan):
        assert orphan.name.isdecimal()
        os.killpg(process.pid, signal.SIGKILL)
        eventually(lambda: not orphan.exists())
