"""What the long runs found: figures, each with the bar it is held to; and their part of the docs.

    depth      what it costs the state machine that a million jobs wait
    deep       and what it costs a whole node
    steps      how long one request keeps a node from serving others
    million    one million queued jobs: snapshots, restarts, a new node
    failover   from kill -9 of the leader to the next acknowledged write
    fsync      what syncing the journal costs three nodes
    scrape     a scrape of a million jobs in a thousand queues
    push       jobs sent to a target that only answers
    relay      jobs moved from a table of PostgreSQL, beside jobs enqueued without one
    waiting    thousands of consumers that wait, beside consumers that poll
    overload   three times what nodes can do: what is done of it?
    limits     what a job costs each part of a cluster, and what several clusters would do
    soak       full load for an hour, with killed leaders: which rate and memory last?
    task_queues  typed tasks beside Celery, Dramatiq and Taskiq
    celery_broker  Celery with cqueue as its broker, beside Celery with Redis

Each is a command, `python -m benchmarks.million` and so on, and keeps what it found in one file
beside what the others found. `python -m benchmarks.scale scale-results.json` writes that file's
table between the markers of docs/reference/benchmarks.md, and keeps the file as docs/scale.json.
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
from benchmarks import chart, report
from benchmarks.load import WrongAnswer
from benchmarks.results import Machine
from benchmarks.servers import NotServed

FORMAT: Final = 1
BEGIN: Final = "<!-- scale: written by benchmarks.scale -->"
END: Final = "<!-- scale: end -->"
EXIT_MISSED: Final = 1

RUNS: Final = (
    "depth",
    "deep",
    "schedules",
    "steps",
    "million",
    "fsync",
    "failover",
    "waiting",
    "auth",
    "scrape",
    "push",
    "relay",
    "output",
    "overload",
    "limits",
    "soak",
    "task_queues",
    "celery_broker",
)
"""The long runs, in the order of the docs."""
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
    """One command's run. about: what was run, in words; load_before: the machine's load average when it began."""

    version: str
    machine: Machine
    about: str
    load_before: float
    figures: list[Figure]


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
    load_before = os.getloadavg()[0]
    try:
        figures = measure()
    except (NotServed, WrongAnswer, OSError) as error:
        raise click.ClickException(str(error)) from error
    runs = read(file) if file.exists() else Runs({})
    runs.runs[name] = Run(cqueue.__version__, Machine.here(), about, load_before, figures)
    write(runs, file)
    click.echo(report.aligned([_cells(figure) for figure in figures]))
    click.echo(f"wrote {file}", err=True)
    if check and any(figure.ok is False for figure in figures):
        sys.exit(EXIT_MISSED)


def _cells(figure: Figure) -> tuple[str, ...]:
    verdict = {None: "", True: "ok", False: "MISSED"}[figure.ok]
    return figure.what, report.figure(figure.measured), figure.unit, figure.bound, verdict


def markdown(runs: Runs) -> str:
    """How many targets were met, and each that was missed, for the docs. The file has all figures."""
    found = {name: runs.runs[name] for name in RUNS if name in runs.runs}
    machines = sorted({f"{run.machine.cores} cores ({run.machine.cpu})" for run in found.values()})
    about = f"On {' and '.join(machines)}."
    busy = [f"`{name}`" for name, run in found.items() if run.load_before > run.machine.cores]
    if busy:
        about += f" Other programs ran during {', '.join(busy)}."
    judged = [(name, figure) for name, run in found.items() for figure in run.figures if figure.bound]
    missed = [
        f"- `{name}`: {figure.what}: {report.figure(figure.measured)} {figure.unit}".rstrip()
        + f", target {figure.bound}"
        for name, figure in judged
        if not figure.ok
    ]
    about += f" Targets met: {len(judged) - len(missed)} of {len(judged)}." + (" Missed:" if missed else "")
    pictures = [
        f"![{PICTURES[name][1]}, by {PICTURES[name][0]}](images/{name}.svg)" for name in PICTURES if name in found
    ]
    return "\n\n".join([about, *(["\n".join(missed)] if missed else []), *pictures])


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
    """Write the table in docs/reference/benchmarks.md from FILE, which long runs wrote, and keep FILE beside it."""
    runs = read(file)
    page = docs / report.PAGE
    page.write_text(rewritten(page.read_text(encoding="utf-8"), runs), encoding="utf-8")
    for name, picture in pictures(runs).items():
        (docs / "images" / name).write_text(picture, encoding="utf-8")
    write(runs, docs / "scale.json")
    click.echo(f"wrote {page} and {docs / 'scale.json'}", err=True)


if __name__ == "__main__":
    main()
