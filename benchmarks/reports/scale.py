"""What the long runs found: figures, each with the bar it is held to; and their part of the docs.

Each long run is a command, such as `python -m benchmarks.cluster.million`, and adds its figures to one shared file.
`python -m benchmarks.reports.scale scale-results.json` writes that file's table between the markers of
docs/contributing/benchmarks.md, and copies its runs into docs/scale.json.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any, Final

import click
import msgspec
from msgspec import Struct

import cqueue
from benchmarks.harness.load import WrongAnswer
from benchmarks.harness.servers import NotServed
from benchmarks.reports import chart, report
from benchmarks.reports.results import BUSY_CORES_MAX, Machine, busy_cores

FORMAT: Final = 1
BEGIN: Final = "<!-- scale: written by benchmarks.reports.scale -->"
END: Final = "<!-- scale: end -->"
EXIT_MISSED: Final = 1

RUNS: Final = {
    "waits": "benchmarks.production.waits",
    "outage": "benchmarks.production.outage",
    "production": "benchmarks.production",
    "durable_steps": "benchmarks.production.steps",
    "transaction_steps": "benchmarks.production.transactions",
    "deep": "benchmarks.node.deep",
    "memory": "benchmarks.node.memory",
    "options": "benchmarks.node.options",
    "steps": "benchmarks.node.steps",
    "waiting": "benchmarks.node.waiting",
    "auth": "benchmarks.node.auth",
    "scrape": "benchmarks.node.scrape",
    "million": "benchmarks.cluster.million",
    "erase": "benchmarks.cluster.erase",
    "purge": "benchmarks.cluster.purge",
    "expiry": "benchmarks.cluster.expiry",
    "restart": "benchmarks.node.restart",
    "failover": "benchmarks.cluster.failover",
    "fsync": "benchmarks.cluster.fsync",
    "slow_disks": "benchmarks.cluster.slow_disks",
    "limits": "benchmarks.cluster.limits",
    "clusters": "benchmarks.cluster.clusters",
    "division": "benchmarks.cluster.division",
    "soak": "benchmarks.cluster.soak",
    "push": "benchmarks.features.push",
    "relay": "benchmarks.features.relay",
    "output": "benchmarks.features.output",
    "batching": "benchmarks.features.batching",
    "encryption": "benchmarks.features.encryption",
    "archive": "benchmarks.features.archive",
    "bullmq": "benchmarks.peers.bullmq",
    "task_queues": "benchmarks.task_queues",
    "sleeping": "benchmarks.task_queues.sleeping",
    "celery_broker": "benchmarks.celery_broker",
    "results": "benchmarks.results",
}
"""{name of a long run: its module}, in the order of the docs."""
PICTURES: Final = {
    "deep": ("waiting jobs", "CPU time of a node for a lifecycle in µs"),
    "limits": ("groups", "lifecycles a second"),
}
"""Runs with a picture: what its axes say, across and up."""


class Figure(Struct):
    """One thing measured. bound: the bar in words; "" and ok None where it is only told.

    at: where it stands in the run's picture, on the horizontal axis; None: not in it.
    """

    what: str
    measured: float
    unit: str = ""
    bound: str = ""
    ok: bool | None = None
    at: float | None = None


class Run(Struct):
    """One command's run. about: what was run, in words.

    load_before: the load average when it began, which includes the benchmark before it. busy_before: the cores that
    other programs used at that moment, or None if the run did not record them.
    """

    version: str
    machine: Machine
    about: str
    load_before: float
    figures: list[Figure]
    busy_before: float | None = None

    @property
    def was_disturbed(self) -> bool:
        """Whether other programs ran when it began."""
        if self.busy_before is None:
            return self.load_before > self.machine.cores
        return self.busy_before > BUSY_CORES_MAX


class Runs(Struct):
    """The newest run of each command, by its name."""

    runs: dict[str, Run]
    format: int = FORMAT


def at_most(what: str, measured: float, unit: str, bar: float) -> Figure:
    """A figure that must not be above `bar`."""
    return Figure(what, measured, unit, f"≤ {bar:g}", measured <= bar)


def at_least(what: str, measured: float, unit: str, bar: float) -> Figure:
    """A figure that must not be below `bar`."""
    return Figure(what, measured, unit, f"≥ {bar:g}", measured >= bar)


def options(command: Callable[..., Any]) -> Callable[..., Any]:
    """The options that every long run has."""
    for option in (
        click.option("--check", is_flag=True, help="Exit with 1 if a bar was missed."),
        click.option(
            "--json",
            "file",
            default="scale-results.json",
            show_default=True,
            type=click.Path(dir_okay=False, path_type=Path),
            metavar="FILE",
            help="Where the figures go, beside those of the other long runs.",
        ),
    ):
        command = option(command)
    return command


def data_dir_option(command: Callable[..., Any]) -> Callable[..., Any]:
    """Where nodes with data directories keep them."""
    return click.option(
        "--dir",
        "directory",
        default=".",
        type=click.Path(exists=True, file_okay=False, writable=True, path_type=Path),
        metavar="DIR",
        help="The nodes' data directories are made below DIR, which is on the disk to measure, and removed again.",
    )(command)


def conclude(name: str, about: str, measure: Callable[[], list[Figure]], file: Path, *, check: bool) -> None:
    """Measure, print, keep; the end of every long run.

    Raises:
        click.ClickException: it could not be measured.
    """
    load_before, busy_before = os.getloadavg()[0], busy_cores()
    try:
        figures = measure()
    except (NotServed, WrongAnswer, OSError) as error:
        raise click.ClickException(str(error)) from error
    runs = read(file) if file.exists() else Runs({})
    runs.runs[name] = Run(cqueue.__version__, Machine.here(), about, load_before, figures, busy_before)
    write(runs, file)
    click.echo(report.aligned([_cells(figure) for figure in figures]))
    click.echo(f"wrote {file}", err=True)
    if check and any(figure.ok is False for figure in figures):
        sys.exit(EXIT_MISSED)


def _cells(figure: Figure) -> tuple[str, ...]:
    verdict = {None: "", True: "ok", False: "MISSED"}[figure.ok]
    return figure.what, report.figure(figure.measured), figure.unit, figure.bound, verdict


def markdown(runs: Runs) -> str:
    """The conditions of the runs and their pictures, for the docs. The file has all figures."""
    found = {name: runs.runs[name] for name in RUNS if name in runs.runs}
    machines = sorted({f"{run.machine.cores} cores ({run.machine.cpu})" for run in found.values()})
    about = f"On {' and '.join(machines)}."
    busy = [f"`{name}`" for name, run in found.items() if run.was_disturbed]
    if busy:
        about += f" Other programs ran during {', '.join(busy)}."
    pictures = [
        f"![{PICTURES[name][1]}, by {PICTURES[name][0]}](../images/{name}.svg)" for name in PICTURES if name in found
    ]
    return "\n\n".join([about, *pictures])


def pictures(runs: Runs) -> dict[str, str]:
    """The SVG files of the docs, by name."""
    return {
        f"{name}.svg": chart.curve(
            [(figure.at, figure.measured) for figure in runs.runs[name].figures if figure.at], *axes
        )
        for name, axes in PICTURES.items()
        if name in runs.runs
    }


def rewritten(page: str, runs: Runs) -> str:
    """`page` with the tables between its markers."""
    return report.between(page, BEGIN, END, markdown(runs))


def read(file: Path) -> Runs:
    """The runs in a file."""
    try:
        runs = msgspec.json.decode(file.read_bytes(), type=Runs)
    except msgspec.DecodeError as error:
        raise click.ClickException(f"{file}: not written by a long run: {error}") from error
    if runs.format != FORMAT:
        raise click.ClickException(f"{file}: format {runs.format}, this version reads {FORMAT}")
    return runs


def write(runs: Runs, file: Path) -> None:
    """Write runs where `read` finds them."""
    file.write_bytes(msgspec.json.format(msgspec.json.encode(runs), indent=1) + b"\n")


@click.command()
@click.argument("file", type=click.Path(exists=True, dir_okay=False, path_type=Path))
@click.option("--docs", default=report.DOCS, type=click.Path(file_okay=False, path_type=Path), hidden=True)
def main(file: Path, docs: Path) -> None:
    """Write the table in docs/contributing/benchmarks.md from FILE, which long runs wrote, and publish its runs.

    A published run that FILE does not have stays in docs/scale.json.
    """
    published = docs / "scale.json"
    found = (read(published).runs if published.exists() else {}) | read(file).runs
    runs = Runs({name: found[name] for name in RUNS if name in found})
    page = docs / report.PAGE
    page.write_text(rewritten(page.read_text(encoding="utf-8"), runs), encoding="utf-8")
    for name, picture in pictures(runs).items():
        (docs / "images" / name).write_text(picture, encoding="utf-8")
    write(runs, published)
    click.echo(f"wrote {page} and {published}", err=True)


if __name__ == "__main__":
    main()
