"""Runs commands of the Django project in `project/`."""

from __future__ import annotations

import os
import shutil
import sys
from pathlib import Path
from typing import Final

from tests.compatibility.libraries.environments import ROOT, python_of
from tests.harness.fixtures import StartCommand
from tests.harness.processes import Command, Node

PROJECT: Final = Path(__file__).parent / "project"
FINISHED_S: Final = 200
"""Far above what the tasks take, as the machine may be busy."""


class Project:
    """A copy of the project, with a database of its own.

    name: of its environment. variables: those for PostgreSQL, in place of a file.
    """

    def __init__(self, name: str, directory: Path, *nodes: Node, start: StartCommand, **variables: str) -> None:
        self.directory = Path(shutil.copytree(PROJECT, directory / "project"))
        self._variables = {
            "PATH": f"{sys.prefix}/bin:{os.environ['PATH']}",  # for the node of a test queue
            "PYTHONPATH": str(ROOT),
            "CQUEUE_NODES": ",".join(node.url for node in nodes),
            "DATABASE": str(directory / "database"),
            **variables,
        }
        self._command = [python_of(name), str(self.directory / "manage.py")]
        self._start = start

    def start(self, *arguments: str) -> Command:
        """Start a command of manage.py."""
        return self._start([*self._command, *arguments], self._variables)

    def run(self, *arguments: str) -> str:
        """Run a command of manage.py, which has to succeed; returns its output."""
        command = self.start(*arguments)
        assert command.wait(FINISHED_S) == 0, command.log
        return command.log
