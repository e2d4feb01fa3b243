"""`python -m benchmarks.node.instructions`: fails if this code needs more instructions than the last release.

Each version runs the workloads of `benchmarks.harness.lifecycles` on one node with a data directory, under valgrind's
callgrind. Unlike times, the counts hardly depend on the machine's load. They include all processes and threads of the
node, but not the kernel. `make nightly` runs this command.
"""

from __future__ import annotations

import os
import re
import shutil
import sys
import time
from collections.abc import Mapping
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final

import click

from benchmarks.harness import counted_node, servers
from benchmarks.harness.lifecycles import BATCH, LIFECYCLES, Runner
from benchmarks.harness.load import Connection, WrongAnswer, rendered
from tools.releases import ROOT, NoHistory, export, variables_of

RELEASE: Final = "e96ba98a"
"""The commit of the last release."""
RATIO_MAX: Final = 1.03
_START_S_MAX: Final = 600.0
_WRITE_S_MAX: Final = 60.0
_WAKE_AFTER_S: Final = 5.0
_TOTAL: Final = re.compile(r"^totals: (\d+)$", re.MULTILINE)


@click.command(context_settings={"help_option_names": ["-h", "--help"], "max_content_width": 100})
@click.option("--release", default=RELEASE, show_default=True, help="The commit to compare with.")
@click.option("--jobs", default=BATCH, show_default=True, type=click.IntRange(1, BATCH), help="Jobs in each batch.")
@click.option("--rounds", default=5, show_default=True, type=click.IntRange(1, 100), help="The lowest count is used.")
def main(*, release: str, jobs: int, rounds: int) -> None:
    """Count the instructions of a node for each job, in this version and in the last release."""
    if shutil.which("valgrind") is None:
        raise click.ClickException("valgrind is not installed")
    try:
        with TemporaryDirectory() as directory:
            released = _count(export(release, Path(directory)), jobs, rounds)
        own = _count(ROOT, jobs, rounds)
    except (NoHistory, servers.NotServed, WrongAnswer, OSError) as error:
        raise click.ClickException(str(error)) from error
    click.echo(f"{'instructions for a job':48}{release:>12}{'this code':>12}{'ratio':>8}")
    for name in LIFECYCLES:
        click.echo(f"{name:48}{released[name]:12,}{own[name]:12,}{own[name] / released[name]:8.3f}")
    if names := slower(own, released):
        raise click.ClickException(f"over {RATIO_MAX} times the instructions of {release}: {'; '.join(names)}")


def slower(own: Mapping[str, int], released: Mapping[str, int]) -> list[str]:
    """The workloads whose count is more than `RATIO_MAX` times that of the release."""
    return [name for name, count in own.items() if count > RATIO_MAX * released[name]]


def _count(source: Path, jobs: int, rounds: int) -> dict[str, int]:
    """{workload: instructions for a job}, for the version of cqueue in the folder `source`.

    Timers and the garbage collector only ever add instructions, so the lowest count of all rounds is the most exact.
    """
    with (
        TemporaryDirectory() as directory,
        servers.running([_start(source, Path(directory))], _START_S_MAX) as [node],
        Connection(node.address) as connection,
    ):
        runner, counter = Runner(connection), _Counter(Path(directory), servers.tree_of(node.pid))
        counter.take()  # stops the clock
        for name in LIFECYCLES:
            runner.run(name, min(jobs, 100))  # Python specializes code once it has run a few times.
        counter.take()
        counts: dict[str, list[int]] = {name: [] for name in LIFECYCLES}
        for name in [*LIFECYCLES] * rounds:
            done = runner.run(name, jobs)
            counts[name].append(counter.take() // done)
    return {name: min(each) for name, each in counts.items()}


def _start(source: Path, directory: Path) -> servers.Server:
    port = servers.free_port()
    command = ["valgrind", "--quiet", "--tool=callgrind", "--instr-atstart=no", "--dump-line=no"]
    command += [f"--dump-before={counted_node.MARKER}", f"--callgrind-out-file={directory}/counts.%p"]
    command += [sys.executable, counted_node.__file__, "serve", "--port", str(port), "--workers", "1"]
    command += ["--data-dir", str(directory / "data"), "--request-timeout-s", "60", "--log-level", "warning"]
    environ = {**variables_of(source), "PYTHONHASHSEED": "0"}
    return servers.Server(command, port, servers.answers(rendered("GET", "/readyz")), environ=environ)


class _Counter:
    """Reads the counts that callgrind writes for each process into `directory`."""

    def __init__(self, directory: Path, pids: list[int]) -> None:
        self._directory, self._pids = directory, pids
        self._number = 0

    def take(self) -> int:
        """The instructions of all processes since the last call."""
        self._number += 1
        for pid in self._pids:
            os.kill(pid, counted_node.MARK)
        return sum(map(self._read, self._pids))

    def _read(self, pid: int) -> int:
        file = self._directory / f"counts.{pid}.{self._number}"
        begun_s = time.monotonic()
        while not (found := file.exists() and _TOTAL.search(file.read_text(errors="replace"))):
            waited_s = time.monotonic() - begun_s
            if waited_s > _WRITE_S_MAX:
                raise servers.NotServed(f"callgrind did not write {file.name}")
            if waited_s > _WAKE_AFTER_S:
                os.kill(pid, counted_node.WAKE)
            time.sleep(0.01)
        file.unlink()
        return int(found[1])


if __name__ == "__main__":
    main()
