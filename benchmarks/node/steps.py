"""`python -m benchmarks.node.steps`: how long one request can keep a node from serving others.

The whole replica of a single node in this process, among ever more waiting jobs. Each operation is sent with as many
jobs as one request may name, and each query where it has most to read. What counts is the CPU time of the longest
iteration of the event loop: while it lasts, no other client is served, and no heartbeat is sent. The memory is what the
process takes at most during the request, beyond what it had before.
"""

from __future__ import annotations

import gc
import tempfile
from collections.abc import Callable, Iterator
from contextlib import closing
from pathlib import Path
from typing import Any, Final

import click

from benchmarks.harness.replica import Node
from benchmarks.reports import scale
from benchmarks.reports.scale import Figure
from cqueue.server.core.types import constants
from cqueue.server.core.types import operations as ops
from cqueue.server.core.types.jobs import GroupKeys, Job, Unique
from cqueue.server.core.types.operations import SetQueue
from cqueue.server.core.types.queries import GetChildren, GetGraph, GetStats, ListJobs, ListQueues
from cqueue.server.node.config import Settings

LEASE_MS: Final = 3_600_000
"""So long that no lease ends during a run, even on a busy machine."""
ROUND_MS_MAX: Final = 100.0
FEW: Final = 10_000
QUEUES: Final = 1_000
"""Queues of the jobs that wait all the time."""

_MOST: Final = constants.SETTLE_JOBS_MAX
_BODY_BYTES: Final = Settings().body_bytes_max
_TAGS: Final = {f"tag{number}": "value" for number in range(constants.TAGS_MAX)}
_OTHER_TAGS: Final = {f"other{number}": "value" for number in range(constants.TAGS_MAX)}
_OPTIONS: Final[dict[str, Callable[[int], ops.Options | None]]] = {
    "without options": lambda _: None,
    "with unique keys": lambda number: ops.Options(unique=Unique(f"key {number}")),
    "with fairness and limit keys": lambda number: ops.Options(
        group_keys=GroupKeys(f"fair {number}", f"limit {number}")
    ),
    "with 16 tags": lambda _: ops.Options(tags=_TAGS),
    "with 16 tags of their own": lambda number: ops.Options(tags=dict.fromkeys(_TAGS, f"{number}")),
}


@click.command(context_settings={"help_option_names": ["-h", "--help"], "max_content_width": 100})
@click.option("--jobs", default=1_000_000, show_default=True, type=click.IntRange(FEW, 5_000_000), help="How many.")
@scale.options
def main(*, jobs: int, file: Path, check: bool) -> None:
    """Measure the longest iteration for each operation at its maximum: about two minutes."""
    about = (
        f"A node alone with up to {jobs:,} waiting jobs in {QUEUES:,} queues; one request at a time, at its maximum."
    )
    scale.conclude("steps", about, lambda: _measure(jobs), file, check=check)


