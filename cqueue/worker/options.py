"""The options that `cqueue worker` and `manage.py cqueue_worker` share. Each command adds a few of its own."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final, NamedTuple


class Option(NamedTuple):
    """An option of a command that runs a worker. If it is not given, the worker's own setting stays.

    name: the setting in `WorkerSettings`; `until_empty` is an argument of `Worker.run`.
    kind: the type of its value: `bool` for a flag, and `list` for texts from a repeatable option.
    """

    flag: str
    name: str
    kind: type
    metavar: str | None
    help: str


OPTIONS: Final = (
    Option(
        "--queue",
        "queues",
        list,
        "NAME[/WEIGHT]",
        "Queue to take jobs from; repeatable, in order of preference or with weights. By default, the tasks' queues.",
    ),
    Option("--tag", "tags", list, "NAME:VALUE", "Take only jobs with this tag; repeatable."),
    Option("--concurrency", "concurrency", int, None, "Concurrent jobs in each process; by default, 8."),
    Option("--processes", "processes", int, None, "Number of processes; by default, 1."),
    Option("--prefetch", "prefetch", int, None, "Extra jobs to lease in advance; by default, based on throughput."),
    Option(
        "--lease-seconds",
        "lease_seconds",
        int,
        None,
        "Time until a killed worker's jobs are redelivered; by default, 30.",
    ),
    Option("--timeout", "timeout_s", float, "SECONDS", "Time limit for jobs that set no timeout; by default, none."),
    Option(
        "--interrupt",
        "interrupt",
        bool,
        None,
        "Interrupt a non-async handler at its time limit, by raising Cancelled in it.",
    ),
    Option(
        "--grace", "grace_s", float, "SECONDS", "Time for running jobs to finish when the worker stops; by default, 20."
    ),
    Option(
        "--cleanup",
        "cleanup_s",
        float,
        "SECONDS",
        "Time that a cancelled handler gets to clean up and return; by default, 2.",
    ),
    Option("--max-jobs", "max_jobs", int, None, "Replace a process after this many jobs."),
    Option(
        "--max-memory-mib",
        "max_memory_mib",
        int,
        None,
        "Replace a worker process if it uses this much memory when a job ends.",
    ),
    Option(
        "--consumer",
        "consumer",
        str,
        "NAME",
        "Consumer name recorded on the jobs that this worker takes; by default, based on the host name and process id.",
    ),
    Option("--until-empty", "until_empty", bool, None, "Exit when no job is ready."),
)


def tags_of(texts: Iterable[str]) -> dict[str, str]:
    """Parse the values of `--tag`. Raises `ValueError` if one is not NAME:VALUE."""
    if wrong := [text for text in texts if ":" not in text]:
        raise ValueError(f"{wrong[0]!r} is not NAME:VALUE")
    return dict(text.split(":", 1) for text in texts)
