"""Fixtures: a Celery application with its workers, and a program that calls it."""

from __future__ import annotations

import json
import os
import signal
import subprocess
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Any, Final

import pytest

from cqueue import Client, Job
from tests.compatibility.libraries.environments import ROOT, SDKS
from tests.harness.fixtures import StartCommand, StartNode
from tests.harness.processes import START_S, Command, Node, environment
from tests.support import do_without, eventually

VERSIONS: Final = ("5.3", "5.4", "5.5", "5.6", "5.7")


class Shop:
    """The application `programs/shop.py` in a folder, with a version of Celery, a broker and further settings."""

    def __init__(
        self, folder: Path, start: StartCommand, cleanup: ExitStack, *, version: str, broker: str, settings: str
    ) -> None:
        self.folder, self._start, self._cleanup = folder, start, cleanup
        self.python = str(SDKS / f"celery-{version}" / "bin" / "python")
        if not Path(self.python).exists():
            do_without(f"no {self.python} (`make celery` creates it)")
        (folder / "results").mkdir(exist_ok=True)
        (folder / "ran").touch()
        path = os.pathsep.join(map(str, (ROOT, Path(__file__).with_name("programs"))))
        self.variables = {"BROKER": broker, "SETTINGS": settings, "PYTHONPATH": path, "C_FORCE_ROOT": "1"}
        pipes: dict[str, Any] = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
        self._caller = subprocess.Popen(
            [self.python, "-m", "shop"], cwd=folder, env=environment(**self.variables), **pipes
        )
        cleanup.enter_context(self._caller)
        cleanup.callback(self._caller.kill)

    def __call__(self, expression: str) -> Any:
        """Evaluate an expression in the application's module. An exception becomes `raised NAME: TEXT`."""
        assert self._caller.stdout is not None
        print(expression, file=self._caller.stdin, flush=True)
        return json.loads(self._caller.stdout.readline())

    def celery(self, *arguments: str) -> Command:
        """Start the command `celery`."""
        command = [self.python, "-m", "celery", "--workdir", str(self.folder), "-A", "shop", *arguments]
        return self._start(command, self.variables)

    def worker(self, pool: str = "solo", *arguments: str) -> Command:
        """Start a worker that runs one task at a time, and wait until it takes tasks."""
        worker = self.celery("worker", "--loglevel", "INFO", "--pool", pool, "--concurrency", "1", *arguments)
        eventually(lambda: " ready." in worker.log, within_s=START_S)
        holder = holder_of(worker)
        self._cleanup.callback(kill, holder, start_of(holder))
        return worker

    @property
    def ran(self) -> list[str]:
        """What the tasks have noted."""
        return (self.folder / "ran").read_text().split()

    def let_go(self) -> None:
        """Let the tasks `waits` end."""
        (self.folder / "go").touch()


def holder_of(worker: Command) -> int:
    """The process id of a worker's lease holder."""

    def find() -> list[str]:  # A process has no command line while it starts.
        children = Path(f"/proc/{worker.pid}/task/{worker.pid}/children").read_text().split()
        return [pid for pid in children if b"celery.holder" in Path(f"/proc/{pid}/cmdline").read_bytes()]

    [pid] = eventually(find)
    return int(pid)


def start_of(pid: int) -> str:
    """When a process has started, which tells it from a later process with the same id."""
    return Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[19]


def kill(pid: int, start: str) -> None:
    """Kill a process if it still runs. A lease holder would try to report for a while, to a node that is gone."""
    with suppress(FileNotFoundError, ProcessLookupError):
        if start_of(pid) == start:
            os.kill(pid, signal.SIGKILL)


def job_of(client: Client, task_id: str, statuses: Sequence[str] = ("CONCLUDED", "DEAD")) -> Job:
    """Wait until a task has a job with one of these statuses, and return the first such job."""
    found = eventually(lambda: client.list_jobs(tags={"task_id": task_id}, status=statuses).jobs, within_s=START_S)
    return found[0]


def url_of(node: Node) -> str:
    """The URL of a node as a broker."""
    return f"cqueue://{node.host}:{node.port}"


@pytest.fixture
def node(start_node: StartNode, tmp_path: Path) -> Node:
    """A node that keeps its jobs through a restart."""
    return start_node(data_dir=str(tmp_path / "data"))


@pytest.fixture
def client(node: Node) -> Iterator[Client]:
    """A client of the node."""
    with Client(node.url) as client:
        yield client


OpenShop = Callable[..., Shop]


@pytest.fixture
def open_shop(tmp_path: Path, start_command: StartCommand, cleanup: ExitStack) -> OpenShop:
    """Opens the application for a broker. `settings` is an expression for a dict."""
    return lambda broker, settings="{}", version=VERSIONS[-1]: Shop(
        tmp_path, start_command, cleanup, version=version, broker=broker, settings=settings
    )
