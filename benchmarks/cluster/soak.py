"""`python -m benchmarks.cluster.soak`: what three durable nodes sustain, with the default Python client and worker.

Two programs add jobs as fast as they go, one singly and one in batches, and two workers conclude them. A program waits
while its backlog is large. The run is divided into periods of ten minutes, and the leader is killed in the middle of
each. Every job has 2 kB of text, and a number, so that a lost one is found. The memory of a node includes the process
of its snapshot.
"""

from __future__ import annotations

import math
import mmap
import os
import re
import signal
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path
from statistics import median
from tempfile import TemporaryDirectory
from typing import Final, NamedTuple

import click

from benchmarks.harness import servers
from benchmarks.harness.load import Connection, body_of, rendered
from benchmarks.harness.servers import NotServed, Server
from benchmarks.reports import scale
from benchmarks.reports.scale import Figure
from cqueue import Client, Job, Worker
from cqueue.forking import fork
from cqueue.server.core.memory.job_memory import BASE_BYTES
from cqueue.server.core.state.queues import DEFAULTS
from cqueue.server.node.memory import JOBS_PERCENT, NODE_BYTES

PERIOD_S: Final = 600.0
TEXT: Final = os.urandom(1_000).hex()
BATCH_JOBS: Final = 400
"""A batch has to fit into a request of 1 MiB."""
SINGLE_THREADS: Final = 32
BACKLOG_JOBS_MAX: Final = 40_000
"""For each of the two programs."""
RATE_MAX: Final = 500_000
"""More jobs a second than any program adds."""
DRAIN_S_MAX: Final = 180.0
CHANGE_MAX: Final = 15.0
"""By how many percent the last period may be worse than the second. It is often better, if the machine speeds up."""
_JOBS_BYTES_MAX: Final = 2 * (DEFAULTS.retention_jobs + BACKLOG_JOBS_MAX) * (BASE_BYTES + len(TEXT))
MEDIAN_MB_MAX: Final = (NODE_BYTES + _JOBS_BYTES_MAX * JOBS_PERCENT // 100) // 1_000_000
"""What the sizing guide allows a node for the jobs of both queues."""
PEAK_MB_MAX: Final = MEDIAN_MB_MAX + _JOBS_BYTES_MAX // 1_000_000
"""What the guide allows if all of those jobs are replaced during a snapshot."""

_ADDED, _RUN, _IS_ENDING = range(3)
_REFUSED: Final = re.compile(rb'^cqueue_http_requests_total\{.*"(?:429|5\d\d)".*\} (\S+)$', re.MULTILINE)


class Flow:
    """The jobs of one queue, counted in memory that the forked programs share.

    Attributes:
        counts: the jobs that were added, those that have run, and whether to stop adding.
        has_run: one byte for the number of each job.
    """

    def __init__(self, queue: str, jobs_at_a_time: int, threads: int, seconds: float) -> None:
        self.queue, self._jobs_at_a_time, self._threads = queue, jobs_at_a_time, threads
        self.counts = memoryview(mmap.mmap(-1, 3 * 8)).cast("q")
        self.has_run = mmap.mmap(-1, int((seconds + DRAIN_S_MAX) * RATE_MAX))

    def produce(self, addresses: list[str]) -> int:
        """Add jobs until the run ends. A refusal that the client does not get over ends the program with an error."""
        lock = threading.Lock()
        with Client(*addresses) as client, ThreadPoolExecutor(self._threads) as pool:
            for thread in [pool.submit(self._add, client, lock) for _ in range(self._threads)]:
                thread.result()
        return 0

    def _add(self, client: Client, lock: threading.Lock) -> None:
        while not self.counts[_IS_ENDING]:
            if self.backlog >= BACKLOG_JOBS_MAX:
                time.sleep(0.02)
                continue
            with lock:
                first = self.counts[_ADDED]
                self.counts[_ADDED] += self._jobs_at_a_time
            if self._jobs_at_a_time == 1:
                client.enqueue([first, TEXT], queue=self.queue)
            else:
                numbers = range(first, first + self._jobs_at_a_time)
                client.enqueue_many({"payload": [number, TEXT], "queue": self.queue} for number in numbers)

    def work(self, addresses: list[str]) -> int:
        """Conclude jobs until SIGTERM."""
        worker = Worker(*addresses, queue=self.queue)

        @worker.job
        async def note(job: Job, _context: object) -> None:
            number, _ = job.payload
            self.counts[_RUN] += not self.has_run[number]
            self.has_run[number] = 1

        worker.run()
        return 0

    @property
    def backlog(self) -> int:
        """The jobs that were added and have not run."""
        return self.counts[_ADDED] - self.counts[_RUN]


class Period(NamedTuple):
    """What a period found.

    rates: jobs a second of each flow. memory_mb, peak_mb: the median and the maximum for the largest node.
    """

    rates: list[float]
    memory_mb: float
    peak_mb: float
    backlog: int
    refusals: int


@click.command(context_settings={"help_option_names": ["-h", "--help"], "max_content_width": 100})
@click.option("--seconds", default=3600.0, show_default=True, type=click.FloatRange(0.1, 86_400), help="How long.")
@click.option("--durable/--in-memory", default=True, show_default=True, help="Whether nodes have data directories.")
@scale.data_dir_option
@scale.options
def main(*, seconds: float, durable: bool, directory: Path, file: Path, check: bool) -> None:
    """Load three nodes without a pause, and kill the leader every ten minutes."""
    flows = [Flow("singly", 1, SINGLE_THREADS, seconds), Flow("batches", BATCH_JOBS, 1, seconds)]
    about = (
        f"Python clients and workers for {seconds:g} s on three nodes "
        f"{'with data directories' if durable else 'in memory'}, single jobs and batches of 2 kB jobs together; "
        f"leaders killed: {math.ceil(seconds / PERIOD_S)}."
    )
    scale.conclude("soak", about, partial(_measure, flows, seconds, directory if durable else None), file, check=check)


def _measure(flows: list[Flow], seconds: float, directory: Path | None) -> list[Figure]:
    with ExitStack() as stack:
        data = None if directory is None else Path(stack.enter_context(TemporaryDirectory(dir=directory)))
        nodes = stack.enter_context(servers.running(servers.start_nodes(3, data)))
        addresses = [f"{host}:{port}" for host, port in (node.address for node in nodes)]
        first_term = servers.view_of(nodes[0]).term
        for flow in flows:
            stack.enter_context(_program(partial(flow.work, addresses)))
        producers = [fork(partial(flow.produce, addresses)) for flow in flows]
        count = math.ceil(seconds / PERIOD_S)
        periods = [_run_period(seconds / count, nodes, flows) for _ in range(count)]
        failed_programs = _drain(flows, producers)
        with Client(*addresses) as client:
            stored = sum(client.get_queue(flow.queue).totals["enqueued"] for flow in flows)
        elections = servers.view_of(nodes[0]).term - first_term
        for node in nodes:
            click.echo(node.log(), err=True, nl=False)
    added = sum(flow.counts[_ADDED] for flow in flows)
    second, last = periods[min(1, count - 1)], periods[-1]
    changes = [
        scale.at_most("fall of the rate since period 2", -_rise(sum(second.rates), sum(last.rates)), "%", CHANGE_MAX),
        scale.at_most("rise of the memory since period 2", _rise(second.memory_mb, last.memory_mb), "%", CHANGE_MAX),
    ]
    return [
        Figure("jobs", added),
        *(Figure(f"{flow.queue}, last period", rate, "jobs/s") for flow, rate in zip(flows, last.rates, strict=True)),
        scale.at_most("largest node, highest median", max(period.memory_mb for period in periods), "MB", MEDIAN_MB_MAX),
        scale.at_most("largest node, peak", max(period.peak_mb for period in periods), "MB", PEAK_MB_MAX),
        *(changes if count > 2 else []),  # In a shorter run, the last period would be compared with itself.
        scale.at_most("largest backlog", max(period.backlog for period in periods), "jobs", 100_000),
        Figure(f"terms for {count} killed leaders", elections),
        scale.at_most("refusals outside elections", sum(period.refusals for period in periods), "", 0),
        scale.at_most("programs that ended with an error", failed_programs, "", 0),
        scale.at_most("jobs lost", sum(flow.backlog for flow in flows), "", 0),
        scale.at_most("jobs added twice", max(stored - added, 0), "", 0),
    ]


@contextmanager
def _program(run: Callable[[], int]) -> Iterator[None]:
    pid = fork(run)
    try:
        yield
    finally:
        os.kill(pid, signal.SIGTERM)
        os.waitpid(pid, 0)


def _run_period(seconds: float, nodes: list[Server], flows: list[Flow]) -> Period:
    """Watch the nodes for so long, and kill the leader in the middle."""
    begun_s, run_before = time.monotonic(), [flow.counts[_RUN] for flow in flows]
    memory_mb: list[float] = []
    backlog = refusals = 0
    for is_second_half in (False, True):
        if is_second_half:
            _restart_leader(nodes)
        refusals -= _refusals(nodes)
        ends_s = begun_s + (seconds if is_second_half else seconds / 2)
        while True:
            backlog = max(backlog, sum(flow.backlog for flow in flows))
            memory_mb.append(max(servers.whole_memory_of(node)[0] for node in nodes))
            if time.monotonic() >= ends_s:
                break
            time.sleep(min(seconds / 10, 2.0))
        refusals += _refusals(nodes)
    took_s = time.monotonic() - begun_s
    rates = [(flow.counts[_RUN] - before) / took_s for flow, before in zip(flows, run_before, strict=True)]
    said = ", ".join(f"{rate:,.0f} jobs/s {flow.queue}" for flow, rate in zip(flows, rates, strict=True))
    click.echo(f"{said}, {median(memory_mb):,.0f} MB, {refusals} refusals", err=True)
    return Period(rates, median(memory_mb), max(memory_mb), backlog, refusals)


def _restart_leader(nodes: list[Server]) -> None:
    leader = servers.leader_last(nodes)[-1]
    leader.kill()
    time.sleep(1.0)  # The other processes of the node end, and free its ports.
    leader.start()
    for node in nodes:
        node.wait_until_ready()


def _refusals(nodes: list[Server]) -> int:
    """The requests that the nodes have answered with 429 or 5xx since they started."""
    count = 0.0
    for node in nodes:
        with Connection(node.address) as connection:
            count += sum(map(float, _REFUSED.findall(body_of(connection.exchange(rendered("GET", "/metrics"))))))
    return int(count)


def _drain(flows: list[Flow], producers: list[int]) -> int:
    """End the producers, and wait until their jobs have run. Returns how many of the producers had failed."""
    for flow in flows:
        flow.counts[_IS_ENDING] = 1
    failed = sum(os.waitpid(pid, 0)[1] != 0 for pid in producers)
    until_s = time.monotonic() + DRAIN_S_MAX
    while any(flow.backlog for flow in flows) and time.monotonic() < until_s:
        time.sleep(0.1)
    if not all(flow.counts[_RUN] for flow in flows):
        raise NotServed("a worker has run no job")
    return failed


def _rise(before: float, after: float) -> float:
    """The difference in percent, which is negative for a fall."""
    return 100 * (after - before) / (before or 1)


if __name__ == "__main__":
    main()
