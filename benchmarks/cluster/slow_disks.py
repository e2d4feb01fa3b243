"""`python -m benchmarks.cluster.slow_disks`: enqueues with the disks and links of a cloud, beside RabbitMQ.

Three nodes of each queue run side by side, and slices of the same load go to them in turn. Then the disk of a follower
stalls, and then that of the leader. The callers are spread over all nodes, and each pauses at random between its calls.
So a caller that hangs adds only one slow call, which the worst latency shows even if the p99 does not.

cqueue's callers are default `Client`s that know all nodes. RabbitMQ's use py-amqp, the library below Celery, with
publisher confirms, at one node each. benchmarks/peers/install.sh installs RabbitMQ and that library.
"""

from __future__ import annotations

import os
import random
import sys
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager, ExitStack, nullcontext
from functools import partial
from pathlib import Path
from statistics import median
from tempfile import TemporaryDirectory
from threading import Event
from typing import Any, Final, NamedTuple

import click

from benchmarks.harness import servers
from benchmarks.harness.delays import Delays
from benchmarks.harness.load import Connection, WrongAnswer
from benchmarks.harness.servers import NotServed, Server
from benchmarks.peers.peer import FSYNC, INSTALLED, Stage, converse
from benchmarks.peers.rabbitmq import RabbitMQ
from benchmarks.reports import scale
from benchmarks.reports.scale import Figure
from cqueue import Client, CqueueError

SYNC_MS: Final = 4
ROUND_TRIP_MS: Final = 1
CALLERS: Final = 18
PAUSE_S_MEAN: Final = 0.05
P99_RATIO_MAX: Final = 3
_RABBITMQ_START_S: Final = 180.0
_PAYLOAD: Final = "x" * 100
_HEALTHY: Final = "healthy"
_STALLS: Final = {"a follower's disk stalls": 0, "the leader's disk stalls": -1}
"""The position of the stalled node, if the leader is last."""

Enqueue = Callable[[], object]


class _Queue(NamedTuple):
    """A running cluster. callers: for each case its own, because a client stays away from a node that it has left."""

    leader_last: Callable[[], list[Server]]
    callers: dict[str, list[Enqueue]]


class _Call(NamedTuple):
    ms: float
    has_failed: bool


@click.command(context_settings={"help_option_names": ["-h", "--help"], "max_content_width": 100})
@click.option("--repetitions", default=5, show_default=True, type=click.IntRange(1, 100), help="Healthy slices.")
@click.option(
    "--slice-s", default=10.0, show_default=True, type=click.FloatRange(0.01, 20), help="How long a slice or stall is."
)
@click.option("--alone", is_flag=True, help="Measure cqueue without RabbitMQ.")
@scale.data_dir_option
@scale.options
def main(*, repetitions: int, slice_s: float, alone: bool, directory: Path, file: Path, check: bool) -> None:
    """Load cqueue and RabbitMQ with delayed syncs and links, and stall one disk."""
    os.environ["PATH"] = f"{INSTALLED / 'bin'}:{os.environ['PATH']}"
    if not (alone or RabbitMQ().is_there()):
        raise click.ClickException("RabbitMQ is not installed: run benchmarks/peers/install.sh, or pass --alone")
    starts = {"cqueue": _start_cqueue} | ({} if alone else {f"RabbitMQ {RabbitMQ().version()}": _start_rabbitmq})
    about = (
        f"{CALLERS} callers on three nodes with syncs of {SYNC_MS} ms and round trips of {ROUND_TRIP_MS} ms between"
        f" them: {repetitions} healthy slices and two stalls, of {slice_s:g} s each."
    )

    def measure() -> list[Figure]:
        with ExitStack() as stack:
            delays = Delays(Path(stack.enter_context(TemporaryDirectory(dir=directory))), SYNC_MS, ROUND_TRIP_MS)
            queues = {name: start(delays, stack) for name, start in starts.items()}
            return _figures(_run_cases(queues, delays, repetitions, slice_s))

    scale.conclude("slow_disks", about, measure, file, check=check)


def delayed_nodes(delays: Delays, stack: ExitStack, **options: Any) -> list[Server]:
    """Start three synced nodes with slow disks and links. `options` are those of `servers.start_nodes`."""
    with delays.preloaded():
        nodes = servers.start_nodes(3, delays.directory, **options)
    stack.enter_context(delays.links_to([int(node.raft_addr.partition(":")[2]) for node in nodes]))
    return stack.enter_context(servers.running(nodes))


