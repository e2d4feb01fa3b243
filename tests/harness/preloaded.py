"""Runs programs in forks of a process that has imported the server, since importing it takes half a second of CPU time.

A fork runs its program as a shell would, in a session of its own. Variables that Python reads when it starts have no
effect. The commands in the docs, which other tests run, start nodes without this.
"""

from __future__ import annotations

import os
import signal
import subprocess
import sys
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from multiprocessing import get_context, spawn
from multiprocessing.connection import Connection
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any, Final

from tests.harness.patches import patch

END_S: Final = 120
"""Far above what a command takes that does not wait: the machine may be busy."""
_FORKS: Final = get_context("forkserver")
_FORKS.set_forkserver_preload(["tests.harness.server_modules"])
_get_preparation_data: Final = spawn.get_preparation_data
_NAME: Final = "preloaded"


def _prepare_without_main(name: str) -> dict[str, Any]:
    """Each fork would run the main script again, and the script `pytest` imports all of pytest."""
    data = _get_preparation_data(name)
    if name == _NAME:
        data.pop("init_main_from_path", None)
    return data


patch(spawn, get_preparation_data=_prepare_without_main)


class Preloaded:
    """A process that calls `main`, with the methods of `subprocess.Popen` that the tests need.

    variables: its whole environment. Its output is appended to the files `stdout` and `stderr`.
    """

    def __init__(self, main: Callable[[], object], variables: Mapping[str, str], stdout: Path, stderr: Path) -> None:
        begun, writer = _FORKS.Pipe(duplex=False)
        self._process = _FORKS.Process(target=_run, name=_NAME, args=(main, dict(variables), stdout, stderr, writer))
        self._process.start()
        writer.close()
        with begun:
            begun.recv()
        assert self._process.pid is not None
        self.pid = self._process.pid

    def send_signal(self, number: signal.Signals) -> None:
        """Send it a signal, unless it has ended."""
        if self._process.is_alive():
            with suppress(ProcessLookupError):
                os.kill(self.pid, number)

    def wait(self, timeout: float) -> int:
        """Wait for its end; returns its exit code, negative if a signal ended it.

        Raises:
            TimeoutExpired: it still runs after `timeout` seconds.
        """
        self._process.join(timeout)
        if self._process.exitcode is None:
            raise subprocess.TimeoutExpired("cqueue", timeout)
        return self._process.exitcode


def run(arguments: Sequence[str | Path], variables: Mapping[str, str]) -> subprocess.CompletedProcess[bytes]:
    """Run a `cqueue` command until it ends, without input. variables: its whole environment."""
    words = [str(argument) for argument in arguments]
    with TemporaryDirectory() as directory:
        files = Path(directory, "stdout"), Path(directory, "stderr")
        code = Preloaded(partial(cqueue, words), variables, *files).wait(END_S)
        return subprocess.CompletedProcess(words, code, *(file.read_bytes() for file in files))


def cqueue(arguments: Sequence[str]) -> None:
    """The `main` of the command `cqueue` with these arguments."""
    from cqueue.cli import main  # noqa: PLC0415 - the tests that start commands need none of it

    sys.argv[:] = ["cqueue", *arguments]
    main()


def _run(main: Callable[[], object], variables: dict[str, str], stdout: Path, stderr: Path, begun: Connection) -> None:
    os.setsid()
    with Path(os.devnull).open("rb") as nothing, stdout.open("ab") as out, stderr.open("ab") as err:
        for number, file in enumerate((nothing, out, err)):
            os.dup2(file.fileno(), number)
    os.environ.clear()
    os.environ.update(variables)
    begun.send(None)
    begun.close()
    main()
