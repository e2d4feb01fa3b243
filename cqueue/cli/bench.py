"""`cqueue bench`: measures rates and latencies of the job lifecycle with the Python client, in a temporary queue."""

import secrets
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import TYPE_CHECKING, Any, Final, NamedTuple

import click

from cqueue.cli import output
from cqueue.cli.client import NodeOptions, connect, json_option, nodes_option
from cqueue.cli.command import Command, number_option

if TYPE_CHECKING:
    from cqueue.client.sync_client import Client

VERBS: Final = ("enqueue", "dequeue", "conclude")
_PAYLOAD_BYTES_MAX: Final = 500_000


class _Took(NamedTuple):
    """One timed call: its operation (enqueue, dequeue or conclude), the number of jobs, and its duration."""

    verb: str
    jobs: int
    seconds: float


@click.command(
    cls=Command,
    examples=[
        ("cqueue bench", "measure one client that processes one job at a time"),
        ("cqueue bench --batch 1000 --threads 4", "measure the throughput of four threads with large batches"),
    ],
)
@number_option("--seconds", "Duration of the benchmark.", 5.0, 0.1, 3600)
@number_option("--batch", "Jobs per call.", 1, 1, 1000, metavar="N")
@number_option("--threads", "Number of threads that send calls.", 1, 1, 256, metavar="N")
@number_option("--payload-bytes", "Size of each payload.", 100, 0, _PAYLOAD_BYTES_MAX, metavar="N")
@output.header_option
@nodes_option
@json_option
def bench(nodes: NodeOptions, seconds: float, batch: int, threads: int, payload_bytes: int, *, as_json: bool) -> None:
    """Measure the rates and latencies of enqueue, dequeue and conclude.

    The jobs are in a temporary queue and are deleted at the end. Other load on the nodes affects the results.
    """
    queue = f"bench-{secrets.token_hex(4)}"
    until_s = time.monotonic() + seconds
    with connect(nodes, keys=False) as client:
        try:
            with ThreadPoolExecutor(threads) as pool:
                work = [pool.submit(_lifecycles, client, queue, batch, payload_bytes, until_s) for _ in range(threads)]
                took = [each for done in work for each in done.result()]
        finally:
            client.purge_queue(queue, statuses=["SCHEDULED", "QUEUED", "CONCLUDED", "DEAD"])
    rows = []
    for verb in VERBS:
        of_verb = [each for each in took if each.verb == verb]
        rows.append(_row(verb, of_verb, seconds))
    output.table(_HEADS, rows, json=[dict(zip(_COLUMNS, row, strict=True)) for row in rows] if as_json else None)


_COLUMNS: Final = ("verb", "jobs", "jobs_per_s", "p50_ms", "p99_ms")
_HEADS: Final = ("verb", "jobs", "jobs/s", "p50 ms", "p99 ms")


def _lifecycles(client: Client, queue: str, batch: int, payload_bytes: int, until_s: float) -> list[_Took]:
    payload = "x" * payload_bytes
    many: list[Any] = [{"payload": payload, "queue": queue}] * batch
    took: list[_Took] = []

    def timed(verb: str, call: Callable[[], Any]) -> Any:
        began_s = time.perf_counter()  # the monotonic clock of Windows has steps of 16 ms
        result = call()
        jobs = len(result) if isinstance(result, list) else int(result is not None)
        took.append(_Took(verb, jobs, time.perf_counter() - began_s))
        return result

    while not took or time.monotonic() < until_s:  # at least one job, however late this thread begins
        if batch == 1:
            timed("enqueue", partial(client.enqueue, payload, queue=queue))
            job = timed("dequeue", partial(client.dequeue, queue=queue))
            if job is not None:
                timed("conclude", partial(client.conclude, job))
        else:
            timed("enqueue", partial(client.enqueue_many, many))
            held = timed("dequeue", partial(client.dequeue_many, batch, queue=queue))
            timed("conclude", partial(client.conclude_many, held))
    return took


def _row(verb: str, took: list[_Took], seconds: float) -> tuple[str, int, float, float, float]:
    jobs = sum(each.jobs for each in took)
    times = sorted(each.seconds * 1000 for each in took) or [0.0]
    return verb, jobs, jobs / seconds, times[len(times) // 2], times[min(len(times) * 99 // 100, len(times) - 1)]
