"""Runs a command in a process of its own, and checks its refusal."""

from __future__ import annotations

import subprocess
from pathlib import Path

from tests.harness import preloaded
from tests.harness.processes import CQUEUE, START_S, environment


def run(*arguments: str | Path, stdin: bytes | None = None) -> subprocess.CompletedProcess[bytes]:
    """Run `cqueue` in a new process until it exits."""
    if stdin is None:
        return preloaded.run(arguments, environment())
    command = [*CQUEUE, *(str(argument) for argument in arguments)]
    return subprocess.run(command, input=stdin, env=environment(), capture_output=True, check=False, timeout=START_S)


def is_refused(done: subprocess.CompletedProcess[bytes], exit_code: int, *words: str | Path) -> None:
    """Assert the exit code, and a single line on stderr that contains the words."""
    said = done.stderr.decode()
    assert (done.returncode, done.stdout, said.count("\n")) == (exit_code, b"", 1), said
    for word in words:
        assert str(word) in said
