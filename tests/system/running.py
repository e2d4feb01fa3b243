"""Runs programs and commands on macOS or Windows, or with the stand-in for one of them."""

from __future__ import annotations

import os
import signal
import socket
import subprocess
import sys
import time
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path
from typing import Final, NamedTuple

import pytest

WAIT_S: Final = 120
IS_LINUX: Final = sys.platform == "linux"


def on(*platforms: str) -> pytest.MarkDecorator:
    """Run a test on these systems; on Linux, with the stand-in for each of them."""
    return pytest.mark.parametrize("platform", [each for each in platforms if IS_LINUX or each == sys.platform])


everywhere: Final = pytest.mark.parametrize("platform", ["darwin" if IS_LINUX else sys.platform])
"""Run a test on both systems, but on Linux only as macOS: the stand-in has none of the calls that Windows adds."""


def eventually(is_true: Callable[[], object]) -> None:
    """Wait for a condition."""
    until_s = time.monotonic() + WAIT_S
    while not is_true():
        assert time.monotonic() < until_s
        time.sleep(0.05)


def is_listening(port: int) -> bool:
    """Whether a process accepts connections on this port."""
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


class Done(NamedTuple):
    """What a process has left."""

    code: int
    stdout: str
    stderr: str


class Machine:
    """Starts Python in a folder. variables: those of its processes."""

    def __init__(self, platform: str, folder: Path, cleanup: ExitStack) -> None:
        self.folder, self._cleanup = folder, cleanup
        self.variables = {name: value for name, value in os.environ.items() if not name.startswith("CQUEUE_")}
        self.variables["XDG_CONFIG_HOME"] = str(folder)
        if IS_LINUX:
            self.variables |= {"CQUEUE_STAND_IN": platform, "PYTHONPATH": str(Path(__file__).with_name("stand_in"))}

    def start(self, *arguments: str) -> subprocess.Popen[bytes]:
        """Start a process, which is killed at the end of the test."""
        process = subprocess.Popen(
            [sys.executable, *arguments],
            cwd=self.folder,
            env=self.variables,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            creationflags=getattr(subprocess, "CREATE_NEW_PROCESS_GROUP", 0),
        )
        self._cleanup.enter_context(process)
        self._cleanup.callback(process.kill)
        return process

    def python(self, *arguments: str, stdin: str = "") -> Done:
        """Run Python to its end."""
        return finish(self.start(*arguments), stdin)

    def cqueue(self, *arguments: str, stdin: str = "") -> str:
        """Run a command that has to succeed; returns its output."""
        done = self.python("-m", "cqueue", *arguments, stdin=stdin)
        assert done.code == 0, done.stderr
        return done.stdout

    def serve(self, *options: str) -> tuple[subprocess.Popen[bytes], int]:
        """Start a node, to which later processes talk; returns its process and its port."""
        node = self.start("-m", "cqueue", "serve", "--port", "0", "--workers", "1", "--log-level", "error", *options)
        line = node.stderr.readline().decode()
        assert " serves " in line, line + finish(node).stderr
        port = int(line.split()[3].rpartition(":")[2])
        self.variables["CQUEUE_NODE"] = f"localhost:{port}"
        return node, port


def finish(process: subprocess.Popen[bytes], stdin: str = "") -> Done:
    """Wait for the end of a process, and of all processes that share its output."""
    stdout, stderr = process.communicate(stdin.encode(), WAIT_S)
    return Done(process.returncode, *(each.decode().replace("\r\n", "\n") for each in (stdout, stderr)))


def interrupt(process: subprocess.Popen[bytes]) -> None:
    """Press Ctrl-C. Windows can send only Ctrl-Break to a single process."""
    process.send_signal(getattr(signal, "CTRL_BREAK_EVENT", signal.SIGINT))
