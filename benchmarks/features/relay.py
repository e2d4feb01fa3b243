"""`python -m benchmarks.features.relay`: how fast a relay moves rows of PostgreSQL, and how soon their jobs run.

1. Many rows are committed at once. What counts is the time until all are jobs. In turn, the same jobs are enqueued
   without a database, by `enqueue_many`.
2. Single rows are committed while a consumer waits. What counts is the time from the end of the commit until the
   consumer has the job.
3. Many connections commit single rows, in turn into the outbox and into a plain table. `commit_delay` makes each sync
   slow, so that the rate depends on commits that share a sync.
"""

from __future__ import annotations

import random
import sys
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path
from statistics import median, quantiles
from tempfile import TemporaryDirectory
from typing import Final

import click
import psycopg

from benchmarks.harness import servers
from benchmarks.harness.load import Address, Connection, rendered
from benchmarks.harness.servers import NotServed, Server
from benchmarks.peers.peer import FSYNC, Stage
from benchmarks.peers.postgresql import PostgreSQL
from benchmarks.reports import scale
from benchmarks.reports.scale import Figure
from cqueue import Client, relay

RATIO_MIN: Final = 0.1
P50_MS_MAX: Final = 50.0
COMMITS_RATIO_MIN: Final = 0.7
WRITERS: Final = 16
COMMITS: Final = 200
"""Of each writer, in each repetition."""
SYNC_US: Final = 2_000
BATCH: Final = 1_000
PAYLOAD: Final = "x" * 100
QUEUE: Final = "moved"
POLL_S: Final = 0.01
PAUSE_S: Final = 0.05
"""Before a single row, on average: the consumer waits by then."""


@click.command(context_settings={"help_option_names": ["-h", "--help"], "max_content_width": 100})
@click.option("--rows", default=20_000, show_default=True, type=click.IntRange(1, 1_000_000), help="How many at once.")
@click.option("--repetitions", default=5, show_default=True, type=click.IntRange(1, 100), help="How often.")
@click.option("--singles", default=200, show_default=True, type=click.IntRange(2, 10_000), help="How many one by one.")
@scale.options
def main(*, rows: int, repetitions: int, singles: int, file: Path, check: bool) -> None:
    """Move rows of a PostgreSQL server, which is started for that, to a node in memory."""
    about = (
        f"{rows:,} small jobs in one transaction, and by {BATCH:,} with enqueue_many, {repetitions} times in turn; "
        f"then {singles} one by one. PostgreSQL syncs each commit; one relay; one node in memory."
    )
    scale.conclude("relay", about, lambda: _measure(rows, repetitions, singles), file, check=check)


def _measure(rows: int, repetitions: int, singles: int) -> list[Figure]:
    postgresql = PostgreSQL()
    if not postgresql.is_there():
        raise NotServed("there is no PostgreSQL: `make relay` installs it")
    with TemporaryDirectory() as directory:
        (server,) = postgresql.start(Stage(1, FSYNC), Path(directory))
        (node,) = servers.start_nodes(1, None)
        with servers.running([server, node]):
            url = f"postgresql://postgres@127.0.0.1:{server.address[1]}/postgres"
            with psycopg.connect(url, autocommit=True) as database, Client(f"127.0.0.1:{node.address[1]}") as client:
                database.execute(relay.PostgreSQL.schema)
                client.configure_queue(QUEUE, lease_seconds=60)  # so that it stays when it is empty
                with servers.running([_relay(url, node)]):
                    moved, added = [], []
                    for _ in range(repetitions):
                        moved.append(_rate(client, rows, lambda: _commit(database, rows)))
                        added.append(_rate(client, rows, lambda: _enqueue(client, rows)))
                    waits_ms = _waits_ms(database, client, singles)
                    database.execute("CREATE TABLE plain (LIKE cqueue_outbox INCLUDING ALL)")
                    shares = [
                        _commit_rate(url, "cqueue_outbox") / _commit_rate(url, "plain") for _ in range(repetitions)
                    ]
    return [
        Figure("rows moved a second, median", median(moved)),
        scale.at_least("the same / jobs a second with enqueue_many", median(moved) / median(added), "", RATIO_MIN),
        scale.at_most("end of a commit to hand-out, p50", median(waits_ms), "ms", P50_MS_MAX),
        Figure("the same, p99", quantiles(waits_ms, n=100)[-1], "ms"),
        scale.at_least(
            f"commits of {WRITERS} connections / those into a plain table", median(shares), "", COMMITS_RATIO_MIN
        ),
    ]