def delayed_rabbitmq(delays: Delays, stack: ExitStack, rabbit: RabbitMQ) -> list[Server]:
    """Start three nodes of RabbitMQ with slow disks and links. The last leads their quorum queue `jobs`."""
    stage = Stage(3, FSYNC)
    with delays.preloaded():
        nodes = rabbit.start(stage, delays.directory)
    stack.enter_context(delays.links_to([int(node.environ["RABBITMQ_DIST_PORT"]) for node in nodes]))
    stack.enter_context(servers.running(nodes, _RABBITMQ_START_S))
    with Connection(nodes[-1].address, rabbit.speech.whole_bytes) as connection:
        rabbit.speech.greet(connection)
        converse(connection, rabbit.prepare(stage))
    if len(list(delays.directory.glob("*/*/quorum/*/*JOB*"))) != len(nodes):
        raise NotServed("RabbitMQ has not put its queue on all three nodes")
    return nodes


def _start_cqueue(delays: Delays, stack: ExitStack) -> _Queue:
    nodes = delayed_nodes(delays, stack)
    urls = [f"127.0.0.1:{node.address[1]}" for node in nodes]

    def caller(first: int) -> Enqueue:
        return partial(stack.enter_context(Client(*urls[first:], *urls[:first])).enqueue, _PAYLOAD)

    return _Queue(partial(servers.leader_last, nodes), _callers(caller))


def _start_rabbitmq(delays: Delays, stack: ExitStack) -> _Queue:
    import amqp  # noqa: PLC0415 - not needed with --alone

    nodes = delayed_rabbitmq(delays, stack, RabbitMQ())

    def caller(at: int) -> Enqueue:
        connection = amqp.Connection(f"127.0.0.1:{nodes[at].address[1]}", confirm_publish=True)
        channel = stack.enter_context(connection).channel()
        return lambda: channel.basic_publish(amqp.Message(_PAYLOAD, delivery_mode=2), routing_key="jobs")

    return _Queue(lambda: nodes, _callers(caller))


def _callers(caller_at: Callable[[int], Enqueue]) -> dict[str, list[Enqueue]]:
    return {case: [caller_at(number % 3) for number in range(CALLERS)] for case in (_HEALTHY, *_STALLS)}


def _run_cases(
    queues: dict[str, _Queue], delays: Delays, repetitions: int, slice_s: float
) -> dict[tuple[str, str], list[_Call]]:
    """The calls by queue and case."""
    calls: dict[tuple[str, str], list[_Call]] = {}
    with click.progressbar([_HEALTHY] * repetitions + list(_STALLS), label="loading", file=sys.stderr) as cases:
        for case in cases:
            for name, queue in queues.items():
                for node in queue.leader_last():
                    node.wait_until_ready()
                stalled = queue.leader_last()[_STALLS[case]] if case in _STALLS else None
                fault = delays.stalled(stalled.address[1]) if stalled else nullcontext()
                calls.setdefault((name, case), []).extend(_load(queue.callers[case], slice_s, fault))
    return calls


def _load(callers: list[Enqueue], seconds: float, fault: AbstractContextManager[None]) -> list[_Call]:
    """All calls that begin during the fault."""
    is_over = Event()

    def keep_calling(enqueue: Enqueue) -> list[_Call]:
        calls: list[_Call] = []
        while not is_over.wait(random.expovariate(1 / PAUSE_S_MEAN)) or not calls:
            begun_s, has_failed = time.perf_counter(), False
            try:
                enqueue()
            except CqueueError, OSError, WrongAnswer:
                has_failed = True
            calls.append(_Call((time.perf_counter() - begun_s) * 1000, has_failed))
        return calls

    for enqueue in callers:
        enqueue()  # opens the connection
    with ThreadPoolExecutor(len(callers)) as threads, fault:
        try:
            results = threads.map(keep_calling, callers)
            time.sleep(seconds)
        finally:
            is_over.set()
    return [call for calls in results for call in calls]


def _figures(calls: dict[tuple[str, str], list[_Call]]) -> list[Figure]:
    figures, medians_ms, p99s_ms = [], {}, {}
    for (name, case), made in calls.items():
        sorted_ms, what = sorted(call.ms for call in made), f"{name}, {case}"
        medians_ms[name, case], p99s_ms[name, case] = median(sorted_ms), sorted_ms[len(made) * 99 // 100]
        failed = f"{what}: failed calls", sum(call.has_failed for call in made), ""
        figures += [
            Figure(f"{what}: calls", len(made)),
            scale.at_most(*failed, 0) if name == "cqueue" else Figure(*failed),
            Figure(f"{what}: median", medians_ms[name, case], "ms"),
            Figure(f"{what}: p99", p99s_ms[name, case], "ms"),
            Figure(f"{what}: worst", sorted_ms[-1], "ms"),
        ]
        if name == "cqueue" and case != _HEALTHY:
            ratio = p99s_ms[name, case] / p99s_ms[name, _HEALTHY]
            figures.append(scale.at_most(f"{what}: p99 / healthy p99", ratio, "", P99_RATIO_MAX))
        elif name != "cqueue" and case == _HEALTHY:
            ratio = medians_ms["cqueue", case] / medians_ms[name, case]
            figures.append(scale.at_most("healthy median: cqueue / RabbitMQ", ratio, "", 1))
    return figures


if __name__ == "__main__":
    main()