def _measure(jobs: int) -> list[Figure]:
    depths = [FEW]
    while depths[-1] < jobs:
        depths.append(min(10 * depths[-1], jobs))
    figures: list[Figure] = []
    for depth in depths:
        with tempfile.TemporaryDirectory(prefix="cqueue-") as name, closing(Node(Path(name))) as node:
            for start in range(0, depth, FEW):
                news = [ops.NewJob("waits", b"1", f"queue {number % QUEUES}") for number in range(start, start + FEW)]
                node.ask(ops.Enqueue(news))
            for what, request in _requests(node):
                gc.collect()
                node.rounds_ms.clear()
                # Linux: the peak that follows counts from now on.
                Path("/proc/self/clear_refs").write_text("5", "ascii")
                before_mb = _memory_mb("VmRSS")
                node.ask(request)
                figures += [
                    scale.at_most(f"{what}, longest iteration among {depth:,}", max(node.rounds_ms), "ms", ROUND_MS_MAX)
                    if depth == jobs
                    else Figure(f"{what}, longest iteration among {depth:,}", max(node.rounds_ms), "ms"),
                    Figure(f"{what}, in all among {depth:,}", sum(node.rounds_ms), "ms"),
                    Figure(f"{what}, memory among {depth:,}", _memory_mb("VmHWM") - before_mb, "MB"),
                ]
            if depth == jobs:
                figures += [*_of_children(node), _of_ageing(node, jobs // 10)]
    return figures


def _of_ageing(node: Node, keys: int) -> Figure:
    """The longest iteration if ageing is turned on among so many limit keys, which have to be sorted anew."""
    for start in range(0, keys, FEW):
        numbers = range(start, min(start + FEW, keys))
        options = [ops.Options(priority=number % 5, group_keys=GroupKeys(limit=str(number))) for number in numbers]
        node.ask(ops.Enqueue([ops.NewJob("ages", b"1", "ageing", each) for each in options]))
    node.go_on(lambda: len(node.machine.state.queues["ageing"].ready) == keys)
    node.rounds_ms.clear()
    node.ask(SetQueue("ageing", ageing_ms=60_000))
    node.go_on(lambda: not node.machine.state.switching)
    node.ask(ops.Dequeue(1, 60_000, None, ("ageing",)))
    return scale.at_most(f"ageing among {keys:,} limit keys", max(node.rounds_ms), "ms", ROUND_MS_MAX)


def _of_children(node: Node) -> list[Figure]:
    """The longest iteration in the life of a parent with as many children as it may have, and how its cost grows."""
    few_ms, most_ms = (_life_of_a_parent(node, count) for count in (constants.SPAWN_JOBS_MAX, constants.CHILDREN_MAX))
    return [
        scale.at_most("a parent with 10,000 children, longest iteration", max(most_ms), "ms", ROUND_MS_MAX),
        Figure("a parent with 1,000 children, in all", sum(few_ms), "ms"),
        Figure("a parent with 10,000 children, in all", sum(most_ms), "ms"),
    ]


def _life_of_a_parent(node: Node, count: int) -> list[float]:
    """The time of each iteration while children are added, drawn, cancelled, redriven, concluded and read."""

    def take(queue: str, most: int = 1) -> list[Job]:
        node.ask(ops.Dequeue(most, LEASE_MS, None, (queue,)))
        jobs: list[Job] = node.result.jobs
        return jobs

    gc.collect()
    node.rounds_ms.clear()
    node.ask(ops.Enqueue([ops.NewJob("parent", b"1", "parents")]))
    [parent] = take("parents")
    part = [ops.NewJob("child", b"1", "children")] * constants.SPAWN_JOBS_MAX
    for offset in range(0, count, len(part)):
        node.ask(ops.Spawn([ops.Spawning(parent.id, parent.lease_token, part, "all", offset)]))
    node.ask(ops.Release([ops.Held(parent.id, None, constants.DELAY_MS_MAX, "all")]))
    for request in (GetGraph(parent.id), ops.Cancel([parent.id]), ops.Redrive([parent.id])):
        node.ask(request)
    concluded = 0
    while concluded < count:
        # Children that the cancel has not reached yet would be asked to stop.
        jobs = [] if node.machine.state.is_behind else take("children", constants.DEQUEUE_JOBS_MAX)
        node.ask(ops.Conclude([ops.Conclusion(job.id, job.lease_token, b"1") for job in jobs]))
        concluded += len(jobs)
    take("parents")
    after = 0
    while after is not None:
        node.ask(GetChildren(parent.id, "all", after))
        after = node.result.next
    node.ask(ops.Conclude([ops.Conclusion(parent.id)]))
    while node.machine.state.is_behind:
        node.ask(ops.Conclude([]))
    return list(node.rounds_ms)


def _memory_mb(name: str) -> float:
    lines = Path("/proc/self/status").read_text("ascii").splitlines()
    return next(int(line.split()[1]) for line in lines if line.startswith(f"{name}:")) / 1000


def _requests(node: Node) -> Iterator[tuple[str, Any]]:
    """What is measured: its name, and an operation or query."""
    node.ask(SetQueue("own", retention_jobs=10 * _MOST))
    for what, options_of in _OPTIONS.items():
        # Of jobs with many tags, fewer fit into the body of a request.
        count = min(_MOST, _BODY_BYTES // len(str({"tags": (options_of(0) or ops.Options()).tags})))
        yield (
            f"enqueue {count:,} {what}",
            ops.Enqueue([ops.NewJob("own", b"1", "own", options_of(n)) for n in range(count)]),
        )
        ids = node.result.ids
        if count < _MOST:
            node.ask(
                ops.Enqueue([ops.NewJob("own", b"1", "own", ops.Options(tags=_TAGS)) for _ in range(_MOST - count)])
            )
            ids += node.result.ids
        if what == "with 16 tags":
            yield "update 16 tags of 10,000", ops.Update(ids, ops.Changes(tags=_OTHER_TAGS))
            yield "move 10,000", ops.Update(ids, ops.Changes(queue="own too"))
            yield "delay 10,000", ops.Update(ids, ops.Changes(delay_ms=60_000))
            yield "cancel 10,000", ops.Cancel(ids)
        if what == "with fairness and limit keys":
            yield "limit and age 10,000 keys", SetQueue("own", key_max_in_progress=1, ageing_ms=60_000)
            node.ask(SetQueue("own", key_max_in_progress=0, ageing_ms=0))
        yield f"purge 10,000 {what}", ops.Purge(ids)
    for verb, end in _ENDS.items():
        node.ask(
            ops.Enqueue(
                [ops.NewJob("own", b"1", "own", _OPTIONS["with fairness and limit keys"](n)) for n in range(_MOST)]
            )
        )
        held: list[tuple[int, int]] = []
        while len(held) < _MOST:
            take = ops.Dequeue(constants.DEQUEUE_JOBS_MAX, LEASE_MS, None, ("own",))
            if held or verb != "conclude":
                node.ask(take)
            else:
                yield "dequeue 1,000", take
            held += [(job.id, job.lease_token) for job in node.result.jobs]
        yield f"{verb} 10,000", end(held)
        node.ask(ops.Purge([job_id for job_id, _ in held], force=True))
    yield "statistics of all queues", GetStats()
    yield "list 1,000 queues", ListQueues(count=constants.PAGE_JOBS_MAX)
    yield "search for a tag", ListJobs(tags={"no": "job"})


_ENDS: Final[dict[str, Callable[[list[tuple[int, int]]], ops.PerJob]]] = {
    "conclude": lambda held: ops.Conclude([ops.Conclusion(*each, b"1") for each in held]),
    "fail": lambda held: ops.Fail([ops.FailedAttempt(*each, "an error") for each in held]),
    "release": lambda held: ops.Release([ops.Held(*each) for each in held]),
    "extend": lambda held: ops.Extend([ops.Extension(*each) for each in held]),
    "progress": lambda held: ops.Progress([ops.Report(*each, 50, "half") for each in held]),
}


if __name__ == "__main__":
    main()