def _relay(url: str, node: Server) -> Server:
    port = servers.free_port()
    arguments = ["--node", f"127.0.0.1:{node.address[1]}", "--metrics", f"127.0.0.1:{port}"]
    command = [sys.executable, "-m", "cqueue", "relay", *arguments]
    return Server(command, port, _has_metrics, environ={"CQUEUE_DATABASE": url})


def _has_metrics(address: Address) -> bool:
    with Connection(address) as connection:
        return connection.exchange(rendered("GET", "/")).startswith(b"HTTP/1.0 200")


def _rate(client: Client, count: int, begin: Callable[[], float]) -> float:
    """Jobs a second from the time that `begin` returns until all are in the queue."""
    begun_s = begin()
    while client.get_queue(QUEUE, consistency="stale").jobs["QUEUED"] < count:
        time.sleep(POLL_S)
    taken_s = time.perf_counter() - begun_s
    client.purge_queue(QUEUE)
    return count / taken_s


def _commit(database: psycopg.Connection, rows: int) -> float:
    job = f'{{"queue": "{QUEUE}", "payload": "{PAYLOAD}"}}'
    database.execute("INSERT INTO cqueue_outbox (job) SELECT %s FROM generate_series(1, %s)", (job, rows))
    return time.perf_counter()


def _commit_rate(url: str, table: str) -> float:
    """Commits a second of `WRITERS` connections, which each insert single rows into a table."""
    insert = f"INSERT INTO {table} (job) VALUES (%s)"  # noqa: S608 - a constant
    job = f'{{"queue": "{QUEUE}", "payload": "{PAYLOAD}"}}'

    def write(connection: psycopg.Connection) -> None:
        for _ in range(COMMITS):
            connection.execute(insert, (job,))

    options = f"-c commit_delay={SYNC_US} -c commit_siblings=0"
    with ExitStack() as stack, ThreadPoolExecutor(WRITERS) as writers:
        connections = [
            stack.enter_context(psycopg.connect(url, autocommit=True, options=options)) for _ in range(WRITERS)
        ]
        begun_s = time.perf_counter()
        list(writers.map(write, connections))
        return WRITERS * COMMITS / (time.perf_counter() - begun_s)


def _enqueue(client: Client, count: int) -> float:
    begun_s = time.perf_counter()
    for start in range(0, count, BATCH):
        client.enqueue_many([{"queue": QUEUE, "payload": PAYLOAD}] * min(BATCH, count - start))
    return begun_s


def _waits_ms(database: psycopg.Connection, client: Client, count: int) -> list[float]:
    """From the end of a commit until a consumer that waits has the job, in ms."""

    def take() -> float:
        job = client.dequeue(queue=QUEUE, wait=30)
        taken_s = time.perf_counter()
        if job is None:
            raise NotServed("a row was not moved within 30 s")
        client.conclude(job)
        return taken_s

    waits_ms = []
    with ThreadPoolExecutor(1) as consumer:
        for _ in range(count):
            taken = consumer.submit(take)
            time.sleep(random.uniform(0.5, 1.5) * PAUSE_S)  # noqa: S311 - not in step with anything
            committed_s = _commit(database, 1)
            waits_ms.append(1_000 * (taken.result() - committed_s))
    return waits_ms


if __name__ == "__main__":
    main()
