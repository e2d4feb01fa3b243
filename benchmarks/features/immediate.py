"""The CPU time that a test pays for one call of a task with `immediate`, beside another version of cqueue.

Each measurement is a new process, and includes the processes that the calls start. The versions take turns, so that
their ratio depends little on what else the machine does.
"""

from __future__ import annotations

import json
import subprocess
import sys
from statistics import median
from typing import Final

import click

TASKS: Final = (1, 200)
"""The sizes of the apps."""
PROGRAM: Final = """
import json, resource, sys, time
from cqueue import App, testing

tasks, calls = map(int, sys.argv[1:])
app = App()

def double(number: int) -> int:
    return 2 * number

def processor_s():
    children = resource.getrusage(resource.RUSAGE_CHILDREN)
    return time.process_time() + children.ru_utime + children.ru_stime

def ms_of(call):
    begun_s = processor_s()
    for _ in range(calls):
        call()
    return 1000 * (processor_s() - begun_s) / calls

task, *_ = [app.task(name=f"double{number}")(double) for number in range(tasks)]
with testing.queue(immediate=True):
    assert task.enqueue(2).result() == 4
    ways = {"enqueue": lambda: task.enqueue(2), "enqueue and result": lambda: task.enqueue(2).result()}
    print(json.dumps({name: ms_of(call) for name, call in ways.items()}))
"""


@click.command(context_settings={"help_option_names": ["-h", "--help"], "max_content_width": 100})
@click.option("--beside", metavar="PYTHON", help="The interpreter of an environment with another version.")
@click.option("--calls", default=20, show_default=True, type=click.IntRange(1, 1_000), help="In each round.")
@click.option("--rounds", default=5, show_default=True, type=click.IntRange(1, 100), help="Of each version.")
def main(*, beside: str | None, calls: int, rounds: int) -> None:
    """Print the median CPU time of a call, for each size of app and each version."""
    pythons = {"this version": sys.executable}
    if beside is not None:
        pythons["the other"] = beside
    for tasks in TASKS:
        runs = [{name: _measure(python, tasks, calls) for name, python in pythons.items()} for _ in range(rounds)]
        for way in runs[0]["this version"]:
            figures = [f"{name} {median(run[name][way] for run in runs):.0f} ms" for name in pythons]
            click.echo(f"{way}, in an app of {tasks}: {', '.join(figures)}")


def _measure(python: str, tasks: int, calls: int) -> dict[str, float]:
    # With `-I`, the other version does not import cqueue from the current folder.
    output = subprocess.check_output([python, "-I", "-c", PROGRAM, str(tasks), str(calls)])
    figures: dict[str, float] = json.loads(output)
    return figures


if __name__ == "__main__":
    main()
